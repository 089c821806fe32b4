//! The guides to this crate. They are the pages in the repository's `docs` folder, and the doc tests compile their
//! examples.
//!
// The Markdown pages link to each other by file name, which does not work in rustdoc. `links.md` defines the same link
// labels with modules as their targets. It is included before each page, because the first definition of a label wins.
// A label such as `[jobs]` also names a module here, but the Markdown files still need its definition.
#![allow(rustdoc::redundant_explicit_links)]
#![doc = include_str!("links.md")]
#![doc = include_str!("../../docs/methods.md")]

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/names.md")]
pub mod choosing_a_name {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/timeouts.md")]
pub mod timeouts_and_retries {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/transactions.md")]
pub mod transactions {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/pools.md")]
pub mod pools {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/guards.md")]
pub mod guards {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/permits.md")]
pub mod several_at_once {}

#[doc = include_str!("links.md")]
#[cfg_attr(feature = "quorum", doc = include_str!("../../docs/quorum.md"))]
#[cfg_attr(not(feature = "quorum"), doc = "See the documentation with feature `quorum`.")]
pub mod quorum {}

#[doc = include_str!("links.md")]
#[cfg_attr(feature = "async", doc = include_str!("../../docs/async.md"))]
#[cfg_attr(not(feature = "async"), doc = "See the documentation with feature `async`.")]
pub mod nonblocking {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/testing.md")]
pub mod testing {}

#[doc = include_str!("links.md")]
#[cfg_attr(feature = "migrations", doc = include_str!("../../docs/migrations.md"))]
#[cfg_attr(not(feature = "migrations"), doc = "See the documentation with feature `migrations`.")]
pub mod migrations {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/jobs.md")]
///
/// ## The table
///
/// ```sql
#[doc = include_str!("../../migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql")]
/// ```
pub mod jobs {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/leader-election.md")]
pub mod leader_election {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/fencing.md")]
///
/// ## The table
///
/// ```sql
#[doc = include_str!("../../migrations/00000000000001-namedlock_create_named_lock_fences/up.sql")]
/// ```
pub mod fencing {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/cli.md")]
#[doc = include_str!("../../docs/cli-server.md")]
pub mod command_line {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/errors.md")]
pub mod errors {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/guarantees.md")]
pub mod guarantees {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/deployments.md")]
pub mod servers_and_proxies {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/verification.md")]
pub mod verification {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/comparison.md")]
pub mod comparison {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/installation.md")]
pub mod installation {}

#[doc = include_str!("links.md")]
#[doc = include_str!("../../docs/sql-and-grants.md")]
pub mod sql_and_grants {}

// rustdoc does not copy the file of the page's chart, so the chart is hidden. The table above it has the same figures.
#[doc = include_str!("../../docs/benchmarks.md")]
///
/// <style>img[src="benchmark.svg"] { display: none }</style>
pub mod benchmarks {}

/// Includes the README, so that the doc tests compile its examples.
#[cfg(all(doctest, feature = "migrations"))]
#[doc = include_str!("../../README.md")]
pub mod readme {}
