//! The job queue of the guide (`lovebird::guide`). `cargo run --example jobs -- 1` starts node 1. Start nodes 2 and 3 in the same way, each
//! in its own terminal.
//!
//! The guide shows `service.rs` and `server.rs` as one program. Here `node.rs` takes the place of `server.rs`: it starts the node by hand, as
//! a program with its own `main` does.

#![forbid(unsafe_code)]
#![allow(unreachable_pub, missing_docs)]

include!("service.rs");
include!("node.rs");

#[cfg(test)]
mod tests;
