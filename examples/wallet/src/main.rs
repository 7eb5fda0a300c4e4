//! `cargo run` builds this program as a server. `cargo sim` builds it as a simulator.

use std::process::ExitCode;

use lovebird::OnDisk;
use wallet::on_sqlite;

#[cfg(not(madsim))]
fn main() -> ExitCode {
    use lovebird::serve::{CommandLine, clap};
    use wallet::server;

    #[derive(clap::Args)]
    struct Flags {
        /// Run the first version of the wallet, which has its state in memory.
        #[arg(long)]
        in_memory: bool,
    }

    let (command_line, flags) = CommandLine::parse::<Flags>("wallet");
    if flags.in_memory {
        server(wallet::in_memory::Wallet::default).run(command_line)
    } else {
        server(|| OnDisk::new(on_sqlite::Wallet)).run(command_line)
    }
}

#[cfg(madsim)]
fn main() -> ExitCode {
    lovebird_simulation::main(|| wallet::workload::workload(|| OnDisk::new(on_sqlite::Wallet)))
}
