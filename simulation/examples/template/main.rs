//! Tests a service of your own in the simulator. Copy this folder to begin.
//!
//! `stock.rs` is the service, as it would be in your crate. `workload.rs` connects the service to the simulator: it creates the state
//! machine, creates proposals and queries for the clients, and checks an invariant. `mistakes.rs` has three wrong versions of this service.
//! Each version has one typical mistake of replicated services. The command `run --scenario hash-order` finds the first mistake within a
//! few seeds.
//!
//! ```text
//! RUSTFLAGS="--cfg madsim" cargo run --target-dir target/madsim --profile simulation -p lovebird-simulation --example template -- \
//!     run --scenario stock
//! ```

#[cfg(madsim)]
mod stock;
#[cfg(madsim)]
mod workload;
#[cfg(madsim)]
mod mistakes;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    use lovebird_simulation::run::Scenario;

    lovebird_simulation::command::main(&[
        Scenario::replicated::<workload::Shop>("stock"),
        Scenario::replicated::<mistakes::HashOrder>("hash-order"),
        Scenario::replicated::<mistakes::OwnClock>("own-clock"),
        Scenario::replicated::<mistakes::PartialSnapshot>("forgetful"),
    ])
}

#[cfg(not(madsim))]
fn main() {
    eprintln!("error: this build has no simulator: build with `--cfg madsim`");
}
