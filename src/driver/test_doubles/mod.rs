//! A scripted driver and a model of the server, for the unit tests of the protocol.

pub(crate) mod model_server;
pub(crate) mod script;
