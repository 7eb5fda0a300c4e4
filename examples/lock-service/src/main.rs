//! `cargo run` builds this program as a node with a console. `cargo sim` builds it as a simulator.

#[cfg(not(madsim))]
mod console;

#[cfg(not(madsim))]
use console::main;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    lovebird_simulation::main(lock_service::workload::workload)
}
