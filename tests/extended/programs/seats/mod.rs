//! A server in two builds, for the tests in `tool/tests/commands/serve` and `tests/python/kafka_clients`.

mod service;

use std::process::ExitCode;

use lovebird::serve::{CommandLine, Server};
use lovebird::topics::{Retention, Topic};
use service::{Fields, First, Seats, Second};

#[derive(clap::Args)]
struct Flags {
    #[arg(long)]
    new_build: bool,
    /// Adds the topic `notes`, which gets a note for each command.
    #[arg(long)]
    notes: bool,
}

pub fn main() -> ExitCode {
    let (command_line, Flags { new_build, notes }) = CommandLine::parse("seats");
    if new_build { run::<Second>(command_line, notes) } else { run::<First>(command_line, notes) }
}

fn run<More: Fields>(command_line: CommandLine, has_notes: bool) -> ExitCode {
    let mut server = Server::new(Seats::<More>::default).groups("seats", 8);
    if has_notes {
        let source = lovebird::feeds::commands::<Seats<More>>("seats");
        let link = source.link::<Topic<String>, _>("notes", "notes", |_| Some("a note".to_owned()));
        server = server.topic::<String>("notes", 2, Retention::forever()).feed(link);
    }
    server.run(command_line)
}
