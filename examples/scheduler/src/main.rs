//! `cargo run` builds this program as a server. `cargo sim` builds it as a simulator.

#[cfg(not(madsim))]
mod server;

#[cfg(not(madsim))]
use server::main;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    lovebird_simulation::main(scheduler::workload::workload)
}
