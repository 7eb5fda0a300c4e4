//! Tests a service of your own with one workload, first in the plain check and then in the simulator. Copy this
//! folder to begin.
//!
//! `stock.rs` is the service, as it would be in your crate. `workload.rs` has its commands and its invariants.
//!
//! ```text
//! cargo run -p lovebird-simulation --example template
//! RUSTFLAGS="--cfg madsim" cargo run --target-dir target/madsim --profile simulation -p lovebird-simulation \
//!     --example template -- run
//! ```

mod stock;
mod workload;

/// In your crate, this is a `#[test]`.
#[cfg(not(madsim))]
fn main() {
    workload::workload().check();
}

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    lovebird_simulation::main(workload::workload)
}
