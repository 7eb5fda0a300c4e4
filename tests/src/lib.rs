//! Code that the tests of the whole library share.
//!
//! | module | what runs |
//! |---|---|
//! | [`in_memory`] | nodes in the test's process, with network and disks in memory |
//! | [`in_process`] | nodes in the test's process, with real sockets and disks |
//! | [`harness`] | real processes of the arithmetic example |
//! | [`fake_node`] | nodes whose messages the test writes itself |
#![allow(missing_docs, clippy::unwrap_used)]

pub mod in_memory;
pub mod in_process;
pub mod harness;
pub mod fake_node;

pub mod network;
mod gate;
mod services;
