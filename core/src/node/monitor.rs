//! Takes samples of a node, and passes them to the metrics, the log, the watches and the dashboard ([`crate::monitoring`]).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::collections::SmallMap;
use crate::format::drain::Stage;
use crate::format::identity::{NodeId, Standing};
use crate::instance::Instance;
use crate::members::replace_lost_disk::is_replacing;
use crate::monitoring::journal::{Journal, Severity};
use crate::monitoring::keys::KeyGauges;
use crate::monitoring::troubles::{Delay, Sample};
use crate::monitoring::{NodeState, Summary, Telemetry, metrics};
use crate::ports::access::Rejection;
use crate::ports::budget::Budget;
use crate::ports::runtime::watch::{self, WatchSender};
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::throttle::Throttle;
use crate::ports::transport::{Health, Measurements, Member, Role, Status, Timings};
use crate::service::panics::contain;

/// A node is not ready while a write of any group has waited this long for the disk.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(10);

/// Longest time between two samples.
const INTERVAL: Duration = Duration::from_millis(250);

/// The timings in a report cover this time.
const TIMINGS_WINDOW: Duration = Duration::from_secs(1);

/// A ready node has applied everything that the leader held this long ago. A slow world adds to it.
const LAG_MAX: Duration = Duration::from_secs(2);

/// If a sample is this late, the process was paused or overloaded.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The task that takes the samples. Dropping it tells all watches that the node has stopped.
pub(super) struct Monitor {
    /// The node's first group.
    instance: Arc<Instance>,
    /// The memory of the clients, and that of the operators.
    budgets: [Budget; 2],
    /// Whether the node's further groups have caught up since its start.
    groups_are_ready: Arc<AtomicBool>,
    telemetry: Arc<Telemetry>,
    states: watch::Sender<NodeState>,
    election: Duration,
    began: Instant,
    journal: Journal,
    /// Recent samples of the leader's last raft index, oldest first.
    targets: VecDeque<(Instant, u64)>,
    /// The recent timings of replies and of syncs, oldest first.
    timings: VecDeque<(Instant, Timings, Timings)>,
    /// For each peer of this leader: the time of its first sample, and the leader's last log index at that time.
    peers: BTreeMap<NodeId, (Instant, u64)>,
    /// The last term whose leader was announced.
    announced_term: Option<u64>,
    announced_members: String,
    pauses: Throttle,
}

impl Monitor {
    pub(super) fn new(
        instance: Arc<Instance>,
        budgets: [Budget; 2],
        groups_are_ready: Arc<AtomicBool>,
        states: watch::Sender<NodeState>,
        election: Duration,
    ) -> Self {
        Monitor {
            telemetry: instance.replica.telemetry().clone(),
            instance,
            budgets,
            groups_are_ready,
            states,
            election,
            began: Instant::now(),
            journal: Journal::default(),
            targets: VecDeque::new(),
            timings: VecDeque::new(),
            peers: BTreeMap::new(),
            announced_term: None,
            announced_members: String::new(),
            pauses: Throttle::new(),
        }
    }

    /// Runs until the node stops.
    pub(super) async fn run(mut self) {
        let mut leadership = self.instance.consensus.watch();
        while self.instance.stop.get().is_none() && !leadership.has_ended() {
            let now = Instant::now();
            // A sample calls the program's exporter and its subscriber. Their panics must not end the monitor.
            if let Err(panic) = contain(|| self.take_sample(now)) {
                crate::throttled!(error, %panic, "cannot update the metrics of this node");
            }
            // A timeout only means that the leader and the members have not changed.
            let _ = runtime::timeout(INTERVAL, leadership.changed()).await;
            let delay = (now + INTERVAL).until(Instant::now());
            if delay >= PAUSE_MIN {
                self.announce_pause(delay);
            }
        }
    }

    /// A peer or a leader is lost after this silence.
    fn silence_max(&self) -> Duration {
        self.instance.peers.patience().stretch(self.election * 2)
    }

    fn announce_pause(&mut self, pause: Duration) {
        self.telemetry.labels.counter(metrics::PAUSES).increment(1);
        let text = format!("this node did not run for {pause:.1?}: its process was paused or overloaded");
        if self.pauses.allows() {
            self.telemetry.log(Severity::Warning, &text);
        }
        self.telemetry.keep(Severity::Warning, text);
    }

    fn take_sample(&mut self, now: Instant) {
        let status = self.instance.status_now();
        let health = self.health(&status, now);
        let state = NodeState {
            role: status.role,
            term: status.term,
            leader: status.leader.filter(|_| health != Health::NoLeader),
            voters: status.voters(),
            learners: status.learners(),
            health,
        };
        self.publish(&state);
        self.announce_changes(&state, &status);
        self.instance.replica.report_stage();
        let measurements = self.measure(now);
        let wall_s = status.clock.map_or(0, |clock| clock.wall_ns / 1_000_000_000);
        let sample = Sample {
            health,
            delay: self.delay(now),
            is_member: status.members.iter().any(|member| member.id == status.id),
            absent_members: self.instance.formation.absent_members(),
            silences: self.sample_peers(&status, now),
            silence_max: self.silence_max(),
            longest_sync: Duration::from_micros(measurements.sync.longest_us),
            slowness: lock(&self.instance.peers.pace.warning).clone(),
            free_disk_bytes: measurements.free_disk_bytes,
            snapshot_fails: self.telemetry.snapshot_fails.load(Ordering::Relaxed),
            clock_ahead_ms: status.clock.and_then(|clock| clock.ahead_ms()).unwrap_or(0),
            certificate_seconds_left: self
                .instance
                .peers
                .certificate_expiry_s()
                .map(|end| end as i64 - wall_s as i64),
        };
        let lines = self.journal.update(self.began.until(now), &sample);
        lines.log.iter().for_each(|(severity, text)| self.telemetry.log(*severity, text));
        lines.dashboard.into_iter().for_each(|(severity, text)| self.telemetry.keep(severity, text));
        *lock(&self.telemetry.summary) = Summary { measurements, troubles: self.journal.troubles() };
        self.set_gauges(&status, &measurements, &sample, now);
    }

    fn health(&mut self, status: &Status, now: Instant) -> Health {
        let Instance { consensus, log, leader_contact, replica, identity, .. } = &*self.instance;
        if replica.is_suspended() {
            return Health::Stopped;
        }
        let target = match status.role {
            Role::Leader if consensus.has_majority(identity.id, self.silence_max()) => log.state().last,
            Role::Leader | Role::Candidate => None,
            Role::Follower | Role::Learner => {
                status.leader.and(leader_contact.target(status.term, self.silence_max()))
            }
        };
        let Some(target) = target.map(|entry| entry.raft_index) else {
            self.targets.clear();
            return Health::NoLeader;
        };
        // A new leader may have a shorter log. And after a pause, the old targets say nothing.
        let lag_max = LAG_MAX.max(self.silence_max() - self.election * 2);
        self.targets.retain(|(at, earlier)| at.until(now) <= lag_max && *earlier <= target);
        self.targets.push_back((now, target));
        let applied = replica.position().last.map(|entry| entry.raft_index);
        if applied >= Some(self.targets[0].1) && self.delay(now).is_none() {
            Health::Ready
        } else {
            Health::CatchingUp
        }
    }

    fn delay(&self, now: Instant) -> Option<Delay> {
        // An idle first group does not notice a disk that hangs.
        if self.telemetry.load.sync_wait(now) >= SYNC_WAIT_MAX {
            return Some(Delay::HangingDisk);
        }
        // A node that replaces its disk has no vote yet. A rolling restart must wait for it.
        if is_replacing(self.instance.identity.id, &self.instance.consensus.membership()) {
            return Some(Delay::Replacement);
        }
        (!self.groups_are_ready.load(Ordering::Relaxed)).then_some(Delay::Groups)
    }

    /// Announces a new leader and new members.
    fn announce_changes(&mut self, state: &NodeState, status: &Status) {
        if let Some(leader) = state.leader
            && self.announced_term.replace(state.term) != Some(state.term)
        {
            self.telemetry.labels.counter(metrics::ELECTIONS).increment(1);
            self.telemetry
                .announce(Severity::Info, format!("node {leader} was elected leader in term {}", state.term));
        }
        let describe = |Member { id, address, standing, .. }: &Member| {
            format!("{id} at {address}{}", if *standing == Standing::Learner { " (learner)" } else { "" })
        };
        let members = status.members.iter().map(describe).collect::<Vec<_>>().join(", ");
        if members != self.announced_members && !members.is_empty() && !status.is_joint() {
            self.telemetry.announce(Severity::Info, format!("the members are {members}"));
            self.announced_members = members;
        }
    }

    fn measure(&mut self, now: Instant) -> Measurements {
        let telemetry = &self.telemetry;
        if let refusals @ 1.. = self.budgets.iter().map(Budget::take_refusals).sum() {
            telemetry.reject(
                Rejection::Memory,
                refusals,
                "its requests or unread replies use too much memory",
            );
        }
        self.timings.retain(|(at, ..)| at.until(now) < TIMINGS_WINDOW);
        self.timings.push_back((now, telemetry.load.replies.take(), telemetry.load.syncs.take()));
        let unfinished =
            Timings { longest_us: telemetry.load.sync_wait(now).as_micros() as u64, ..Timings::default() };
        Measurements {
            reply: self.timings.iter().fold(Timings::default(), |all, (_, reply, _)| all.merge(*reply)),
            sync: self.timings.iter().fold(unfinished, |all, (_, _, sync)| all.merge(*sync)),
            queued_commands: self.instance.queued_commands()
                + telemetry.load.further_queued_commands.load(Ordering::Relaxed),
            in_flight_commands: telemetry.load.in_flight_commands.load(Ordering::Relaxed),
            log_bytes: self.instance.log.bytes(),
            free_disk_bytes: *lock(&telemetry.free_disk_bytes),
        }
    }

    /// Sets the metrics of this leader's peers. Returns the time since each peer's last answer.
    fn sample_peers(&mut self, status: &Status, now: Instant) -> SmallMap<NodeId, Duration> {
        let mut sampled = BTreeMap::new();
        for member in &status.members {
            let Some(progress) = member.following else { continue };
            let (since, last_then) = *self.peers.entry(member.id).or_insert((now, status.last));
            let expected = since.until(now);
            // Until a peer has answered this leader, its lag counts only the records since its first sample.
            let is_known =
                progress.held > 0 || (progress.silent_ms.is_some() && expected > self.silence_max());
            let held = if is_known { progress.held } else { last_then };
            let silence = progress.silent_ms.map_or(expected, Duration::from_millis);
            let peer = (silence, status.last.saturating_sub(held));
            // While a disk is replaced, its node is a member twice. The incarnation that answers counts.
            sampled.entry(member.id).and_modify(|other| *other = peer.min(*other)).or_insert(peer);
        }
        for peer in self.peers.keys() {
            self.set_peer_gauges(*peer, sampled.get(peer).copied().unwrap_or_default());
        }
        self.peers.retain(|peer, _| sampled.contains_key(peer));
        sampled.into_iter().map(|(peer, (silence, _))| (peer, silence)).collect()
    }

    fn set_peer_gauges(&self, peer: NodeId, (silence, lag): (Duration, u64)) {
        let labels = self.telemetry.labels.and("peer", peer);
        labels.gauge(metrics::PEER_SILENCE_SECONDS).set(silence);
        labels.gauge(metrics::PEER_LAG_RECORDS).set(lag as f64);
    }

    fn set_gauges(&self, status: &Status, measurements: &Measurements, sample: &Sample, now: Instant) {
        let labels = &self.telemetry.labels;
        let values = [
            (metrics::COMMIT_INDEX, Some(status.committed)),
            (metrics::APPLIED_INDEX, Some(status.applied)),
            (metrics::APPLY_QUEUE_RECORDS, Some(status.committed - status.applied)),
            (metrics::QUEUED_COMMANDS, Some(measurements.queued_commands)),
            (metrics::IN_FLIGHT_COMMANDS, Some(measurements.in_flight_commands)),
            (metrics::LOG_BYTES, Some(measurements.log_bytes)),
            (metrics::HISTORY_FIRST_INDEX, status.history.map(|history| history.first)),
            (metrics::HISTORY_BYTES, status.history.map(|history| history.bytes)),
            (metrics::DISK_FREE_BYTES, measurements.free_disk_bytes),
            (metrics::SNAPSHOT_BYTES, Some(self.telemetry.snapshot_bytes.load(Ordering::Relaxed))),
            (metrics::TIMEOUT_FACTOR, Some(self.instance.peers.patience().factor().into())),
            (metrics::SESSIONS, self.instance.replica.session_count()),
            (metrics::HELD_BYTES, Some(self.budgets[0].held() as u64)),
            (metrics::CERTIFICATE_EXPIRY, self.instance.peers.certificate_expiry_s()),
        ];
        for (metric, value) in values {
            if let Some(value) = value {
                labels.gauge(metric).set(value as f64);
            }
        }
        let mut keys = KeyGauges::default();
        self.instance.replica.sample_keys(&mut keys);
        keys.publish(labels);
        // Each store adds its own size.
        labels.gauge(metrics::STORE_BYTES).increment(0);
        labels.gauge(metrics::SYNC_WAIT_SECONDS).set(self.telemetry.load.sync_wait(now));
        labels.gauge(metrics::CLOCK_DIFFERENCE_SECONDS).set(sample.clock_ahead_ms as f64 / 1e3);
    }

    /// Passes the state to the metrics and the watches.
    fn publish(&self, state: &NodeState) {
        self.states.send_if_modified(|current| std::mem::replace(current, state.clone()) != *state);
        let labels = &self.telemetry.labels;
        for role in [Role::Leader, Role::Follower, Role::Candidate, Role::Learner] {
            labels.and("role", role).gauge(metrics::ROLE).set(u8::from(role == state.role));
        }
        let is_ready = state.health == Health::Ready && self.instance.replica.stage() != Stage::Retired;
        labels.gauge(metrics::READY).set(u8::from(is_ready));
        labels.gauge(metrics::LEADER).set(state.leader.unwrap_or(0) as f64);
        labels.gauge(metrics::TERM).set(state.term as f64);
        labels.gauge(metrics::VOTERS).set(state.voters.len() as f64);
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let last = self.states.borrow().clone();
        // If the exporter panics, the panic has been printed, and the watches have their last state.
        let _ = contain(|| {
            self.publish(&NodeState { role: Role::Follower, leader: None, health: Health::Stopped, ..last });
            self.peers.keys().for_each(|peer| self.set_peer_gauges(*peer, Default::default()));
        });
    }
}
