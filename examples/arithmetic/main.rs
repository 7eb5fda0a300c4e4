//! A replicated arithmetic service. Clients change and read variables over HTTP, on any node. Each variable starts at zero.
//!
//! `cargo run --example arithmetic` starts three nodes on this machine. With the command `node`, the same program runs one node.
//! To write your own service, begin with `service.rs`, which holds the state machine. Replication needs no other code from you.
//!
//! A command passes through these steps:
//!
//! 1. `http.rs` receives the request, and `parse.rs` turns it into a command.
//! 2. The library replicates the command and stores it on disk.
//! 3. `service.rs` applies the command on every node.
//! 4. `http.rs` sends the reply to the client.
//!
//! With `--mode primary-backup`, only one node executes the command (`primary.rs`), and the log holds the result.
//! With `--groups N`, the variables are spread over N logs (`groups.rs`). The command `history` shows past states.

#![forbid(unsafe_code)]
// The modules use `pub` as in a library, although no other crate imports them.
#![allow(unreachable_pub, missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod groups;
mod http;
mod launch;
mod listener;
mod log;
mod monitoring;
mod node;
mod parse;
mod peer;
mod primary;
mod service;
mod tls;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// A replicated arithmetic service. Without a command, starts three nodes on this machine.
#[derive(Parser)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "`arithmetic history --help` explains the debugger for past states."
)]
struct Arguments {
    #[command(subcommand)]
    mode: Option<Mode>,
    #[command(flatten)]
    launch: launch::Options,
}

#[derive(Subcommand)]
enum Mode {
    /// Runs one node.
    Node(Box<node::Options>),
}

fn main() -> ExitCode {
    lovebird::history::command(service::Arithmetic::default);
    run()
}

#[tokio::main]
async fn run() -> ExitCode {
    let arguments = Arguments::parse();
    monitoring::start_logging();
    let outcome = match arguments.mode {
        None => launch::run(arguments.launch).await,
        Some(Mode::Node(options)) => node::run(*options).await,
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("arithmetic: {error}");
            ExitCode::FAILURE
        }
    }
}
