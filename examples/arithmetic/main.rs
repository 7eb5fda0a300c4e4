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
//! With `--groups N`, the variables are spread over N logs. With `--kafka HOST:PORT`, Kafka's clients read them as the topic `arithmetic`.
//! The command `history` shows past states, and `reshape` moves a cluster into more logs.
//! `lovebird::serve` has all that is not about arithmetic.

#![forbid(unsafe_code)]
// The modules use `pub` as in a library, although no other crate imports them.
#![allow(unreachable_pub, missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod http;
mod log;
mod parse;
mod primary;
mod service;
#[cfg(test)]
mod workload;

use std::process::ExitCode;

use lovebird::serve::{CommandLine, Server, clap};
use lovebird::{Keyed, Primary, feeds};
use lovebird_webhook::Webhook;

use service::{Arithmetic, Command};

/// The name of the groups in the cluster's directory.
const GROUPS: &str = "variables";

const SUGGESTIONS: &[&str] =
    &["curl -d 'x+=5' URL/", "curl -d 'x?' URL/", "curl URL/variables/x", "curl -d 'x/=0' URL/"];

#[derive(clap::Args)]
struct Flags {
    /// The replication model. It must be the same on all nodes, and cannot change once the cluster has data.
    #[arg(long, value_enum, default_value_t = Mode::StateMachine)]
    mode: Mode,
    /// Post all records to this URL as JSON arrays, retrying each request until it gets a 2xx status. Give
    /// all nodes the same URL.
    #[arg(long, value_name = "URL")]
    webhook: Option<Webhook>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Mode {
    /// The log holds the clients' commands, such as `x+=5`.
    StateMachine,
    /// One node executes the commands. The log holds the results, such as `x=6`.
    PrimaryBackup,
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        self.name.as_bytes()
    }
}

fn main() -> ExitCode {
    let (command_line, Flags { mode, webhook }) = CommandLine::parse("arithmetic");
    match mode {
        Mode::StateMachine => run(Arithmetic::default, command_line, webhook),
        Mode::PrimaryBackup => run(Primary::<Arithmetic>::default, command_line, webhook),
    }
}

fn run<S: http::Calculator>(
    service: fn() -> S,
    command_line: CommandLine,
    webhook: Option<Webhook>,
) -> ExitCode {
    let mut server = Server::new(service)
        .groups(GROUPS, 0)
        .routes(http::routes())
        .fast_failover()
        .suggestions(SUGGESTIONS)
        .stored_as("arithmetic");
    if let Some(webhook) = webhook {
        server = server.feed(log::feed::<S>(webhook, command_line.groups().map_or(feeds::FIRST, |_| GROUPS)));
    }
    server.run(command_line)
}
