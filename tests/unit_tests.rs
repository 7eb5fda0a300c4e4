//! Runs the unit tests of the arithmetic example. `cargo test` builds the example, but does not run its unit tests. So this test includes
//! the modules that have tests.

#![allow(unreachable_pub, missing_docs, dead_code, clippy::unwrap_used)]

#[path = "../examples/arithmetic/parse.rs"]
mod parse;
#[path = "../examples/arithmetic/peer.rs"]
mod peer;
#[path = "../examples/arithmetic/service.rs"]
mod service;
