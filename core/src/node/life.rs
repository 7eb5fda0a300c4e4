//! The phases of an open node, from serving to its end. A node only moves down this table, and may leave out rows.
//!
//! | phase | what the node does | entered by |
//! |---|---|---|
//! | `Serving` | everything | |
//! | `Leaving` | hands over its leaderships, and still takes commands | [`Node::shutdown`](super::Node::shutdown) |
//! | `Draining` | turns new commands away, and waits for the outcomes of the accepted ones | the end of the handovers |
//! | `Ending` | refuses all calls, ends its tasks, and closes its files | the end of the drain, or [`Node::abort`](super::Node::abort) |
//! | `Ended` | nothing: another node may use its directory | the last file, or the end of the node's runtime |
//!
//! A caller only moves the phase, and waits for `Ended`. A task of the node does the work. So it does not matter who the caller
//! is, where it runs, how often it calls, or whether it waits.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::lifecycle::UntypedNode;
use crate::ports::runtime::{self, Instant, Signal, lock};
use crate::ports::transport::Health;

/// The longest wait for handovers. The other nodes elect leaders for the groups that are not handed over by then.
const HAND_OVER_MAX: Duration = Duration::from_secs(8);

/// The longest wait for the outcomes of commands. It exceeds the default timeout of a client.
const DRAIN_MAX: Duration = Duration::from_secs(8);

/// The longest time for the phases `Leaving` and `Draining` together. Supervisors kill a process after 30 s, and its server needs time,
/// too.
const GOOD_ORDER_MAX: Duration = Duration::from_secs(13);

/// The longest wait for answers to queries. Their callers can safely ask another node.
const QUERIES_MAX: Duration = Duration::from_millis(500);

/// A drain ends if the node has had no leader for this many election timeouts. An election is quicker.
const LEADERLESS_TIMEOUTS_MAX: u32 = 4;

/// The interval at which a drain looks for open calls.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The pause after a drain, in which the last outcomes get from the node to its sockets.
const LINGER: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    #[default]
    Serving,
    Leaving,
    Draining,
    Ending,
    Ended,
}

#[derive(Default)]
pub(super) struct Life {
    phase: Mutex<Phase>,
    changes: Signal,
}

impl Life {
    pub(super) fn phase(&self) -> Phase {
        *lock(&self.phase)
    }

    /// Moves on to `next`, unless the node is beyond it. Returns the phase before the call.
    fn advance(&self, next: Phase) -> Phase {
        let mut phase = lock(&self.phase);
        let before = *phase;
        *phase = before.max(next);
        drop(phase);
        self.changes.raise();
        before
    }

    async fn reached(&self, phase: Phase) {
        self.changes.until(|| (self.phase() >= phase).then_some(())).await;
    }
}

impl UntypedNode {
    /// Stops the node, beginning with this phase, and waits until it has ended.
    pub(super) fn stop_from(self: &Arc<Self>, phase: Phase) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.phases.advance(phase) == Phase::Serving {
                let stop = Stop(self.clone());
                self.clients.spawner.within(|| runtime::spawn(stop.run()));
            }
            self.phases.reached(Phase::Ended).await;
        })
    }

    /// Makes the node end with its runtime, even if handles outlive that. In the simulator, that is a kill, which runs no code.
    pub(super) fn end_with_runtime(self: &Arc<Self>) {
        if cfg!(not(madsim)) {
            let sentinel = Sentinel(Arc::downgrade(self));
            self.life.tasks.add(runtime::spawn(async move {
                let _sentinel = sentinel;
                std::future::pending().await
            }));
        }
    }

    /// See [`Node::become_follower`](super::Node::become_follower).
    pub(super) fn become_follower(&self) -> BoxFuture<'_, ()> {
        let following = async {
            let mut led = self.instances();
            led.retain(|instance| instance.leads());
            self.hand_over_all().await;
            led.retain(|instance| !instance.leads());
            // A read needs the first entry of the new term, which comes through the new leader's stream.
            runtime::join_all(led.iter().map(|instance| instance.catch_up(self.election * 2))).await;
        };
        Box::pin(async move { _ = runtime::timeout(HAND_OVER_MAX, following).await })
    }

    /// Hands over the leadership of all groups. The node serves as before.
    fn hand_over_all(&self) -> BoxFuture<'_, ()> {
        let handing_over = async move {
            self.first.peers.departure.begin_stop();
            // The first group comes last, because it keeps this node in the cluster.
            if let Some(groups) = &self.groups {
                groups.replicas.hand_over_all().await;
            }
            if self.first.leads() {
                match self.first.changer.hand_over.run_briefly().await {
                    Ok(successor) => tracing::info!(leader = successor.node, "handed leadership over"),
                    Err(refusal) => tracing::info!(reason = refusal.reason, "could not hand leadership over"),
                }
            }
        };
        Box::pin(async move {
            if self.first.stop.get().is_none() && runtime::timeout(HAND_OVER_MAX, handing_over).await.is_err()
            {
                tracing::info!("could not hand all leaderships over within {HAND_OVER_MAX:?}");
            }
        })
    }

    async fn leave_and_drain(&self) {
        self.hand_over_all().await;
        self.handler.gateway.close().await;

        self.phases.advance(Phase::Draining);
        self.handler.is_draining.store(true, Ordering::SeqCst);
        let commands = runtime::timeout(DRAIN_MAX, self.wait_for_outcomes());
        let queries = runtime::timeout(QUERIES_MAX, async {
            while self.clients.any(|client| client.has_queries()) {
                runtime::sleep(POLL_INTERVAL).await;
            }
        });
        // The calls that are still open end with an error.
        let _ = futures_util::future::join(commands, queries).await;
    }

    /// Waits until each accepted command has its outcome, but only as long as the node has a leader that can tell it.
    async fn wait_for_outcomes(&self) {
        let in_flight = &self.first.replica.telemetry().load.in_flight_commands;
        let is_open =
            || self.clients.any(|client| client.has_commands()) || in_flight.load(Ordering::SeqCst) > 0;
        if !is_open() {
            return;
        }
        let mut last_leader = Instant::now();
        while is_open() {
            let patience = self.first.peers.patience().stretch(self.election * LEADERLESS_TIMEOUTS_MAX);
            if self.handler.health() != Health::NoLeader {
                last_leader = Instant::now();
            } else if last_leader.until(Instant::now()) > patience {
                return;
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
        crate::sometimes!("a node that shuts down waits for the outcomes of its commands");
        runtime::sleep(LINGER).await;
    }

    /// Ends the node without any await, because no task can run any more.
    fn end_at_once(&self) {
        self.forget();
        self.life.close_storage();
        self.phases.advance(Phase::Ended);
    }
}

/// Carries out the shutdown of a node, which happens only once. It ends the node even if its task is dropped.
struct Stop(Arc<UntypedNode>);

impl Stop {
    async fn run(self) {
        let node = &self.0;
        tokio::select! {
            biased;
            () = node.phases.reached(Phase::Ending) => {}
            _ = node.first.stop.wait() => {}
            _ = runtime::timeout(GOOD_ORDER_MAX, node.leave_and_drain()) => {}
        }
        node.phases.advance(Phase::Ending);
        node.end().await;
    }
}

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.end_at_once();
    }
}

/// Ends a serving node when its runtime ends. It lives in a task that never finishes, and while the node serves, only the end of the
/// runtime drops that task.
struct Sentinel(Weak<UntypedNode>);

impl Drop for Sentinel {
    fn drop(&mut self) {
        if let Some(node) = self.0.upgrade()
            && node.phases.phase() == Phase::Serving
        {
            node.end_at_once();
        }
    }
}
