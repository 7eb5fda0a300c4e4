//! Lovebird: three nodes in their own processes, and Lovebird's own client.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use lovebird::{Caller, CallerRole, NodeBuilder, Operator, Read, Role, Tls};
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
    /// The arguments of each node, and the file for its output.
    launches: Vec<(Vec<OsString>, PathBuf)>,
    addresses: Vec<String>,
    /// The security of the clients.
    security: Security,
    describes: bool,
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
    /// Takes snapshots only on request.
    #[arg(long)]
    snapshots_by_hand: bool,
    /// Switches the audit off.
    #[arg(long)]
    without_audit: bool,
    /// Scrubs the files in the background.
    #[arg(long)]
    scrub: bool,
    /// Skips commands that fail.
    #[arg(long)]
    skip: bool,
    /// Uses the self-describing encoding.
    #[arg(long)]
    describe: bool,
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
    /// Whether nodes take snapshots only on request.
    pub(crate) snapshots_by_hand: bool,
    /// Whether all connections use TLS.
    pub(crate) uses_tls: bool,
    /// Whether the audit is off.
    pub(crate) without_audit: bool,
    /// Whether nodes call `NodeBuilder::repair_automatically`.
    pub(crate) scrubs: bool,
    /// Whether nodes run with `FailedRecords::skip`.
    pub(crate) skips: bool,
    /// Whether the service is self-describing.
    pub(crate) describes: bool,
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
        let mut launches = Vec::new();
        for id in 1..=addresses.len() {
            let mut command = Command::new(std::env::current_exe()?);
            command.arg("node").arg("--id").arg(id.to_string());
            command.arg("--data").arg(dir.join(format!("lovebird-{id}")));
            command.arg("--ballast-mib").arg(settings.ballast_mib.to_string());
            if settings.snapshots_by_hand {
                command.arg("--snapshots-by-hand");
            }
            if settings.without_audit {
                command.arg("--without-audit");
            }
            command.args(settings.describes.then_some("--describe"));
            command.args(settings.skips.then_some("--skip"));
            command.args(settings.has_fast_failover.then_some("--fast-failover"));
            if settings.scrubs {
                command.arg("--scrub");
            }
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
            launches.push((command.get_args().map(OsString::from).collect(), log.clone()));
            nodes.push(Process::start(&format!("node {id}"), command, &log)?);
        }
        let name = if settings.uses_tls { "lovebird-tls" } else { "lovebird" };
        let mut started =
            Lovebird { nodes, launches, addresses, security, describes: settings.describes, name };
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
        match self.connect(Target::Leader).await? {
            Handle::Bincode(client) => Ok(client),
            Handle::Described(_) => Err("this part needs bincode".into()),
        }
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

    /// Starts the node at this position again, on its data.
    pub(crate) fn start_again(&mut self, place: usize) -> Outcome<()> {
        let (arguments, log) = &self.launches[place];
        let mut command = Command::new(std::env::current_exe()?);
        command.args(arguments);
        self.nodes[place] = Process::start(&format!("node {}", place + 1), command, log)?;
        Ok(())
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
    type Client = Handle;

    fn facts(&self) -> Facts {
        Facts { name: self.name.to_owned(), acknowledges: "synced by two of three" }
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    async fn connect(&self, place: Target) -> Outcome<Handle> {
        let first = place.among(self.addresses.len(), self.await_leader()).await?;
        // The client also gets the addresses of the other nodes, in case the first node dies.
        let mut addresses = self.addresses.clone();
        addresses.rotate_left(first);
        Ok(match self.describes {
            false => Handle::Bincode(
                lovebird::Client::over(&self.transport(), addresses).with_timeout(WAIT_MAX).monotonic(),
            ),
            true => Handle::Described(
                lovebird::Client::over(&self.transport(), addresses).with_timeout(WAIT_MAX).monotonic(),
            ),
        })
    }
}

/// Lovebird's client.
#[derive(Clone, Debug)]
pub(crate) enum Handle {
    Bincode(lovebird::Client<Values>),
    Described(lovebird::Client<Values<true>>),
}

impl Client for Handle {
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        match self {
            Handle::Bincode(client) => client.propose(Put { key, value }).await?,
            Handle::Described(client) => client.propose(Put { key, value }).await?,
        };
        Ok(())
    }

    async fn read(&self, key: u32, fresh: Freshness) -> Outcome<Option<Bytes>> {
        let read = |seen| match fresh {
            Freshness::Linearizable => Read::Linearizable,
            Freshness::Lease => Read::Lease,
            Freshness::OwnWrites => Read::AtLeast(seen),
        };
        Ok(match self {
            Handle::Bincode(client) => client.query(key, read(client.seen())).await?.answer,
            Handle::Described(client) => client.query(key, read(client.seen())).await?.answer,
        })
    }
}

/// Runs in a node's process until its standard input ends.
pub(crate) async fn run(options: NodeOptions) -> Outcome<()> {
    if options.describe { run_with::<true>(options).await } else { run_with::<false>(options).await }
}

async fn run_with<const DESCRIBES: bool>(options: NodeOptions) -> Outcome<()> {
    let ballast = (0..options.ballast_mib).map(|piece| {
        let mut bytes = vec![0; 1 << 20];
        lovebird_benchmark::Rng::new(piece as u64).fill(&mut bytes);
        Bytes::from(bytes)
    });
    let ballast: Vec<Bytes> = ballast.collect();
    let own = usize::try_from(options.id - 1)?;
    let mut builder = NodeBuilder::new(move || Values::<DESCRIBES>::new(ballast.clone()))
        .cluster("benchmark")
        .id(options.id)
        .listen(options.members[own].clone())
        .data_dir(options.data);
    for (place, address) in options.members.iter().enumerate() {
        builder = builder.member(place as u64 + 1, address.clone());
    }
    if options.snapshots_by_hand {
        builder = builder.snapshot_every(u64::MAX, u64::MAX);
    }
    if options.without_audit {
        builder = builder.audit(lovebird::Audit::Off);
    }
    if options.skip {
        builder = builder.failed_records(lovebird::FailedRecords::skip());
    }
    if options.scrub {
        builder = builder.repair_automatically();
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
