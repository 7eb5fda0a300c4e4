//! Checks of the source code, and the unit tests of the arithmetic example and of the benchmark.
//!
//! For the unit tests, this file includes the modules that have tests. In their own packages, these tests would take much longer to build.

#![allow(unreachable_pub, missing_docs, dead_code, clippy::unwrap_used)]

mod generated_code;
mod rules;

#[path = "../examples/arithmetic/parse.rs"]
mod parse;
#[path = "../examples/arithmetic/service.rs"]
mod service;
#[path = "../examples/arithmetic/primary.rs"]
mod primary;
#[path = "../examples/arithmetic/workload.rs"]
mod workload;

#[path = "../benchmark/src/latencies.rs"]
mod latencies;
#[path = "../benchmark/src/machine.rs"]
mod machine;
#[path = "../benchmark/src/number.rs"]
mod number;
#[path = "../benchmark/src/rng.rs"]
mod rng;
#[path = "../benchmark/src/spread.rs"]
mod spread;
#[path = "../benchmark/src/table.rs"]
mod table;
