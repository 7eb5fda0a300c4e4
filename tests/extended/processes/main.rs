//! Tests with real processes that need the test program, a store, or the checker of linearizability.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

// A client of the library needs the types of the example.
#[path = "../../../examples/arithmetic/primary.rs"]
mod primary;
#[path = "../../../examples/arithmetic/service.rs"]
mod service;

mod exactly_once;
mod json;
#[cfg(target_os = "linux")]
mod on_disk;
mod openapi;
mod readme;
#[cfg(target_os = "linux")]
mod surroundings;
mod table;
mod waiting;
