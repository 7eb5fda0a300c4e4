//! Code that the tests of the whole library share.
//!
//! | module | what runs |
//! |---|---|
//! | [`in_memory`] | nodes in the test's process, with network and disks in memory |
//! | [`in_process`] | nodes in the test's process, with real sockets and disks |
//! | [`harness`] | real processes of the arithmetic example |
//! | [`fake_node`] | nodes whose answers the test writes itself |
#![allow(missing_docs, clippy::unwrap_used)]

pub mod harness;
pub mod in_process;
pub mod fake_node;
pub mod network;
mod services;

/// Nodes in the test's process, with network and disks in memory, and services for them.
pub mod in_memory {
    pub use lovebird::testing::{Cluster, parts, quick};

    pub use crate::services::{HookedSum, LONG, List, Sum, until};
}
