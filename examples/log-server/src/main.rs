//! `cargo run` builds this program as a server. `cargo sim` builds it as a simulator.

#[cfg(not(madsim))]
use log_server::server::main;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    lovebird_simulation::main(log_server::workload::workload)
}
