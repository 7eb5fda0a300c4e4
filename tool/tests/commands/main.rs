//! Tests of the operator's command line with real nodes.
//!
//! The nodes run the arithmetic example of the root package. `cargo test --workspace` builds this example. To test only this package, run
//! `cargo build --example arithmetic` with the same profile first.

#![allow(clippy::unwrap_used)]

mod support;

mod grow_and_shrink;
mod offline;
mod refusals;
mod output;
mod versions;
mod tls;
mod backups;
mod dashboard;
