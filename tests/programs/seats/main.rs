//! A server in two builds, for the tests in `tool/tests/commands/serve`.
#![allow(missing_docs, unreachable_pub)]

mod service;

use std::process::ExitCode;

use lovebird::serve::{CommandLine, Server};
use service::{Fields, First, Seats, Second};

#[derive(clap::Args)]
struct Flags {
    #[arg(long)]
    new_build: bool,
}

fn main() -> ExitCode {
    let (command_line, Flags { new_build }) = CommandLine::parse("seats");
    if new_build { run::<Second>(command_line) } else { run::<First>(command_line) }
}

fn run<More: Fields>(command_line: CommandLine) -> ExitCode {
    Server::new(Seats::<More>::default).groups("seats", 8).run(command_line)
}
