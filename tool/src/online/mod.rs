//! Commands for a running cluster.

mod status;
mod members;
mod change_members;
mod transfer;
mod snapshot;
mod export;
mod partial_file;

use clap::CommandFactory;
use clap::error::ErrorKind;
use lovebird::{Operator, OperatorError, Status};
use lovebird_transport::GrpcTransport;
use tokio::runtime::Builder;

use crate::args::{Args, GlobalOptions, Online};
use crate::failure::Failure;
use crate::output::{Answer, Output};

/// The cluster that the given nodes belong to.
pub(crate) struct Cluster {
    transport: GrpcTransport,
    operator: Operator,
    nodes: Vec<String>,
}

impl Cluster {
    /// Returns the status of the leader.
    async fn leader(&self) -> Result<Status, OperatorError> {
        self.operator.leader(&self.transport).await
    }

    /// Returns one operator for each node. Some commands must run on one particular node, and need such an operator.
    fn node_operators(&self) -> impl Iterator<Item = (&String, Operator)> {
        self.nodes.iter().map(|node| (node, Operator::over(&self.transport, [node.clone()])))
    }

    /// Returns a command line that the user can run to learn more about this cluster.
    fn command_line(&self, command: &str) -> String {
        command_line(command, &self.nodes)
    }

    fn failure(&self, task: impl Into<String>, error: OperatorError, command: &str) -> Failure {
        Failure::Cluster { task: task.into(), error, hint: self.command_line(command) }
    }
}

/// Returns a command line with the addresses of these nodes.
fn command_line(command: &str, nodes: &[String]) -> String {
    let nodes: String = nodes.iter().map(|node| format!(" --node {node}")).collect();
    format!("lovebird {command}{nodes}")
}

/// Runs the command and prints the answer.
pub(crate) fn run(options: &GlobalOptions, command: Online, mut output: Output) -> Result<(), Failure> {
    if options.nodes.is_empty() {
        let missing = "no node is given: name at least one with --node HOST:PORT";
        Args::command().error(ErrorKind::MissingRequiredArgument, missing).exit();
    }
    // One thread is enough for one command, even if the command writes a file.
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::File(format!("cannot start the runtime: {error}")))?;
    runtime.block_on(async {
        let transport = GrpcTransport::new();
        let operator =
            Operator::over(&transport, options.nodes.iter().cloned()).with_timeout(options.timeout());
        let cluster = Cluster { transport, operator, nodes: options.nodes.clone() };
        let answer = dispatch(&cluster, command, &mut output).await?;
        output.answer(&answer)
    })
}

async fn dispatch(cluster: &Cluster, command: Online, output: &mut Output) -> Result<Answer, Failure> {
    match command {
        Online::Status => status::run(cluster, output).await,
        Online::Members => members::run(cluster).await,
        Online::Transfer { node } => transfer::run(cluster, node).await,
        Online::Snapshot => snapshot::run(cluster).await,
        Online::Export { file, force } => {
            let if_exists =
                if force { partial_file::IfExists::Replace } else { partial_file::IfExists::Refuse };
            export::run(cluster, &file, if_exists, output).await
        }
        change => {
            let (change, expected) = change_members::requested_change(change);
            change_members::run(cluster, change, expected, output).await
        }
    }
}
