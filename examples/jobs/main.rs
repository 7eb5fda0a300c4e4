//! The job queue of the guide (`lovebird::guide`). `cargo run --example jobs -- 1` starts node 1. Start nodes 2 and 3 in the same way, each
//! in its own terminal.
//!
//! The guide shows `service.rs` and `node.rs` as one program. So this file includes the text of both files, instead of declaring them as
//! modules.

#![forbid(unsafe_code)]
#![allow(unreachable_pub, missing_docs)]

include!("service.rs");
include!("node.rs");

#[cfg(test)]
mod tests;
