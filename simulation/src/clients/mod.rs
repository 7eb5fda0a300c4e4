//! Simulated clients. Each client executes the operations of its plan through any node that it can reach, and reports the results to the
//! checker.

mod commands;
mod bad_requests;
mod reads;
mod subscribers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::service::Service;
use lovebird_transport::{MemoryNetwork, MemoryTransport};
use madsim::runtime::Handle;
use madsim::task::JoinHandle;

use crate::check::{Checker, Line, Wait};
use crate::cluster::address;
use crate::plan::{Act, Chance, Client as Planned, Op, Plan};
use crate::service::{Mark, Name, Subject, Tagged};
use crate::workload::Workload;

pub(crate) use commands::propose;
pub(crate) use subscribers::Subscribers;

/// Session expiry time for the clients whose sessions should expire during the run.
const LAPSE: Duration = Duration::from_millis(400);

/// The type of the proposals that clients send to the service of `S`.
pub(crate) type ProposalOf<S> = Tagged<<<S as Subject>::Load as Workload>::Proposal>;

/// The running clients. Each client ends when it is stopped, or after the last operation of its plan.
pub(crate) struct Clients {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

/// Data that all callers of one client share.
struct Shared<S: Subject> {
    id: u64,
    handles: Handles,
    lapses: bool,
    /// Timeout for one command.
    patience: Duration,
    client: Client<S::Service>,
    /// A monotonic handle, which uses the same session as `client`. Reads through this handle never return an older state than before.
    monotonic: Client<S::Service>,
    /// The highest log index that the handle `monotonic` has seen.
    seen: AtomicU64,
    line: Line,
    /// A second handle with its own session. This handle and `client` begin with different nodes.
    other: Client<S::Service>,
    other_line: Line,
    checker: Checker,
    numbers: AtomicU64,
    keys: AtomicU64,
    keys_lapse: bool,
    /// Whether all clocks run at the right rate. If a clock drifts, reads by lease have no guarantee.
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
        let mut addresses: Vec<String> = self.nodes.iter().copied().map(address).collect();
        let first = first as usize % addresses.len();
        addresses.rotate_left(first);
        Client::over_with(&self.transport, addresses, self.options)
    }
}

/// One caller.
struct Caller<S: Subject> {
    shared: Arc<Shared<S>>,
    stop: Arc<AtomicBool>,
    /// Random numbers for the current operation.
    chance: Chance,
}

impl<S: Subject> Shared<S> {
    /// Creates both handles of a client. Must be called in a task on the client's own simulated machine.
    fn open(planned: &Planned, plan: &Plan, network: &MemoryNetwork, checker: Checker) -> Self {
        let id = planned.address;
        let nodes = planned.bound.map_or_else(|| plan.everyone().into_iter().collect(), |node| vec![node]);
        // Sessions expire by log time. If all nodes stop while a wall clock is wrong, log time may jump forward, and sessions may expire
        // early.
        let lapses = planned.lapses || plan.has_leap();
        let transport = network.transport(&address(id));
        let patience = Duration::from_millis(planned.patience_ms);
        let options = ClientOptions { timeout: patience, ..ClientOptions::default() };
        let options = match planned.lapses {
            true => ClientOptions { session_expiry: LAPSE, ..options },
            false => options,
        };
        // The two handles begin with different nodes.
        let handles = Handles { transport, nodes, options };
        let (client, other) = (handles.handle(id), handles.handle(id + 1));
        Shared {
            handles,
            id,
            patience,
            monotonic: client.monotonic(),
            client,
            seen: AtomicU64::new(0),
            lapses,
            line: checker.line(lapses),
            other,
            other_line: checker.line(lapses),
            checker,
            numbers: AtomicU64::new(0),
            keys: AtomicU64::new(1),
            keys_lapse: plan.has_leap(),
            clocks_are_right: !plan.has_drift(),
        }
    }

    fn see(&self, index: u64) {
        self.seen.fetch_max(index, Ordering::Relaxed);
    }
}

impl Clients {
    /// Starts each client of a plan at its planned time. Each client has its own simulated machine, which is never killed.
    pub(crate) fn start<S: Subject>(plan: &Plan, network: &MemoryNetwork, checker: &Checker) -> Clients {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = plan.clients.iter().map(|planned| {
            let node = Handle::current().create_node().name(address(planned.address)).build();
            let (planned, plan) = (planned.clone(), plan.clone());
            let (network, checker, stop) = (network.clone(), checker.clone(), stop.clone());
            node.spawn(async move {
                runtime::sleep(Duration::from_millis(planned.from_ms)).await;
                let shared = Arc::new(Shared::<S>::open(&planned, &plan, &network, checker));
                let callers = planned.callers.into_iter().map(|ops| {
                    let caller =
                        Caller { shared: shared.clone(), stop: stop.clone(), chance: Chance::new(0, 0) };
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
        for Op { pause_ms, chance, act } in ops {
            runtime::sleep(Duration::from_millis(pause_ms)).await;
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            self.chance = Chance::new(chance, 0);
            match act {
                Act::Propose => self.once(false).await,
                Act::ProposeMonotonic => self.once(true).await,
                Act::Insist => self.insist().await,
                Act::WalkAway { after_ms } => self.walk_away(Duration::from_millis(after_ms)).await,
                Act::Alone => self.alone().await,
                Act::Keyed => self.keyed().await,
                Act::Burst { commands } => self.burst(commands).await,
                Act::Newcomer { commands } => self.newcomer(commands).await,
                Act::Read(reading) => self.read(reading).await,
                Act::ReadBurst { reads } => self.read_burst(reads).await,
                Act::Provoke(provocation) => self.provoke(provocation).await,
            }
        }
    }

    /// Creates a new command.
    fn next(&mut self) -> ProposalOf<S> {
        let number = self.shared.numbers.fetch_add(1, Ordering::Relaxed);
        let client = self.shared.id;
        let content = S::Load::next(client, &mut self.chance);
        Tagged { mark: Mark::Plain, name: Name { client, number }, content, met: None }
    }
}

/// The time that has passed since the caller began to wait.
fn wait(began: Instant, patience: Duration) -> Wait {
    Wait { waited: began.until(Instant::now()), patience }
}
