//! Statistics and tables for the benchmark in `benches/cluster`. `README.md` says how to run it.
//!
//! # Method
//!
//! - Compared systems are measured in **interleaved rounds**. In each round every system gets a slice of time, and the order rotates. If
//!   the machine becomes slower, all systems become slower. So the ratios within a round stay meaningful, even if the absolute values do
//!   not.
//! - Lovebird runs with its **default settings**. A setting that users must ask for is a system of its own, such as `lovebird-in-place`.
//! - Each system is **warmed up** with writes and reads. A round in which one of them answers no call is **rejected** and repeated.
//! - A result is the **median over all rounds**. It is printed with the minimum and the maximum, which show the noise. The percentiles of
//!   latencies come from one histogram of all operations.
//! - Acknowledged writes are **read back and compared** before a result counts. For a cluster, the benchmark reads back only the last write
//!   of each caller, because this write replaced the caller's earlier writes.
//! - All systems write the same data. The data is pseudo-random and comes from a fixed seed. So it is incompressible, and it is the same in
//!   every run.
//!
//! # Output
//!
//! The benchmarks print Markdown, and `benchmark/page` puts the main tables into `docs/benchmarks.md`. A part ends with a table of its
//! goals. A missed goal is marked but is not an error, because the results also depend on the machine. Progress messages go to
//! standard error.
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

// The written data.
mod rng;

// Measurements.
mod latencies;
mod lock;
mod machine;
mod spread;

// Output.
mod goal;
mod number;
mod table;

pub use goal::{Goal, goals};
pub use latencies::Latencies;
pub use lock::lock;
pub use machine::{cores, file_system};
pub use number::{duration, grouped, mebibytes, short, times};
pub use rng::Rng;
pub use spread::Spread;
pub use table::Table;
