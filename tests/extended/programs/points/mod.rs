//! One node of a service that counts bonus points, for the tests of upgrades in `tool/tests/commands/upgrades`.
//!
//! The program holds two builds of the service, and `--build` chooses one. The builds share no type, so the old one cannot decode the new
//! command or the new snapshot.

mod old;
mod new;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use lovebird::{NodeBuilder, StateMachine};
use tokio::signal::unix::{SignalKind, signal};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

#[derive(Clone, Copy, ValueEnum)]
enum Build {
    Old,
    New,
}

/// The arguments that the test harness gives to each node, and `--build`.
#[derive(Parser)]
struct Config {
    #[arg(value_parser = ["node"])]
    _command: String,
    #[arg(long)]
    build: Build,
    #[arg(long)]
    id: u64,
    #[arg(long)]
    data: PathBuf,
    /// Not used: this program has no HTTP server.
    #[arg(long = "http")]
    _http: String,
    #[arg(long)]
    raft: String,
    #[arg(long)]
    cluster: String,
    #[arg(long = "peer", value_name = "ID=ADDRESS")]
    peers: Vec<String>,
    #[arg(long)]
    keep_records: u64,
    #[arg(long)]
    election_ms: u64,
}

#[tokio::main]
pub async fn main() -> ExitCode {
    let options = Config::parse();
    tracing_subscriber::fmt().finish().with(Targets::new().with_target("lovebird", Level::INFO)).init();
    let outcome = match options.build {
        Build::Old => run(old::Points::default, options).await,
        Build::New => run(new::Points::default, options).await,
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("points: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a node until SIGTERM, or until it fails.
async fn run<S: StateMachine>(service: fn() -> S, options: Config) -> Result<(), Box<dyn Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut builder = NodeBuilder::new(service)
        .cluster(options.cluster)
        .id(options.id)
        .listen(options.raft)
        .data_dir(options.data)
        .keep_records(options.keep_records)
        .election_timeout(Duration::from_millis(options.election_ms));
    for peer in &options.peers {
        let (id, address) = peer.split_once('=').ok_or("invalid --peer: expected ID=ADDRESS")?;
        builder = builder.member(id.parse()?, address);
    }
    let node = builder.start().await?;
    tokio::select! {
        stopped = node.stopped() => return Err(stopped.into()),
        _ = terminate.recv() => node.shutdown().await,
    }
    Ok(())
}
