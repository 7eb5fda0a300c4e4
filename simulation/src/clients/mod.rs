//! Simulated clients. Each client executes the operations of its plan through any node that it can reach, and reports the results to the
//! checker.

mod commands;
mod earlier;
mod bad_requests;
mod reads;
mod subscribers;
mod historian;
mod waiter;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird_core::client::{Client, ClientOptions, GroupClient};
use lovebird_core::error::GroupsError;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::service::Service;
use lovebird_transport::{MemoryNetwork, MemoryTransport};
use madsim::runtime::Handle;
use madsim::task::JoinHandle;

use crate::check::{Checker, Invariant, Session, Wait};
use crate::cluster::{address, groups};
use crate::lock;
use crate::plan::{Client as ClientPlan, Op, OpKind, Plan, Rng};
use crate::service::{ProposalId, ProposalKind, Subject, TaggedCommand};
use crate::workload::Workload;
use earlier::Earlier;

pub(crate) use commands::propose;
pub(crate) use subscribers::Subscribers;

/// Session expiry time for the clients whose sessions should expire during the run.
const SHORT_EXPIRY: Duration = Duration::from_millis(400);

/// The type of the proposals that clients send to the service of `S`.
pub(crate) type ProposalOf<S> = TaggedCommand<<<S as Subject>::Load as Workload>::Proposal>;

/// The running clients. Each client ends when it is stopped, or after the last operation of its plan.
pub(crate) struct Clients {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

/// Data that all callers of one client share.
struct Shared<S: Subject> {
    id: u64,
    handles: Handles,
    may_expire: bool,
    /// Timeout for one command.
    timeout: Duration,
    client: Client<S::Service>,
    /// In a further group, `client` follows the directory as long as this value exists.
    _groups: Option<GroupClient<S::Service>>,
    /// A monotonic handle, which uses the same session as `client`. Reads through this handle never return an older state than before.
    monotonic: Client<S::Service>,
    /// The highest log index that the handle `monotonic` has seen.
    monotonic_index: AtomicU64,
    session: Session,
    /// A second handle with its own session. This handle and `client` begin with different nodes.
    other: Client<S::Service>,
    other_session: Session,
    checker: Checker,
    earlier: Mutex<Earlier<S::Load>>,
    numbers: AtomicU64,
    keys: AtomicU64,
    keys_may_expire: bool,
    /// Whether all clocks run at nearly the right rate. Otherwise, reads by lease have no guarantee.
    clocks_are_right: bool,
}

/// Creates handles for a client.
struct Handles {
    transport: MemoryTransport,
    nodes: Vec<u64>,
    options: ClientOptions,
}

impl Handles {
    /// Creates a handle. The handle tries all nodes in turn. `first` selects the node that it tries first.
    fn handle<S: Service>(&self, first: u64) -> Client<S> {
        Client::over_with(&self.transport, self.addresses(first), self.options)
    }

    /// Like [`Handles::handle`], but in a further group the handle follows the directory. Waits until the cluster has created its groups.
    /// Returns `None` if `stop` is set before that.
    async fn connect<S: Service>(
        &self,
        first: u64,
        checker: &Checker,
        stop: &AtomicBool,
    ) -> Option<(Option<GroupClient<S>>, Client<S>)> {
        if self.options.group == 0 {
            return Some((None, self.handle(first)));
        }
        while !stop.load(Ordering::Relaxed) {
            match groups::connect(self.transport.clone(), self.addresses(first), self.options).await {
                Ok((all, one)) => return Some((Some(all), one)),
                Err(GroupsError::Unavailable { .. }) => {}
                Err(error) => {
                    checker.violation(Invariant::NoEarlyError, format!("a client cannot connect: {error}"));
                    break;
                }
            }
        }
        None
    }

    fn addresses(&self, first: u64) -> Vec<String> {
        let mut addresses: Vec<String> = self.nodes.iter().copied().map(address).collect();
        let first = first as usize % addresses.len();
        addresses.rotate_left(first);
        addresses
    }
}

/// One caller.
struct Caller<S: Subject> {
    shared: Arc<Shared<S>>,
    stop: Arc<AtomicBool>,
    /// Random numbers for the current operation.
    rng: Rng,
}

impl<S: Subject> Shared<S> {
    /// Creates both handles of a client. Must be called in a task on the client's own simulated machine.
    async fn open(
        client_plan: &ClientPlan,
        plan: &Plan,
        network: &MemoryNetwork,
        checker: Checker,
        stop: &AtomicBool,
    ) -> Option<Self> {
        let id = client_plan.address;
        let nodes =
            client_plan.only_node.map_or_else(|| plan.all_nodes().into_iter().collect(), |node| vec![node]);
        // Sessions expire by log time. If all nodes stop while a wall clock is wrong, log time may jump forward, and sessions may expire
        // early.
        let may_expire = client_plan.may_expire || plan.has_clock_jump();
        let transport = network.transport(&address(id));
        let timeout = Duration::from_millis(client_plan.timeout_ms);
        let options = ClientOptions::default().with_timeout(timeout).with_group(client_plan.group);
        let options = match client_plan.may_expire {
            true => options.with_session_expiry(SHORT_EXPIRY),
            false => options,
        };
        // The two handles begin with different nodes.
        let handles = Handles { transport, nodes, options };
        let (groups, client) = handles.connect(id, &checker, stop).await?;
        let other = handles.handle(id + 1);
        Some(Shared {
            _groups: groups,
            handles,
            id,
            timeout,
            monotonic: client.monotonic(),
            client,
            monotonic_index: AtomicU64::new(0),
            may_expire,
            session: checker.new_session(may_expire),
            other,
            other_session: checker.new_session(may_expire),
            checker,
            earlier: Mutex::new(Earlier::new(id)),
            numbers: AtomicU64::new(0),
            keys: AtomicU64::new(1),
            keys_may_expire: plan.has_clock_jump(),
            clocks_are_right: plan.keeps_leases(),
        })
    }

    fn observe_index(&self, index: u64) {
        self.monotonic_index.fetch_max(index, Ordering::Relaxed);
    }
}

impl Clients {
    /// Starts each client of a plan at its planned time. Each client has its own simulated machine, which is never killed.
    pub(crate) fn start<S: Subject>(plan: &Plan, network: &MemoryNetwork, checker: &Checker) -> Clients {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = plan.clients.iter().map(|client_plan| {
            let node = Handle::current().create_node().name(address(client_plan.address)).build();
            let (client_plan, plan) = (client_plan.clone(), plan.clone());
            let (network, checker, stop) =
                (network.clone(), checker.of_group(client_plan.group), stop.clone());
            node.spawn(async move {
                runtime::sleep(Duration::from_millis(client_plan.from_ms)).await;
                let opened = Shared::<S>::open(&client_plan, &plan, &network, checker, &stop).await;
                let Some(shared) = opened.map(Arc::new) else { return };
                let callers = client_plan.callers.into_iter().map(|ops| {
                    let caller = Caller { shared: shared.clone(), stop: stop.clone(), rng: Rng::new(0, 0) };
                    madsim::task::spawn(caller.run(ops))
                });
                for caller in callers.collect::<Vec<_>>() {
                    // This call can only fail if the client was killed, but clients are never killed.
                    let _ = caller.await;
                }
            })
        });
        Clients { clients: clients.collect(), stop }
    }

    /// Waits until every caller has finished its current operation.
    pub(crate) async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            // This call can only fail if the client was killed, but clients are never killed.
            let _ = client.await;
        }
    }
}

impl<S: Subject> Caller<S> {
    async fn run(mut self, ops: Vec<Op>) {
        for Op { pause_ms, seed, kind } in ops {
            runtime::sleep(Duration::from_millis(pause_ms)).await;
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            self.rng = Rng::new(seed, 0);
            match kind {
                OpKind::Propose => self.propose_once(false).await,
                OpKind::ProposeMonotonic => self.propose_once(true).await,
                OpKind::Retry => self.retry().await,
                OpKind::Cancel { after_ms } => self.cancel(Duration::from_millis(after_ms)).await,
                OpKind::NoSession => self.without_session().await,
                OpKind::Keyed => self.keyed().await,
                OpKind::Burst { commands } => self.burst(commands).await,
                OpKind::NewSession { commands } => self.new_session(commands).await,
                OpKind::Read(read_kind) => self.read(read_kind).await,
                OpKind::ReadBurst { reads } => self.read_burst(reads).await,
                OpKind::BadRequest(request) => self.send_bad_request(request).await,
            }
        }
    }

    /// Creates a new command.
    fn next(&mut self) -> ProposalOf<S> {
        let number = self.shared.numbers.fetch_add(1, Ordering::Relaxed);
        let client = self.shared.id;
        let content = lock(&self.shared.earlier).next(&mut self.rng);
        TaggedCommand {
            mark: ProposalKind::Plain,
            name: ProposalId { client, number },
            content,
            pre_state: None,
        }
    }
}

/// The time that has passed since the caller began to wait.
fn wait(start: Instant, timeout: Duration) -> Wait {
    Wait { waited: start.until(Instant::now()), timeout }
}
