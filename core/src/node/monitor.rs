//! Takes samples of a node, and passes them to the metrics, the log, the watches and the dashboard ([`crate::monitoring`]).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::collections::SmallMap;
use crate::format::identity::{NodeId, Standing};
use crate::instance::{Config, Instance};
use crate::members::replace_lost_disk::is_replacing;
use crate::monitoring::freshness::{Freshness, LogEnd};
use crate::monitoring::journal::{Journal, Severity};
use crate::monitoring::keys::KeyGauges;
use crate::monitoring::sample::Sample;
use crate::monitoring::troubles::{Trouble, Troubles};
use crate::monitoring::{NodeState, Telemetry, metrics};
use crate::peers::shortage::Shortage;
use crate::ports::access::Rejection;
use crate::ports::budget::Budget;
use crate::ports::runtime::watch::{self, WatchSender};
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::throttle::Throttle;
use crate::ports::transport::{Health, Measurements, Member, Role, Status, Timings};
use crate::service::panics::contain;

/// Longest time between two samples.
const INTERVAL: Duration = Duration::from_millis(250);

/// The timings in a report cover this time.
const TIMINGS_WINDOW: Duration = Duration::from_secs(1);

/// A ready node has applied everything that the leader held this long ago.
const LAG_MAX: Duration = Duration::from_secs(2);

/// The leader gets this long to tell its log time.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// A node that cannot measure its own disk warns if its program reports less free space than this. The log alone needs 128 MiB for its
/// next two files.
const REPORTED_FREE_BYTES_MIN: u64 = 256 << 20;

/// If a sample is this late, the process was paused or overloaded.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The leader's term, the time at which this node asked, and the leader's log time.
type ClockAnswer = (u64, Duration, u64);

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
    heartbeat: Duration,
    election: Duration,
    began: Instant,
    journal: Journal,
    freshness: Freshness,
    /// The log index of the last applied record, and the first sample that has shown it.
    progress: (u64, Option<Instant>),
    /// The open question for the leader's log time.
    clock_question: Option<BoxFuture<'static, Option<ClockAnswer>>>,
    /// The kinds of trouble that the metrics show. `None` before the first sample.
    shown_kinds: Option<Vec<&'static str>>,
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
        &Config { heartbeat, election, .. }: &Config,
    ) -> Self {
        Monitor {
            telemetry: instance.replica.telemetry().clone(),
            instance,
            budgets,
            groups_are_ready,
            states,
            heartbeat,
            election,
            began: Instant::now(),
            journal: Journal::default(),
            freshness: Freshness::default(),
            progress: (0, None),
            clock_question: None,
            shown_kinds: None,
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
            tokio::select! {
                biased;
                // A timeout only means that the leader and the members have not changed.
                _ = runtime::timeout(INTERVAL, leadership.changed()) => {}
                () = self.take_clock_answer() => {}
            }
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
        // Find the troubles first. The later steps call the program's exporter and subscriber, which may panic.
        let status = self.instance.status_now();
        let (measurements, peers) = (self.measure(now), self.sample_peers(&status, now));
        let sample = self.sample(&status, &measurements, &peers, now);
        let lines = self.journal.update(self.began.until(now), &sample);
        self.telemetry.set_findings(self.journal.findings());
        *lock(&self.telemetry.measurements) = measurements;

        // Tell the watches, the metrics, the log and the dashboards.
        let troubles = self.instance.troubles_of_node();
        let state = NodeState {
            role: status.role,
            term: status.term,
            leader: status.leader.filter(|_| matches!(troubles.health(), Health::Ready | Health::CatchingUp)),
            voters: status.voters(),
            learners: status.learners(),
            health: troubles.health(),
        };
        self.publish(&state, &troubles);
        self.announce_changes(&state, &status);
        lines.log.iter().for_each(|(severity, text)| self.telemetry.log(*severity, text));
        lines.dashboard.into_iter().for_each(|(severity, text)| self.telemetry.keep(severity, text));
        self.count_refusals();
        for peer in self.peers.keys() {
            self.set_peer_gauges(*peer, peers.get(peer).copied().unwrap_or_default());
        }
        self.peers.retain(|peer, _| peers.contains_key(peer));
        self.set_gauges(&status, &measurements, &sample, now);
    }

    fn sample(
        &mut self,
        status: &Status,
        measurements: &Measurements,
        progress: &SmallMap<NodeId, (Duration, u64)>,
        now: Instant,
    ) -> Sample {
        let is_fresh = self.is_fresh(status, now);
        let Instance { identity, consensus, formation, peers, replica, .. } = &*self.instance;
        let wall_s = status.clock.map_or(0, |clock| clock.wall_ns / 1_000_000_000);
        Sample {
            stage: replica.stage(),
            lacks_leader: is_fresh.is_none(),
            // A suspended replica serves nobody, however far it is.
            is_behind: is_fresh == Some(false) && !replica.is_suspended(),
            hears_late: self.freshness.seems_late(),
            // A node that replaces its disk has no vote yet. A rolling restart must wait for it.
            is_replacing_disk: is_replacing(identity.id, &consensus.membership()),
            waits_for_groups: !self.groups_are_ready.load(Ordering::Relaxed),
            leaderless_groups: lock(&self.telemetry.leaderless_groups).clone(),
            is_outsider: status.members.iter().all(|member| member.id != status.id),
            absent_members: formation.absent_members(),
            silences: progress.iter().map(|(peer, (silence, _))| (*peer, *silence)).collect(),
            silence_max: self.silence_max(),
            denials: lock(&peers.pace.denials).clone(),
            longest_sync: Duration::from_micros(measurements.sync.longest_us),
            write_wait: self.telemetry.load.write_wait(now),
            slowness: lock(&peers.pace.warning).clone(),
            room: self.room(measurements.free_disk_bytes),
            snapshot_fails: self.telemetry.snapshot_fails.load(Ordering::Relaxed),
            clock_ahead_ms: status.clock.and_then(|clock| clock.ahead_ms()).unwrap_or(0),
            certificate_seconds_left: peers.certificate_expiry_s().map(|end| end as i64 - wall_s as i64),
        }
    }

    fn room(&self, reported_bytes: Option<u64>) -> Option<(Trouble, String)> {
        let shortages = &self.instance.peers.shortages;
        if self.instance.room.latest().is_some() {
            let trouble =
                if shortages.own() == Shortage::None { Trouble::LowRoom } else { Trouble::FullDisk };
            return Some((trouble, shortages.trouble()?));
        }
        let mib = reported_bytes.filter(|free| *free < REPORTED_FREE_BYTES_MIN)? >> 20;
        Some((Trouble::LowRoom, format!("the disk is almost full: {mib} MiB are free")))
    }

    /// Whether the replica has applied all that the leader held a moment ago. `None` if there is no leader.
    fn is_fresh(&mut self, status: &Status, now: Instant) -> Option<bool> {
        let Some(end) = self.end_of_leaders_log(status, now) else {
            self.freshness.lose_leader();
            return None;
        };
        let applied = self.instance.replica.position().last.map(|entry| entry.raft_index);
        let since = self.began.until(now).saturating_sub(self.lag_max(status.role));
        let is_fresh = self.freshness.update(end, applied, since) | self.is_busy_leader(status, now);
        if self.freshness.seems_late() && self.clock_question.is_none() {
            self.clock_question = Some(self.ask_for_log_time());
        }
        Some(is_fresh)
    }

    /// Whether this node leads, and keeps applying its own entries. No replica is further, however many of them wait.
    fn is_busy_leader(&mut self, status: &Status, now: Instant) -> bool {
        let replica = &self.instance.replica;
        if self.progress.0 != replica.reached() {
            self.progress = (replica.reached(), Some(now));
        }
        status.role == Role::Leader
            && self.progress.1.is_some_and(|at| at.until(now) < LAG_MAX)
            && replica.position().last.is_some_and(|entry| entry.term == status.term)
    }

    fn end_of_leaders_log(&self, status: &Status, now: Instant) -> Option<LogEnd> {
        let Instance { consensus, log, leader_contact, identity, .. } = &*self.instance;
        let (last, arrived, log_time_ns) = match status.role {
            Role::Leader if consensus.has_majority(identity.id, self.silence_max()) => {
                (log.state().last?, now, 0)
            }
            Role::Leader | Role::Candidate => return None,
            Role::Follower | Role::Learner => {
                let message = status.leader.and(leader_contact.latest(status.term))?;
                (message.last, message.arrived, message.log_time_ns)
            }
        };
        (arrived.until(now) <= self.silence_max()).then(|| LogEnd {
            term: status.term,
            raft_index: last.raft_index,
            arrived: self.began.until(arrived),
            log_time_ns,
        })
    }

    /// How old the state of a ready node may be.
    fn lag_max(&self, role: Role) -> Duration {
        // No state is newer than the leader's. So in a slow world the leader stays ready, and the service keeps at least one node.
        if role == Role::Leader {
            return LAG_MAX.max(self.silence_max() - self.election * 2);
        }
        // A follower's own slow link or disk is no excuse. But if most disks are slow, so is each commit, and each heartbeat.
        let commit = *lock(&self.instance.peers.pace.majority_disk_delay);
        LAG_MAX.max(self.heartbeat * 3).max(commit * 3)
    }

    fn ask_for_log_time(&self) -> BoxFuture<'static, Option<ClockAnswer>> {
        let (instance, began) = (self.instance.clone(), self.began);
        Box::pin(async move {
            let (leader, asked) = (instance.consensus.leadership().leader?, began.until(Instant::now()));
            let status =
                instance.peers.status(leader, &instance.consensus.membership(), CLOCK_TIMEOUT).await?;
            Some((status.term, asked, status.clock?.log_time_ns?))
        })
    }

    /// Never returns. Dropping the future leaves the question open.
    async fn take_clock_answer(&mut self) {
        if let Some(question) = &mut self.clock_question {
            if let Some((term, asked, log_time_ns)) = question.await {
                self.freshness.compare_clocks(term, asked, log_time_ns);
            }
            self.clock_question = None;
        }
        std::future::pending().await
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

    fn count_refusals(&self) {
        if let refusals @ 1.. = self.budgets.iter().map(Budget::take_refusals).sum() {
            let text = "its requests or unread replies use too much memory";
            self.telemetry.reject(Rejection::Memory, refusals, text);
        }
    }

    fn measure(&mut self, now: Instant) -> Measurements {
        let telemetry = &self.telemetry;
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

    /// For each peer of this leader: the time since its last answer, and the number of records that it lacks.
    fn sample_peers(&mut self, status: &Status, now: Instant) -> SmallMap<NodeId, (Duration, u64)> {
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
        sampled.into_iter().collect()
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
            (metrics::RESHAPE_STAGE, Some(sample.stage as u64)),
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
        labels.gauge(metrics::SYNC_WAIT_SECONDS).set(self.telemetry.load.write_wait(now));
        labels.gauge(metrics::CLOCK_DIFFERENCE_SECONDS).set(sample.clock_ahead_ms as f64 / 1e3);
    }

    /// Passes the state to the metrics and the watches.
    fn publish(&mut self, state: &NodeState, troubles: &Troubles) {
        self.states.send_if_modified(|current| std::mem::replace(current, state.clone()) != *state);
        let labels = &self.telemetry.labels;
        for role in [Role::Leader, Role::Follower, Role::Candidate, Role::Learner] {
            labels.and("role", role).gauge(metrics::ROLE).set(u8::from(role == state.role));
        }
        labels.gauge(metrics::READY).set(u8::from(troubles.is_ready()));
        let kinds = troubles.kinds();
        if self.shown_kinds.as_ref() != Some(&kinds) {
            for kind in Trouble::KINDS.map(Trouble::kind) {
                labels.and("kind", kind).gauge(metrics::TROUBLE).set(u8::from(kinds.contains(&kind)));
            }
            self.shown_kinds = Some(kinds);
        }
        labels.gauge(metrics::LEADER).set(state.leader.unwrap_or(0) as f64);
        labels.gauge(metrics::TERM).set(state.term as f64);
        labels.gauge(metrics::VOTERS).set(state.voters.len() as f64);
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let last = self.states.borrow().clone();
        self.telemetry.set_findings(vec![(Trouble::Stopped, None)]);
        // If the exporter panics, the panic has been printed, and the watches have their last state.
        let _ = contain(|| {
            let state = NodeState { role: Role::Follower, leader: None, health: Health::Stopped, ..last };
            self.publish(&state, &Troubles::from_iter([Trouble::Stopped]));
            self.peers.keys().for_each(|peer| self.set_peer_gauges(*peer, Default::default()));
        });
    }
}
