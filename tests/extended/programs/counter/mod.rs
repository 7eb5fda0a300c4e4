//! The README's program, for `tests/extended/processes/readme.rs`. It makes only the README's calls, and has no subscriber of `tracing`.

mod service;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use lovebird::NodeBuilder;

/// The arguments that the test harness gives to each node.
#[derive(Parser)]
struct Flags {
    #[arg(value_parser = ["node"])]
    _command: String,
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
}

#[tokio::main]
pub async fn main() -> ExitCode {
    if let Err(error) = run(Flags::parse()).await {
        eprintln!("counter: {error}");
    }
    ExitCode::FAILURE
}

/// Runs a node until it fails.
async fn run(flags: Flags) -> Result<(), Box<dyn Error>> {
    let mut builder = NodeBuilder::new(service::Counter::default).cluster(flags.cluster).id(flags.id);
    for peer in &flags.peers {
        let (id, address) = peer.split_once('=').ok_or("invalid --peer: expected ID=ADDRESS")?;
        builder = builder.member(id.parse()?, address);
    }
    let node = builder.listen(flags.raft).data_dir(flags.data).start().await?;
    Err(node.stopped().await.into())
}
