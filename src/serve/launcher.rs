//! Starts a cluster on one machine: three nodes in three processes. Each process runs this same program.
//!
//! The launcher holds a pipe to each node's standard input, but never writes to the pipe. A node stops when its pipe is closed. If the
//! launcher is killed, the kernel closes the pipes, so the nodes stop, too.

use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use clap::Args;
use futures_util::future::{LocalBoxFuture, join_all};
use lovebird_storage::{DataDirectory, RealDisk};
use tokio::process::{ChildStdin, Command};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};

use super::Outcome;
use super::flags::GroupFlags;
use super::inherited::Inherited;
use super::kafka::KafkaFlags;
use super::signals::shutdown_signal;
use super::variables::FROM_LAUNCHER;
use crate::Client;
use crate::services::NoService;

/// The smallest cluster that survives the loss of a node.
const NODES: u16 = 3;

/// Timeout for the shutdown of all nodes. Nodes that still run after this time are killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(super) struct Launcher {
    /// Directory for the nodes' data. The nodes use its subdirectories 1, 2 and 3.
    #[arg(long, value_name = "DIR", default_value = "data")]
    pub(super) data: PathBuf,
    /// HTTP port of node 1. The other nodes use the next two ports.
    #[arg(long, value_name = "PORT", default_value_t = 8001, value_parser = clap::value_parser!(u16).range(1..=65533))]
    http_port: u16,
    /// Port on which node 1 listens for its peers. The other nodes use the next two ports.
    #[arg(long, value_name = "PORT", default_value_t = 7001, value_parser = clap::value_parser!(u16).range(1..=65533))]
    raft_port: u16,
    #[command(flatten)]
    pub(super) groups: GroupFlags,
    /// Delete the nodes' existing data before starting. The program refuses to delete a directory that is not
    /// a Lovebird data directory.
    #[arg(long)]
    fresh: bool,
    #[command(flatten)]
    pub(super) kafka: KafkaFlags,
    #[arg(skip)]
    pub(super) cluster: &'static str,
    /// The names of the program's other groups.
    #[arg(skip)]
    pub(super) other_names: Vec<String>,
    /// Further flags of the nodes.
    #[arg(skip)]
    pub(super) inherited: Inherited,
    /// Variables that are meant for a single node, and that these three must not see.
    #[arg(skip)]
    pub(super) variables: Vec<String>,
}

impl Launcher {
    /// Runs three nodes until a signal stops the launcher, or until all nodes have ended by themselves.
    pub(super) fn run<'a>(
        self,
        groups: Option<&'a str>,
        suggestions: &'a [&str],
    ) -> LocalBoxFuture<'a, Outcome> {
        Box::pin(run(self, groups, suggestions))
    }

    fn directory(&self, id: u16) -> PathBuf {
        self.data.join(id.to_string())
    }

    fn http(&self, id: u16) -> String {
        format!("127.0.0.1:{}", self.http_port + id - 1)
    }

    fn raft(&self, id: u16) -> String {
        format!("127.0.0.1:{}", self.raft_port + id - 1)
    }

    /// Whether the data comes from `lovebird import`, which makes a cluster with one initial member.
    fn is_restored(&self) -> bool {
        (1..=NODES)
            .filter_map(|id| DataDirectory::read_identity(&RealDisk, &self.directory(id)).ok())
            .any(|identity| identity.initial_members.len() == 1)
    }

    /// Arguments that start node `id`, without the inherited ones.
    fn node_arguments(&self, id: u16) -> Vec<String> {
        let directory = self.directory(id).display().to_string();
        let mut arguments: Vec<String> = [
            "node",
            "--id",
            &id.to_string(),
            "--data",
            &directory,
            "--http",
            &self.http(id),
            "--raft",
            &self.raft(id),
        ]
        .map(str::to_owned)
        .to_vec();
        for peer in 1..=NODES {
            arguments.extend(["--peer".to_owned(), format!("{peer}={}", self.raft(peer))]);
        }
        if self.is_restored() {
            arguments.push("--auto-join".to_owned());
        }
        arguments.extend(self.kafka.arguments(id - 1));
        arguments
    }
}

/// The processes of the nodes.
struct Nodes {
    /// The nodes' process ids. The launcher prints the ids, so that a user can kill a node.
    process_ids: Vec<u32>,
    /// Standard input of each node. Closing a pipe stops its node.
    pipes: Vec<ChildStdin>,
    /// One task for each process. The task returns the exit status of its process. Dropping the task kills the process.
    exits: JoinSet<(u16, io::Result<ExitStatus>)>,
}

async fn run(options: Launcher, groups: Option<&str>, suggestions: &[&str]) -> Outcome {
    let stop_request = shutdown_signal(false)?;
    tokio::pin!(stop_request);
    check_ports(&options)?;
    if DataDirectory::read_identity(&RealDisk, &options.data).is_ok() {
        let data = options.data.display();
        return Err(format!(
            "{data} is the data directory of one node: move it to a subdirectory `1` of --data, or use the command `node`"
        )
        .into());
    }
    if options.fresh {
        remove_data(&options)?;
    }
    let program = std::env::current_exe()?;
    let mut nodes = Nodes { process_ids: Vec::new(), pipes: Vec::new(), exits: JoinSet::new() };
    println!("Starting three nodes and waiting for a leader …");
    for id in 1..=NODES {
        nodes.start(&program, &options, id)?;
    }
    let early = tokio::select! {
        biased;
        () = wait_until_ready(&options, groups) => None,
        () = &mut stop_request => return nodes.end().await,
        ended = nodes.exits.join_next() => ended,
    };
    if let Some(ended) = early {
        let text = describe(ended?);
        nodes.end().await?;
        return Err(format!("{text} before the cluster was ready; see its error above. For another service's data, choose another --data").into());
    }
    welcome(&program, &options, &nodes.process_ids, suggestions);
    loop {
        tokio::select! {
            biased;
            () = &mut stop_request => return nodes.end().await,
            ended = nodes.exits.join_next() => match ended {
                Some(ended) => println!("{}; nodes still running: {}", describe(ended?), nodes.exits.len()),
                None => return Err("all three nodes have ended".into()),
            },
        }
    }
}

impl Nodes {
    fn start(&mut self, program: &Path, options: &Launcher, id: u16) -> Outcome {
        let mut command = Command::new(program);
        let mut child = options
            .variables
            .iter()
            .fold(&mut command, Command::env_remove)
            .args(options.node_arguments(id))
            .arg("--until-stdin-ends")
            .env(FROM_LAUNCHER, options.inherited.encode())
            // The three nodes share this terminal, so they log only warnings and errors by default.
            .env("RUST_LOG", std::env::var_os("RUST_LOG").unwrap_or_else(|| "warn".into()))
            .stdin(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot start {} as node {id}: {error}", program.display()))?;
        self.process_ids.extend(child.id());
        // `wait` closes the pipe if `child` still holds it. So the launcher takes the pipe out of `child` first.
        self.pipes.extend(child.stdin.take());
        self.exits.spawn(async move { (id, child.wait().await) });
        Ok(())
    }

    /// Stops the nodes by closing their pipes, and waits for them. Kills the nodes that do not stop in time.
    async fn end(mut self) -> Outcome {
        self.pipes.clear();
        let all = async {
            while let Some(ended) = self.exits.join_next().await {
                let (id, status) = ended?;
                if !status.as_ref().is_ok_and(ExitStatus::success) {
                    eprintln!("{}", describe((id, status)));
                }
            }
            Ok::<(), JoinError>(())
        };
        match timeout(SHUTDOWN_TIMEOUT, all).await {
            Ok(ended) => Ok(ended?),
            Err(_) => {
                self.exits.shutdown().await;
                Err(format!(
                    "some nodes did not stop within {SHUTDOWN_TIMEOUT:?} and were killed; no acknowledged write is lost"
                )
                .into())
            }
        }
    }
}

fn describe((id, status): (u16, io::Result<ExitStatus>)) -> String {
    match status {
        Ok(status) => format!("node {id} has ended ({status})"),
        Err(error) => format!("cannot get the exit status of node {id} ({error})"),
    }
}

/// Checks that all ports are free before any node starts. So the user gets one clear error instead of three.
fn check_ports(options: &Launcher) -> Outcome {
    for id in 1..=NODES {
        let ports = [(options.http(id), "--http-port"), (options.raft(id), "--raft-port")];
        for (address, flag) in ports.into_iter().chain(options.kafka.address(id - 1).zip(Some("--kafka"))) {
            TcpListener::bind(&address).map_err(|error| {
                format!(
                    "cannot listen on {address}: {error}; free the port, or choose other ports with {flag}"
                )
            })?;
        }
    }
    Ok(())
}

fn remove_data(options: &Launcher) -> Outcome {
    for id in 1..=NODES {
        let directory = options.directory(id);
        if directory.try_exists()? {
            crate::operations::remove_data(&directory)
                .map_err(|error| format!("--fresh cannot delete {}: {error}", directory.display()))?;
        }
    }
    Ok(())
}

/// Waits until the cluster answers a linearizable read. Such a read needs a leader and a majority of the nodes. With groups, waits for
/// each of them.
async fn wait_until_ready(options: &Launcher, groups: Option<&str>) {
    let addresses: Vec<String> = (1..=NODES).map(|id| options.raft(id)).collect();
    wait_for_read(crate::connect(options.cluster, &addresses)).await;
    // A hold on the versions delays new names, and an operator may have deleted one. The service itself runs without them.
    join_all(options.other_names.iter().map(async |name| {
        if let Ok(groups) =
            crate::shards::connect_groups::<NoService>(options.cluster, &addresses, name).await
        {
            for number in 0..groups.count() {
                drop(groups.group(number).backlog(0, true).await);
            }
        }
    }))
    .await;
    while let Some(name) = groups {
        match crate::shards::connect_groups(options.cluster, &addresses, name).await {
            Ok(groups) => {
                for number in 0..groups.count() {
                    wait_for_read(groups.group(number)).await;
                }
                return;
            }
            Err(error) => eprintln!("still waiting: {error}"),
        }
    }
}

async fn wait_for_read(client: Client<NoService>) {
    while client.backlog(0, true).await.is_err() {
        // A node that does not listen yet refuses the connection at once. So the loop pauses before the next attempt.
        sleep(Duration::from_millis(20)).await;
    }
}

fn welcome(program: &Path, options: &Launcher, process_ids: &[u32], suggestions: &[&str]) {
    let first = options.http(1);
    println!(
        "Three nodes are running. Their data is in {}. Press Ctrl-C to stop them.\n",
        options.data.display()
    );
    for (id, process_id) in (1..=NODES).zip(process_ids) {
        println!(
            "  node {id}: http://{}, for other nodes {}, process {process_id}",
            options.http(id),
            options.raft(id)
        );
    }
    println!("\nTry these commands, with any node:\n");
    for (suggestion, id) in suggestions.iter().zip((1..=NODES).cycle()) {
        println!("  {}", suggestion.replace("URL", &format!("http://{}", options.http(id))));
    }
    println!("  curl http://{first}/status");
    if let Some(address) = options.kafka.address(0) {
        println!("  kcat -b {address} -L");
    }
    println!(
        "\nKill a node (kill -9 PROCESS) and continue with the others. This command starts node 1 again:\n"
    );
    // A shell refuses this line if it lacks one of the variables.
    let hidden = &options.inherited.hidden;
    let variables: String = hidden.iter().map(|name| format!("{name}=\"${{{name}:?}}\" ")).collect();
    let arguments = [options.node_arguments(1), options.inherited.shown.clone()].concat();
    println!(
        "  {variables}{} {}\n",
        program.display(),
        arguments.iter().map(quoted).collect::<Vec<_>>().join(" ")
    );
    if !hidden.is_empty() {
        println!("It leaves out what may be a secret. So first set {}.\n", hidden.join(" and "));
    }
}

/// An argument as a shell needs it.
fn quoted(argument: impl AsRef<str>) -> String {
    match argument.as_ref() {
        plain if plain.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=".contains(c)) => plain.to_owned(),
        other => format!("'{}'", other.replace('\'', r"'\''")),
    }
}
