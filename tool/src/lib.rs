//! `lovebird`, the command line for operators.
//!
//! It sends requests to a running cluster over gRPC, with [`lovebird::Operator`]. The user can give the address of any node, because the
//! operator finds the leader. Answers are printed as text, or as JSON with `--json`: one object per line. A command that takes a long time
//! prints progress lines before the answer.
//!
//! # How a command passes through
//!
//! `args` defines the commands. `online` has a module for each kind of command. The module sends the request, and its pure functions turn
//! the answer into text and JSON. `output` prints it.
//!
//! # Rules
//!
//! 1. Every successful command prints what it has done. After a change of the cluster, it also prints a command to check the result.
//! 2. Every failure prints the reason and the next step to the standard error. The exit code is 1. For a wrong command line, clap
//!    prints the error and the exit code is 2.
//! 3. The cluster decides whether a change is allowed, because another operator may be changing the members at the same time. There is one
//!    exception: the tool itself refuses to `remove` a node that is not a member. For such a node, the cluster would report success,
//!    although the id is probably a typing error.
//! 4. An exported file gets its final name only when it is complete, verified and on disk. So does the folder of a backup with many
//!    groups.
//! 5. In a cluster with many groups, a backup or a hold never covers only group 0 unless the user has asked for that with `--group 0`.
//!
//! `offline` has the commands for the data directory of a stopped node. These commands show what they have found. They change an existing
//! directory only after a confirmation.
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

// Command line arguments.
mod args;
mod variables;

// Commands for a running cluster.
mod online;

// Commands for the data directories of stopped nodes.
mod offline;

// The backup of a cluster with many groups, which `export` writes and `import` reads.
mod backup_folder;

// The places of archives, and temporary files.
mod archive;

mod runtime;

// Tests and benchmarks create their certificates with this module, too.
pub mod certificates;

// Output.
mod render;
mod output;
mod partial_file;
mod failure;

use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;
use lovebird_core::ports::secret::refuse_passwords;

use args::{Args, Command, Online, Repair};
use failure::Failure;
use output::{Output, print_failure};

/// Runs the command and returns the exit code.
pub fn main() -> ExitCode {
    let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    if let Err(reason) = refuse_passwords(arguments) {
        clap::Error::raw(ErrorKind::InvalidValue, format!("{reason}\n")).exit();
    }
    let args = Args::parse();
    variables::check().unwrap_or_else(|error| error.exit());
    // A backup or an import may have a file open for each group.
    lovebird_transport::raise_files_max();
    let format = args.options.format();
    let done = match args.command {
        Command::Online(Online::Repair(Repair { data: Some(data), .. })) => {
            offline::request_repair(&data, Output::new(format))
        }
        Command::Online(command) => online::run(&args.options, command, Output::new(format)),
        Command::Certificates(options) => {
            certificates::run(options).and_then(|answer| Output::new(format).answer(&answer))
        }
        Command::Offline(command) => offline::run(command, Output::new(format)),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        // Another program may read the output through a pipe, and close the pipe early. This is not a failure.
        Err(Failure::Output(error)) if error.kind() == std::io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(failure) => {
            print_failure(&failure, format);
            ExitCode::FAILURE
        }
    }
}
