//! Tests with processes of the arithmetic example, which use real sockets and files. The tests kill and restart these processes, and cut
//! them off from one another. The tests that need a process of their own are here, too.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

// The modules of the example bring their unit tests, and a client of the library needs their types.
#[path = "../../examples/arithmetic/parse.rs"]
#[allow(dead_code)]
mod parse;
#[path = "../../examples/arithmetic/workload.rs"]
#[allow(dead_code)]
mod workload;
#[path = "../../examples/arithmetic/primary.rs"]
mod primary;
#[path = "../../examples/arithmetic/service.rs"]
mod service;

mod example;
mod failover;
mod harness;
mod identity;
mod membership_churn;
mod one_way_links;
mod quorum_loss;
mod restart;
mod rolling_restart;
#[cfg(target_os = "linux")]
mod slow_world;
mod snapshots;

mod backlog_memory;
mod cache_memory;
mod hand_overs;
mod snapshot_memory;
mod spans;
mod warnings;
