//! A fake driver and a model of the server, for the unit tests of the section protocol.
//!
//! `script::explore` runs a test once for every sequence of faults, up to a given length. The fake driver in `script`
//! injects these faults and records each statement with its response, so that the test can check the record afterwards.
//! `model_server` defines the correct response to each statement, and the forged responses that are tried in its place.

pub(crate) mod model_server;
pub(crate) mod script;
