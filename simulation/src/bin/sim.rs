//! The program of `cargo sim`, with the simulator's own scenarios.

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    lovebird_simulation::command::main(&lovebird_simulation::workload::all())
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    eprintln!("error: this build has no simulator: use `cargo sim`, or build with `--cfg madsim`");
    std::process::ExitCode::from(2)
}
