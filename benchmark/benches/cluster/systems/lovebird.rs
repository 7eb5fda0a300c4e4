//! Lovebird: three nodes in their own processes, and Lovebird's own client.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use futures_util::future::try_join_all;
use lovebird::security::{Caller, CallerRole};
use lovebird::status::{Role, Status};
use lovebird::{NodeBuilder, Operator, Read, Tls};
use lovebird_tool::certificates::Authority;
use lovebird_transport::{GrpcTransport, Security};
use tokio::io::AsyncReadExt;

use super::groups::WAIT_MAX;
use crate::meter::count_until_input_ends;
use crate::process::{Process, free_ports};
use crate::service::{Put, Values};
use crate::system::{Client, Facts, Freshness, Outcome, System, Target};
use lovebird_core::ports::runtime::trace;

/// Pause between two searches for the leader. Each opens a connection to every node.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Three nodes.
#[derive(Debug)]
pub(crate) struct Lovebird {
    nodes: Vec<Process>,
    addresses: Vec<String>,
    /// The security of the clients.
    security: Security,
    /// The name in the tables.
    pub(crate) name: &'static str,
}

/// Arguments of a node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeOptions {
    #[arg(long)]
    id: u64,
    #[arg(long)]
    data: PathBuf,
    #[arg(long = "member")]
    members: Vec<String>,
    /// Extra data in the state, in MiB.
    #[arg(long, default_value_t = 0)]
    ballast_mib: usize,
    /// Takes a snapshot after this many records.
    #[arg(long)]
    snapshot_records: Option<u64>,
    /// Applies small batches on the async runtime.
    #[arg(long)]
    apply_in_place: bool,
    /// Replaces a dead leader sooner.
    #[arg(long)]
    fast_failover: bool,
    /// Uses TLS, with the files in this directory.
    #[arg(long)]
    certificates: Option<PathBuf>,
    /// Records a trace, and writes it to this file at the end.
    #[arg(long)]
    trace: Option<PathBuf>,
}

/// Settings that may differ between clusters. The default leaves all settings of the library as they are.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Settings {
    /// Extra data in the state, in MiB.
    pub(crate) ballast_mib: usize,
    /// The records between two snapshots, whatever their size.
    pub(crate) snapshot_records: Option<u64>,
    /// Whether all connections use TLS.
    pub(crate) uses_tls: bool,
    /// Whether nodes call `NodeBuilder::apply_in_place`.
    pub(crate) applies_in_place: bool,
    /// Whether nodes call `NodeBuilder::fast_failover`.
    pub(crate) has_fast_failover: bool,
    /// Whether nodes record a trace.
    pub(crate) is_traced: bool,
}

impl Lovebird {
    /// Starts the nodes below `dir` and waits until one leads.
    pub(crate) async fn start(dir: &Path, settings: Settings) -> Outcome<Lovebird> {
        fs::create_dir_all(dir)?;
        let addresses = free_ports::<3>()?.map(|port| format!("127.0.0.1:{port}")).to_vec();
        let security =
            if settings.uses_tls { Security::Tls(create_certificates(dir)?) } else { Security::Plaintext };
        let mut nodes = Vec::new();
        for id in 1..=addresses.len() {
            let mut command = Command::new(std::env::current_exe()?);
            command.arg("node").arg("--id").arg(id.to_string());
            command.arg("--data").arg(dir.join(format!("lovebird-{id}")));
            command.arg("--ballast-mib").arg(settings.ballast_mib.to_string());
            command.args(settings.snapshot_records.map(|records| format!("--snapshot-records={records}")));
            command.args(settings.has_fast_failover.then_some("--fast-failover"));
            if settings.applies_in_place {
                command.arg("--apply-in-place");
            }
            if settings.uses_tls {
                command.arg("--certificates").arg(dir);
            }
            if settings.is_traced {
                command.arg("--trace").arg(dir.join(format!("trace-{id}.json")));
            }
            for address in &addresses {
                command.arg("--member").arg(address);
            }
            let log = dir.join(format!("lovebird-{id}.log"));
            nodes.push(Process::start(&format!("node {id}"), command, &log)?);
        }
        let name = if settings.uses_tls { "lovebird-tls" } else { "lovebird" };
        let mut started = Lovebird { nodes, addresses, security, name };
        let begun = Instant::now();
        while started.leader().await.is_none() {
            for node in &mut started.nodes {
                node.check()?;
            }
            if begun.elapsed() > WAIT_MAX {
                return Err("no node of ours leads".into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(started)
    }

    /// Position of the node that reports itself as the leader.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let statuses = Operator::over(&self.transport(), self.addresses.clone()).statuses().await;
        statuses
            .iter()
            .position(|(_, status)| status.as_ref().is_ok_and(|status| status.role == Role::Leader))
    }

    /// Like [`Lovebird::leader`], but waits for the end of an election.
    pub(crate) async fn await_leader(&self) -> Outcome<usize> {
        let begun = Instant::now();
        while begun.elapsed() < WAIT_MAX {
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err("no node of ours leads".into())
    }

    pub(crate) fn nodes(&self) -> Vec<&Process> {
        self.nodes.iter().collect()
    }

    /// Creates a client with its own connection to the leader.
    pub(crate) async fn client(&self) -> Outcome<lovebird::Client<Values>> {
        self.connect(Target::Leader).await
    }

    fn transport(&self) -> GrpcTransport {
        GrpcTransport::with_security(self.security.clone())
    }

    /// Addresses of the nodes.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Stops the nodes below `dir`. Returns the trace of each node, and its number of polls.
    pub(crate) fn traces(mut self, dir: &Path) -> Outcome<Vec<(Vec<trace::Mark>, u64)>> {
        self.nodes.iter_mut().try_for_each(Process::stop)?;
        let read = |id| Ok(serde_json::from_slice(&fs::read(dir.join(format!("trace-{id}.json")))?)?);
        (1..=self.nodes.len()).map(read).collect()
    }

    /// Kills the node at this position.
    pub(crate) fn kill(&mut self, place: usize) -> Outcome<()> {
        self.nodes[place].kill()
    }
}

/// Creates the certificates of the nodes and of a client. Returns that of the client.
fn create_certificates(dir: &Path) -> Outcome<Tls> {
    let authority = Authority::open(dir)?;
    for owner in
        (1..=3).map(|id| Caller::new(CallerRole::Node, id)).chain([Caller::new(CallerRole::Client, "load")])
    {
        authority.issue("benchmark", &owner, Duration::from_secs(24 * 3600))?;
    }
    read_certificate(dir, "client-load")
}

fn read_certificate(dir: &Path, owner: &str) -> Outcome<Tls> {
    Ok(Tls::from_files(
        dir.join("ca.pem"),
        dir.join(format!("{owner}.pem")),
        dir.join(format!("{owner}.key")),
    )?)
}

impl System for Lovebird {
    type Client = lovebird::Client<Values>;

    fn facts(&self) -> Facts {
        Facts { name: self.name.to_owned(), acknowledges: "synced by two of three" }
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    async fn connect(&self, place: Target) -> Outcome<Self::Client> {
        let first = place.among(self.addresses.len(), self.await_leader()).await?;
        // The client also gets the addresses of the other nodes, in case the first node dies.
        let mut addresses = self.addresses.clone();
        addresses.rotate_left(first);
        Ok(lovebird::Client::over(&self.transport(), addresses).with_timeout(WAIT_MAX).monotonic())
    }
}

impl Client for lovebird::Client<Values> {
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        self.propose(Put { key, value }).await?;
        Ok(())
    }

    async fn read(&self, key: u32, fresh: Freshness) -> Outcome<Option<Bytes>> {
        let read = match fresh {
            Freshness::Linearizable => Read::Linearizable,
            Freshness::Lease => Read::Lease,
        };
        Ok(self.query(key, read).await?.answer)
    }
}

/// The status of each of these nodes.
pub(crate) async fn statuses(addresses: &[String]) -> Outcome<Vec<Status>> {
    let operator = lovebird::operate(addresses).with_timeout(WAIT_MAX);
    let begun = Instant::now();
    loop {
        // A node that is busy with a large state may miss a request.
        match operator.statuses().await.into_iter().map(|(_, status)| status).collect() {
            Ok(statuses) => return Ok(statuses),
            Err(error) if begun.elapsed() > WAIT_MAX => {
                return Err(format!("a node has no status: {error}").into());
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Lets each of these nodes take a snapshot, all at the same time.
pub(crate) async fn take_snapshots(addresses: &[String]) -> Outcome<()> {
    let nodes: Vec<_> = addresses.iter().map(|address| lovebird::operate([address])).collect();
    try_join_all(nodes.iter().map(Operator::take_snapshot)).await?;
    Ok(())
}

/// Runs in a node's process until its standard input ends.
pub(crate) async fn run(options: NodeOptions) -> Outcome<()> {
    let ballast = (0..options.ballast_mib).map(|piece| {
        let mut bytes = vec![0; 1 << 20];
        lovebird_benchmark::Rng::new(piece as u64).fill(&mut bytes);
        Bytes::from(bytes)
    });
    let ballast: Vec<Bytes> = ballast.collect();
    let own = usize::try_from(options.id - 1)?;
    let mut builder = NodeBuilder::new(move || Values::new(ballast.clone()))
        .cluster("benchmark")
        .id(options.id)
        .listen(options.members[own].clone())
        .data_dir(options.data);
    for (place, address) in options.members.iter().enumerate() {
        builder = builder.member(place as u64 + 1, address.clone());
    }
    if let Some(records) = options.snapshot_records {
        builder = builder.snapshot_every(records, u64::MAX);
    }
    if options.fast_failover {
        builder = builder.fast_failover();
    }
    if options.apply_in_place {
        builder = builder.apply_in_place();
    }
    if let Some(dir) = options.certificates {
        builder = builder.tls(read_certificate(&dir, &format!("node-{}", options.id))?);
    }
    let node = builder.start().await?;
    if options.trace.is_some() {
        trace::start();
    }
    tokio::select! {
        stopped = node.stopped() => return Err(format!("the node stopped: {stopped}").into()),
        ended = count_until_input_ends() => ended?,
    }
    if let Some(file) = options.trace {
        fs::write(file, serde_json::to_vec(&trace::stop())?)?;
    }
    Ok(())
}

/// Waits until standard input ends. That happens when the parent process dies.
pub(crate) async fn until_input_ends() -> io::Result<()> {
    let mut rest = Vec::new();
    tokio::io::stdin().read_to_end(&mut rest).await?;
    Ok(())
}
