//! Code that the tests of the whole library share.
//!
//! | module | what runs |
//! |---|---|
//! | [`in_memory`] | nodes in the test's process: `lovebird::testing::Cluster`, and services for it |
//! | [`real_node`] | one such node with a real socket and real files, for fixtures and restores |
//! | [`harness`] | real processes of the arithmetic example and of the test program |
//! | [`fake_node`] | nodes whose messages the test writes itself |
//!
//! A test runs in virtual time (`#[tokio::test(start_paused = true)]`) unless it needs real sockets, real files, a disk that blocks, or
//! threads that race. A test gets `#[ignore = "slow"]` if it needs seconds of real time or of a processor, or if it needs a machine that
//! answers quickly. `cargo test --workspace -- --ignored` runs those.
#![allow(missing_docs, clippy::unwrap_used)]

pub mod in_memory;
pub mod real_node;
pub mod harness;
pub mod fake_node;

pub mod network;
pub mod own_process;
pub mod check;
pub mod kafka;
pub mod services;
mod gate;
