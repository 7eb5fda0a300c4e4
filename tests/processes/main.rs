//! Tests with processes of the arithmetic example, which use real sockets and files. The tests kill and restart these processes, and cut
//! them off from one another. The tests that need a process of their own are here, too.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

// A client of the library needs the types of the example.
#[path = "../../examples/arithmetic/primary.rs"]
mod primary;
#[path = "../../examples/arithmetic/service.rs"]
mod service;

mod exactly_once;
mod example;
mod failover;
mod harness;
mod identity;
mod membership_churn;
#[cfg(target_os = "linux")]
mod on_disk;
mod one_way_links;
mod quorum_loss;
mod restart;
mod rolling_restart;
#[cfg(target_os = "linux")]
mod slow_world;
mod snapshots;
mod table;

mod backlog_memory;
mod cache_memory;
mod hand_overs;
mod snapshot_memory;
mod spans;
