//! Tests of the operator's command line with real nodes.
//!
//! The nodes run the examples `arithmetic`, `points`, `seats` and `guide` of other packages. `cargo test --workspace` builds them. To test only this
//! package, run `cargo build --workspace --examples` with the same profile first.

#![allow(clippy::unwrap_used)]

#[cfg(target_os = "linux")]
mod slow_world;
#[cfg(target_os = "linux")]
mod full_disk;
mod support;

mod grow_and_shrink;
mod offline;
mod refusals;
mod output;
mod versions;
mod upgrades;
mod tls;
mod archive;
mod backups;
mod damage;
mod dashboard;
mod feeds;
mod feeds_restored;
mod groups;
mod history;
mod keys;
mod repairs;
mod reshape;
mod skip;
mod serve;
mod topics;
mod zones;
