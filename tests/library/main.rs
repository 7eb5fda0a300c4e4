//! Tests of the library, with nodes in the test's own process.
//!
//! All folders share one test binary, so the generic code of a node is compiled only once for each service.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

mod backups;
mod check;
mod clients;
mod clocks;
mod disks;
mod encodings;
mod failed_records;
mod feeds;
mod guide;
mod history;
mod jobs;
mod kafka;
mod members;
mod monitoring;
mod on_disk;
#[path = "../promises/mod.rs"]
mod promises;
mod replication;
mod reshapes;
mod restarts;
mod services;
mod sources;
mod subscriptions;
mod tables;
mod testing_cluster;
mod topics;
mod upgrades;

#[path = "../groups/mod.rs"]
mod groups;
#[path = "../strangers/mod.rs"]
mod strangers;

// The ledger in the fixtures imports from `crate::core`.
use upgrades::core;
