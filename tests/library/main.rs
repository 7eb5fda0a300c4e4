//! Tests of the library, with nodes in the test's own process.
//!
//! All folders share one test binary, so the generic code of a node is compiled only once for each service.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

mod check;
mod clients;
mod clocks;
mod disks;
mod failed_records;
mod feeds;
mod groups;
mod history;
mod jobs;
mod kafka;
mod long_polls;
mod members;
mod monitoring;
mod replication;
mod restarts;
mod services;
mod strangers;
mod subscriptions;
mod testing_cluster;
mod topics;
mod upgrades;
mod waiting;

#[path = "../rules/mod.rs"]
mod rules;

// The ledger in the fixtures imports from `crate::core`.
use upgrades::core;
