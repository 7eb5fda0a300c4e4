//! `lovebird-log`: inspects a node's data directory without changing it.
//!
//! - `list` shows the segments and the snapshots.
//! - `dump` prints the records, one per line. With `--operations` it also prints everything else in the log.
//! - `verify` reads everything and checks whether a node would start from the directory. If not, `verify` says what to do.
//!
//! You can use the tool while a node uses the directory, after a crash, and on a read-only file system. The tool takes no lock and opens
//! all files read-only ([`ReadOnlyDisk`]). The tool only finds the files and prints the results. The library checks the data: see
//! [`lovebird_storage::log::inspect`] and [`lovebird_storage::snapshot::inspect`].
//!
//! Results go to the standard output, problems to the standard error. The exit code says how serious the worst problem is. [`outcome`]
//! lists all exit codes.
#![forbid(unsafe_code)]

// Input.
mod args;
mod target;

// Commands.
mod list;
mod dump;
mod truncations;
mod verify;

// Output.
mod render;
mod output;
mod outcome;

use std::process::ExitCode;

use clap::Parser;
use lovebird_storage::ReadOnlyDisk;

use args::{Args, Command};
use outcome::{Failure, Outcome};
use output::{Output, print_error};
use target::Target;

fn main() -> ExitCode {
    let args = match Args::try_parse() {
        Ok(args) => args,
        Err(answer) => {
            // If the user asked for help, print the help text. Otherwise print the error. If printing fails, ignore the failure, because
            // there is no other way to report it.
            let _ = answer.print();
            return if answer.use_stderr() { Outcome::Unreadable } else { Outcome::Good }.into();
        }
    };
    match run(args.command) {
        Ok(outcome) => outcome.into(),
        // The program that reads the output has closed the pipe, because it needs no more output.
        Err(Failure::Output(e)) if e.kind() == std::io::ErrorKind::BrokenPipe => Outcome::Good.into(),
        Err(failure) => {
            print_error(&failure.to_string());
            Outcome::Unreadable.into()
        }
    }
}

fn run(command: Command) -> Result<Outcome, Failure> {
    let disk = ReadOnlyDisk;
    let target = Target::find(&disk, command.dir())?;
    let mut out = Output::new();
    match &command {
        Command::List(options) => list::run(&disk, &target, options.format(), &mut out),
        Command::Dump(options) => dump::run(&disk, &target, options, &mut out),
        Command::Verify(options) => verify::run(&disk, &target, options.format(), &mut out),
    }
}
