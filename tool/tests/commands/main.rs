//! Tests of the operator's command line with real nodes.
//!
//! The nodes run the example `arithmetic` and the test program of `tests/extended`. So run these tests with `cargo test --workspace`.

#![allow(clippy::unwrap_used)]

#[cfg(target_os = "linux")]
mod slow_world;
#[cfg(target_os = "linux")]
mod full_disk;
mod support;
mod secure_node;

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
mod drain;
mod feeds;
mod feeds_restored;
mod groups;
mod history;
mod keys;
mod key_memory;
mod repairs;
mod reshape;
mod retirement;
mod scheduler_example;
mod skip;
mod serve;
mod topics;
mod trials;
mod zones;
