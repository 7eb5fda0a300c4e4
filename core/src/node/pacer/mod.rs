//! Measures how slow a node's world is, and stretches all its timeouts by one factor.
//!
//! The usual timeouts work while each of these delays stays below a quarter of the election timeout:
//!
//! | delay | measured as |
//! |---|---|
//! | disk | the time until a write to the log is durable, or the age of one that still waits |
//! | processor | the lateness of this task's timer, times [`STEPS`] |
//! | another node | the round trip of a probe, times [`STEPS`], plus the delay of its disk |
//!
//! A probe that still waits counts with its age, if its node answers appends meanwhile.
//!
//! The factor is the longest delay, divided by that quarter. Silence is no delay: fast survivors replace a dead leader at once. And the
//! voters that a majority can spare do not count: the silent ones, and then the slowest.
//!
//! No promise depends on the factor, and nodes need not agree on it.

mod closed_port;
mod delay;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;

use crate::collections::{SharedSort, SmallMap};
use crate::format::identity::NodeId;
use crate::groups::Groups;
use crate::instance::{Config, Instance};
use crate::peers::Peers;
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::{Endpoint, Role, Route, TransportError, TransportResult, calls};
use delay::{Delay, factor};

/// A heartbeat on a new stream, or a read on a follower, needs up to this many round trips.
const STEPS: u32 = 3;

/// A probe gets this many election timeouts.
const PROBE_ELECTIONS: u32 = 16;

/// A delay deserves a warning from this length on, if it stretches the timeouts.
const WARNING_MIN: Duration = Duration::from_millis(750);

/// The node, the time at which the probe left, and the delay of the node's disk. `None` if the probe has failed.
type Answer = (NodeId, Instant, Option<Duration>);

/// The task that sets the node's [`Pace`](crate::peers::pace::Pace).
pub(super) struct Pacer {
    first: Arc<Instance>,
    heartbeat: Duration,
    election: Duration,
    disk: Delay,
    processor: Delay,
    peers: SmallMap<NodeId, Peer>,
    probes: FuturesUnordered<BoxFuture<'static, Answer>>,
}

#[derive(Clone, Copy)]
struct Peer {
    is_voter: bool,
    link: Delay,
    /// The arrival of its last answer, and the delay of its disk in that answer.
    answered: Option<(Instant, Duration)>,
    /// The departure of a probe that still waits, and its delay so far if the node shows that it runs.
    asked: Option<Instant>,
    queued: Duration,
}

impl Peer {
    fn delay(&self, now: Instant) -> Duration {
        self.link.at(now).max(self.queued)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Disk,
    Processor,
    DiskOf(NodeId),
    LinkTo(NodeId),
}

impl Pacer {
    pub(super) fn new(first: Arc<Instance>, &Config { heartbeat, election, .. }: &Config) -> Self {
        let (none, (peers, probes)) = (Delay::new(election / 4, Instant::now()), Default::default());
        Pacer { first, heartbeat, election, disk: none, processor: none, peers, probes }
    }

    /// Runs until the node stops. `groups` is set once they are open.
    pub(super) async fn run(mut self, groups: Arc<OnceLock<Weak<Groups>>>) {
        let mut next_probes = Instant::now();
        while self.first.stop.get().is_none() {
            let due = Instant::now() + self.heartbeat;
            self.take_answers().await;
            let now = Instant::now();
            self.processor.add(due, now, due.until(now) * STEPS);
            if now >= next_probes {
                next_probes = now + self.election;
                self.probe_all(now);
                if closed_port::is_closed(&self.first) {
                    runtime::spawn(closed_port::hand_over_all(
                        self.first.clone(),
                        groups.get().cloned().unwrap_or_default(),
                    ));
                }
            }
            self.set_factors(now);
            self.keep_heartbeats().await;
        }
    }

    /// Lasts for one heartbeat interval.
    async fn take_answers(&mut self) {
        let mut end = std::pin::pin!(runtime::sleep(self.heartbeat));
        loop {
            let (node, sent, disk) = tokio::select! {
                biased;
                Some(answer) = self.probes.next() => answer,
                () = &mut end => return,
            };
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            peer.asked = None;
            if let Some(disk) = disk {
                let now = Instant::now();
                peer.link.add(sent, now, sent.until(now) * STEPS);
                peer.answered = Some((now, disk));
            }
        }
    }

    fn probe_all(&mut self, now: Instant) {
        let Instance { consensus, peers, formation, .. } = &*self.first;
        let (membership, mut targets) = (consensus.membership(), Vec::new());
        // A route tells an empty node that a cluster exists. So it is sent only if that is certain.
        let is_certain = formation.takes_part() && consensus.committed().is_some();
        for id in membership.members.keys().copied().filter(|id| id.node != peers.local().node) {
            let route = is_certain.then(|| peers.route(id));
            targets.push((id.node, membership.is_voter(id), peers.endpoint_of(id, &membership), route));
        }
        if membership.members.is_empty() {
            let others = peers.configured().iter().filter(|(node, _)| **node != peers.local().node);
            targets.extend(others.map(|(node, at)| (*node, true, peers.endpoint_at(*node, at), None)));
        }
        let known = std::mem::take(&mut self.peers);
        let new = Peer {
            is_voter: false,
            link: Delay::new(self.election / 4, now),
            answered: None,
            asked: None,
            queued: Duration::ZERO,
        };
        for (node, is_voter, endpoint, route) in targets {
            let peer = *known.get(&node).unwrap_or(&new);
            let peer = Peer { is_voter: false, asked: peer.asked.or(Some(now)), ..peer };
            self.peers.entry(node).or_insert(peer).is_voter |= is_voter;
            // A node changes its release only while it is silent. One that is too old counts as silent, so each probe renews the alarm.
            let may_have_restarted = self.fresh_answer(&peer, now).is_none();
            let first = self.first.clone();
            let timeout = self.election * PROBE_ELECTIONS;
            let probing = runtime::timeout(timeout, async move {
                let checking = async {
                    !may_have_restarted || has_known_release(&first, node, &*endpoint, timeout).await
                };
                let (is_known, disk) = join(checking, probe(&first.peers, node, &*endpoint, route)).await;
                disk.filter(|_| is_known)
            });
            self.probes.push(Box::pin(async move { (node, now, probing.await.ok().flatten()) }));
        }
    }

    fn set_factors(&mut self, now: Instant) {
        let (pace, load, usual) =
            (&self.first.peers.pace, &self.first.replica.telemetry().load, self.election / 4);
        if let Some((begun, length)) = load.take_longest_sync() {
            self.disk.add(begun, begun + length, length);
        }
        let disk = self.disk.at(now).max(load.sync_wait(now));
        *lock(&load.disk_delay) = disk;
        for (node, peer) in self.peers.iter_mut() {
            // The wait for a silent node does not count when it returns.
            let runs = |asked: &Instant| {
                *asked == now || pace.link(*node).has_replied_within(asked.until(now).min(self.election))
            };
            peer.asked = peer.asked.filter(runs);
            peer.queued = peer.asked.map_or(Duration::ZERO, |asked| asked.until(now) * STEPS);
        }
        *lock(&pace.majority_disk_delay) = self.majority_disk_delay(disk);
        lock(&pace.denials).retain(|node, _| self.peers.contains_key(node));
        let own = (disk, Cause::Disk).max((self.processor.at(now), Cause::Processor));
        let (delay, cause) = self.delays_of_voters(now).fold(own, Ord::max);
        let of_node = factor(delay, usual);
        crate::sometimes!(of_node > 1, "a node stretches its timeouts");
        pace.patience.set_factor(of_node);
        *lock(&pace.is_own_slowest) = matches!(cause, Cause::Disk | Cause::Processor);
        *lock(&pace.warning) =
            (of_node > 1 && delay >= WARNING_MIN).then(|| cause.describe(delay, of_node)).flatten();
        lock(&pace.links).retain(|node, link| {
            self.peers.contains_key(node) || {
                link.set(of_node, false);
                Arc::strong_count(link) > 1
            }
        });
        for (node, peer) in &self.peers {
            let of_link = factor(peer.delay(now), usual);
            pace.link(*node).set(of_node.max(of_link), of_link > 1 || self.fresh_answer(peer, now).is_none());
        }
    }

    /// The delay of a peer's disk. `None` if the peer is silent.
    fn fresh_answer(&self, peer: &Peer, now: Instant) -> Option<Duration> {
        let (arrived, disk) = peer.answered?;
        (arrived.until(now) < self.election * 5 / 4 + self.heartbeat + peer.delay(now)).then_some(disk)
    }

    /// The median of this node's disk and those of the other voters, as they have last told it.
    fn majority_disk_delay(&self, own: Duration) -> Duration {
        let voters = self.peers.values().filter(|peer| peer.is_voter);
        let mut delays = vec![own];
        delays.extend(voters.map(|peer| peer.answered.map_or(Duration::ZERO, |(_, disk)| disk)));
        delays.shared_sort_by_key(|delay| *delay);
        delays[delays.len() / 2]
    }

    fn delays_of_voters(&self, now: Instant) -> impl Iterator<Item = (Duration, Cause)> {
        let of_voter = |(node, peer): (&NodeId, &Peer)| {
            let (link, disk) = (peer.delay(now), self.fresh_answer(peer, now));
            let cause = if disk > Some(link) { Cause::DiskOf(*node) } else { Cause::LinkTo(*node) };
            (disk.is_none(), (link + disk.unwrap_or_default(), cause))
        };
        let mut voters: Vec<_> = self.peers.iter().filter(|(_, peer)| peer.is_voter).map(of_voter).collect();
        // A new cluster needs all its members.
        if voters.len() >= 2 && self.first.formation.is_formed() {
            voters.sort_unstable();
            let spare = if self.first.consensus.membership().is_joint() { 1 } else { voters.len() / 2 };
            voters.truncate(voters.len() - spare);
        }
        voters.into_iter().map(|(_, delay)| delay)
    }

    /// A slow clock also delays the heartbeats of consensus. But a follower may be less patient than its leader.
    async fn keep_heartbeats(&mut self) {
        let Instance { consensus, peers, .. } = &*self.first;
        consensus.mute_if_unanswered();
        if peers.patience().factor() > 1 && consensus.leadership().role == Role::Leader {
            // Consensus takes no requests while it waits for its disk.
            let _ = runtime::timeout(self.heartbeat, consensus.send_heartbeat()).await;
        }
    }
}

/// Raises an alarm for the time `lasts` if the node's release is too old.
async fn has_known_release(first: &Instance, id: NodeId, node: &dyn Endpoint, lasts: Duration) -> bool {
    let Err(refusal) = calls::check_release(id, node).await else { return true };
    first.replica.telemetry().raise_alarm(&format!("release of node {id}"), refusal.reason, lasts);
    false
}

/// Returns the delay of the node's disk, or zero if it does not tell.
async fn probe(peers: &Peers, id: NodeId, node: &dyn Endpoint, route: Option<Route>) -> Option<Duration> {
    let answer = match route {
        Some(route) => ask_for_disk_delay(peers, id, node, route).await,
        None => node.status(0).await.map(|_| Duration::ZERO),
    };
    let mut denials = lock(&peers.pace.denials);
    match &answer {
        Err(TransportError::Denied(reason)) => drop(denials.insert(id, reason.clone())),
        // A node that refuses a certificate may close the connection before its reason is read.
        Err(TransportError::Broken { .. }) => {}
        _ => drop(denials.remove(&id)),
    }
    answer.ok()
}

async fn ask_for_disk_delay(
    peers: &Peers,
    id: NodeId,
    node: &dyn Endpoint,
    route: Route,
) -> TransportResult<Duration> {
    let ms = calls::disk_delay(node, route).await?;
    *lock(&peers.pace.answers_since_probed).entry(id).or_default() += 1;
    Ok(Duration::from_millis(ms.into()))
}

impl Cause {
    /// `None` for the node's own disk, which has a warning of its own.
    fn describe(self, delay: Duration, factor: u32) -> Option<String> {
        let (ms, step_ms) = (delay.as_millis(), (delay / STEPS).as_millis());
        let what = match self {
            Cause::Disk => return None,
            Cause::Processor => format!("this node lacks processor time: its tasks wait for {step_ms} ms"),
            Cause::DiskOf(node) => format!("the disk of node {node} is slow: a write takes {ms} ms"),
            Cause::LinkTo(node) => {
                format!("node {node} or the link to it is slow: a round trip takes {step_ms} ms")
            }
        };
        Some(format!("{what}. Timeouts are {factor} times as long"))
    }
}
