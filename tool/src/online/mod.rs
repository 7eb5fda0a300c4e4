//! Commands for a running cluster.

mod status;
mod members;
mod change_members;
mod transfer;
mod versions;
mod snapshot;
mod export;
mod backups;
mod partial_file;
mod live;

use clap::CommandFactory;
use clap::error::ErrorKind;
use lovebird::{Change, Operator, OperatorError, Status, Tls};
use lovebird_transport::{GrpcTransport, Security};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use crate::args::{Args, GlobalOptions, Online};
use crate::failure::Failure;
use crate::output::Output;

/// The cluster that the given nodes belong to.
pub(crate) struct Cluster {
    transport: GrpcTransport,
    operator: Operator,
    nodes: Vec<String>,
    /// Time during which a command retries.
    timeout: std::time::Duration,
    tls: Option<Tls>,
    /// The options for TLS, as a part of a command line.
    tls_flags: String,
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
        command_line(command, &self.nodes) + &self.tls_flags
    }

    /// Reads the certificate again. A command that runs for months must notice a renewal.
    fn reload_certificate(&self) -> Result<(), Failure> {
        self.tls.as_ref().map_or(Ok(()), Tls::reload).map_err(|error| Failure::File(error.to_string()))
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
    let (tls, tls_flags) = load_tls(options)?.unzip();
    // One thread is enough for one command, even if the command writes a file.
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::File(format!("cannot start the runtime: {error}")))?;
    runtime.block_on(async {
        let transport = GrpcTransport::with_security(tls.clone().map_or(Security::Plaintext, Security::Tls));
        let operator =
            Operator::over(&transport, options.nodes.iter().cloned()).with_timeout(options.timeout());
        let cluster = Cluster {
            transport,
            operator,
            nodes: options.nodes.clone(),
            timeout: options.timeout(),
            tls,
            tls_flags: tls_flags.unwrap_or_default(),
        };
        dispatch(&cluster, command, &mut output).await
    })
}

/// Reads the files for TLS, if the options name them. Also returns these options as text.
fn load_tls(options: &GlobalOptions) -> Result<Option<(Tls, String)>, Failure> {
    match (&options.tls_ca, &options.tls_cert, &options.tls_key) {
        (None, None, None) => Ok(None),
        (Some(ca), Some(certificate), Some(key)) => {
            let tls =
                Tls::from_files(ca, certificate, key).map_err(|error| Failure::File(error.to_string()))?;
            let [ca, certificate, key] = [ca, certificate, key].map(|file| file.display());
            Ok(Some((tls, format!(" --tls-ca {ca} --tls-cert {certificate} --tls-key {key}"))))
        }
        _ => Args::command()
            .error(ErrorKind::MissingRequiredArgument, "TLS needs --tls-ca, --tls-cert and --tls-key")
            .exit(),
    }
}

/// Runs `work` until it ends, or until Ctrl-C or SIGTERM. After a signal, drops `work` and returns `None`.
async fn until_interrupted<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<Option<T>, Failure> {
    let listen =
        |kind| signal(kind).map_err(|error| Failure::File(format!("cannot wait for signals: {error}")));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    tokio::select! {
        biased;
        _ = interrupt.recv() => Ok(None),
        _ = terminate.recv() => Ok(None),
        done = work => done.map(Some),
    }
}

async fn dispatch(cluster: &Cluster, command: Online, output: &mut Output) -> Result<(), Failure> {
    let answer = match command {
        Online::Dashboard { listen, insecure } => {
            let audience = if insecure { live::Audience::Everybody } else { live::Audience::ThisMachine };
            return until_interrupted(live::dashboard(cluster, listen, audience, output)).await.map(drop);
        }
        Online::Top { once: true } => live::top_once(cluster).await,
        Online::Top { once: false } => return until_interrupted(live::top(cluster, output)).await.map(drop),
        Online::Export { out: Some(directory), every, keep, .. } => {
            return backups::run(cluster, &directory, every, keep, output).await;
        }
        Online::Status => status::run(cluster, output).await,
        Online::Members => members::run(cluster).await,
        Online::Transfer { node } => transfer::run(cluster, node).await,
        Online::Versions { hold, release } => {
            let change = hold.map(|version| Change::Hold { version }).or(release.then_some(Change::Release));
            versions::run(cluster, change).await
        }
        Online::Snapshot => snapshot::run(cluster).await,
        Online::Export { file: Some(file), force, .. } => {
            let if_exists =
                if force { partial_file::IfExists::Replace } else { partial_file::IfExists::Refuse };
            export::run(cluster, &file, if_exists, output).await
        }
        change => {
            let (change, expected) = change_members::requested_change(change);
            change_members::run(cluster, change, expected, output).await
        }
    };
    output.answer(&answer?)
}
