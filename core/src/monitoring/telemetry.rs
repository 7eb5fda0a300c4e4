//! Collects the measurements and the events of one node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::metrics::Counter;

use super::journal::Severity;
use super::load::Load;
use super::metrics::{self, Labels};
use super::troubles::Trouble;
use crate::format::identity::NodeId;
use crate::ports::access::Rejection;
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::throttle::Throttle;
use crate::ports::transport::{Measurements, NodeEvent, ProposeRequest};

/// Number of events that a node keeps for dashboards.
const EVENTS_MAX: usize = 64;

/// A copy of the state is slow if it stops commands for this long.
const SLOW_COPY: Duration = Duration::from_millis(100);

/// A call in which the service copies its state. Commands and queries wait meanwhile.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StateCopy {
    /// `snapshot`.
    Snapshot,
    /// `clone`, on a new primary.
    Clone,
}

/// The measurements and events of one node. All parts of the node share them.
#[derive(Debug)]
pub(crate) struct Telemetry {
    pub(crate) node: NodeId,
    /// The label of the group, unless this is the node's first group. All groups of a node share their counters and histograms.
    group: Option<String>,
    pub(crate) labels: Labels,
    pub(crate) load: Arc<Load>,
    pub(crate) snapshot_bytes: AtomicU64,
    /// The size of a state on disk.
    pub(crate) store_bytes: AtomicU64,
    /// Whether the latest attempt to write a snapshot has failed.
    pub(crate) snapshot_fails: AtomicBool,
    /// The error of the last failed snapshot, if the state does not fit its encoding.
    pub(crate) unfit_state: Mutex<Option<String>>,
    pub(crate) free_disk_bytes: Mutex<Option<u64>>,
    rejections: BTreeMap<Rejection, (Counter, Throttle)>,
    slow_copy_warnings: Throttle,
    fetch_warnings: Throttle,
    events: Mutex<VecDeque<(Instant, NodeEvent)>>,
    /// All groups of a node share their alarms.
    alarms: Arc<Mutex<BTreeMap<AlarmKey, Alarm>>>,
    /// The troubles in the monitor's latest sample, as its journal has them. All groups of a node share them.
    findings: Arc<Mutex<Vec<Finding>>>,
    /// The labels of the further groups that had no leader at their last survey.
    pub(crate) leaderless_groups: Mutex<Vec<String>>,
    /// The load in the monitor's latest sample.
    pub(crate) measurements: Mutex<Measurements>,
}

/// A trouble that the monitor has found, and its sentence if operators are to see it yet.
type Finding = (Trouble, Option<String>);

/// The subject of an alarm, and the label of its group. In this order, the alarms of the audit come before those of subscribers.
type AlarmKey = (String, Option<String>);

/// A trouble that another task than the monitor has found.
#[derive(Debug)]
struct Alarm {
    trouble: Trouble,
    text: String,
    until: Instant,
}

/// A report lists at most this many alarms.
const ALARMS_SHOWN_MAX: usize = 8;

impl Telemetry {
    pub(crate) fn new(node: NodeId, labels: Labels) -> Self {
        let rejections = Rejection::LABELS.map(|(reason, label)| {
            (reason, (labels.and("reason", label).counter(metrics::REJECTIONS), Throttle::new()))
        });
        // An alert on a counter's increase works only if the counter was exported as 0 before.
        for metric in [
            metrics::ELECTIONS,
            metrics::SKIPPED_RECORDS,
            metrics::SNAPSHOT_FAILURES,
            metrics::PAUSES,
            metrics::SLOW_COPIES,
            metrics::SNAPSHOT_FETCHES,
            metrics::SNAPSHOT_FETCH_FAILURES,
        ] {
            labels.counter(metric).increment(0);
        }
        drop(labels.histogram(metrics::SNAPSHOT_SECONDS));
        labels.gauge(metrics::PARKED_REPLICAS).increment(0);
        Telemetry {
            node,
            group: None,
            load: Arc::new(Load::new(&labels)),
            labels,
            store_bytes: AtomicU64::new(0),
            snapshot_bytes: AtomicU64::new(0),
            snapshot_fails: AtomicBool::new(false),
            unfit_state: Mutex::default(),
            free_disk_bytes: Mutex::default(),
            rejections: rejections.into(),
            slow_copy_warnings: Throttle::new(),
            fetch_warnings: Throttle::new(),
            events: Mutex::default(),
            alarms: Arc::default(),
            findings: Arc::new(Mutex::new(vec![(Trouble::NoLeader, None)])),
            leaderless_groups: Mutex::default(),
            measurements: Mutex::default(),
        }
    }

    /// Creates the telemetry of one of this node's further groups.
    pub(crate) fn for_group(&self, label: String) -> Self {
        Telemetry {
            group: Some(label),
            alarms: self.alarms.clone(),
            findings: self.findings.clone(),
            load: self.load.clone(),
            ..Telemetry::new(self.node, self.labels.clone())
        }
    }

    pub(crate) fn snapshot_written(&self, index: u64, bytes: u64, took: Duration) {
        self.end_alarm("snapshot");
        self.snapshot_fails.store(false, Ordering::Relaxed);
        self.snapshot_bytes.store(bytes, Ordering::Relaxed);
        self.labels.histogram(metrics::SNAPSHOT_SECONDS).record(took);
        self.announce(
            Severity::Info,
            format!("took a snapshot at log index {index}: {bytes} bytes in {took:.1?}"),
        );
    }

    /// Counts a slow copy of the state, and warns of it.
    pub(crate) fn state_copied(&self, copy: StateCopy, took: Duration) {
        if took < SLOW_COPY {
            return;
        }
        self.labels.counter(metrics::SLOW_COPIES).increment(1);
        let call = match copy {
            StateCopy::Snapshot => "snapshot",
            StateCopy::Clone => "clone",
        };
        let text = format!(
            "the service's `{call}` stopped all commands and queries of this node for {took:.1?}: keep the state in persistent \
             collections or behind an `Arc`, so that a copy takes no time. See `lovebird::guide::large_states`"
        );
        self.warn(&self.slow_copy_warnings, text);
    }

    pub(crate) fn snapshot_fetched(&self, index: u64, bytes: u64, from: NodeId) {
        self.end_alarm("snapshot");
        self.snapshot_fails.store(false, Ordering::Relaxed);
        self.snapshot_bytes.store(bytes, Ordering::Relaxed);
        self.labels.counter(metrics::SNAPSHOT_FETCHES).increment(1);
        self.announce(
            Severity::Info,
            format!("fetched a snapshot at log index {index} from node {from}: {bytes} bytes"),
        );
    }

    /// The cause may name files or contain user data, so it goes only to the log, and not to dashboards.
    pub(crate) fn fetch_failed(&self, from: NodeId, cause: &str) {
        self.labels.counter(metrics::SNAPSHOT_FETCH_FAILURES).increment(1);
        let text = format!("could not fetch a snapshot from node {from}");
        if self.fetch_warnings.allows() {
            self.log(Severity::Warning, &format!("{text}: {cause}"));
            self.keep(Severity::Warning, text);
        } else {
            tracing::debug!(target: "lovebird", node = self.node, "{text}: {cause}");
        }
    }

    pub(crate) fn snapshot_restored(&self, index: u64, bytes: u64) {
        self.snapshot_bytes.store(bytes, Ordering::Relaxed);
        self.announce(Severity::Info, format!("restored the state from a snapshot at log index {index}"));
    }

    pub(crate) fn snapshot_failed(&self) {
        // The monitor looks only at the first group. The manager tries again within a minute.
        if !self.is_of_first_group() {
            let text = "no snapshot can be taken, so the log grows; this node's log says why".to_owned();
            self.raise(Trouble::NoSnapshot, "snapshot", text, Duration::from_secs(120));
        }
        self.snapshot_fails.store(true, Ordering::Relaxed);
        self.labels.counter(metrics::SNAPSHOT_FAILURES).increment(1);
    }

    /// Counts refusals. Warns of each reason at most once a minute.
    pub(crate) fn reject(&self, reason: Rejection, count: u64, text: &str) {
        let (counter, throttle) = &self.rejections[&reason];
        counter.increment(count);
        self.warn(throttle, format!("refused a caller: {text}"));
    }

    /// Announces a warning if the throttle allows it. Otherwise logs the text at the level `debug`.
    fn warn(&self, throttle: &Throttle, text: String) {
        if throttle.allows() {
            self.announce(Severity::Warning, text);
        } else {
            tracing::debug!(target: "lovebird", node = self.node, "{text}");
        }
    }

    /// Like [`Telemetry::raise`], for a trouble that has no kind of its own.
    pub(crate) fn raise_alarm(&self, subject: &str, text: String, lasts: Duration) {
        self.raise(Trouble::Other, subject, text, lasts);
    }

    /// Adds a trouble to the node's list for the time `lasts`. Announces it, unless the same text still shows for this subject.
    pub(crate) fn raise(&self, trouble: Trouble, subject: &str, text: String, lasts: Duration) {
        let (key, now) = ((subject.to_owned(), self.group.clone()), Instant::now());
        let before =
            lock(&self.alarms).insert(key, Alarm { trouble, text: text.clone(), until: now + lasts });
        if before.is_none_or(|before| before.text != text || before.until < now) {
            self.announce(Severity::Warning, text);
        }
    }

    /// Logs and counts a repair.
    pub(crate) fn repaired(&self, text: &str) {
        self.labels.counter(metrics::REPAIRS).increment(1);
        self.announce(Severity::Warning, format!("repaired: {text}"));
    }

    /// Makes an alarm last from now on. Returns `false` if there is none.
    pub(crate) fn prolong_alarm(&self, subject: &str, lasts: Duration) -> bool {
        let key = (subject.to_owned(), self.group.clone());
        lock(&self.alarms).get_mut(&key).map(|alarm| alarm.until = Instant::now() + lasts).is_some()
    }

    pub(crate) fn end_alarm(&self, subject: &str) {
        lock(&self.alarms).remove(&(subject.to_owned(), self.group.clone()));
    }

    /// Replaces the monitor's part of the node's troubles.
    pub(crate) fn set_findings(&self, findings: Vec<Finding>) {
        *lock(&self.findings) = findings;
    }

    /// The monitor's findings and the alarms, as far as they concern this group.
    pub(crate) fn troubles(&self) -> Vec<Trouble> {
        let mut troubles = Vec::from_iter(lock(&self.findings).iter().map(|(trouble, _)| *trouble));
        troubles.retain(|trouble| self.is_of_first_group() || trouble.affects_all_groups());
        troubles.extend(self.alarms_where(&|group| *group == self.group));
        troubles
    }

    /// The alarms of all groups of this node.
    pub(crate) fn alarms_of_node(&self) -> Vec<Trouble> {
        self.alarms_where(&|_| true)
    }

    fn alarms_where(&self, is_wanted: &dyn Fn(&Option<String>) -> bool) -> Vec<Trouble> {
        let (alarms, now) = (lock(&self.alarms), Instant::now());
        let wanted = alarms.iter().filter(|((_, group), alarm)| alarm.until >= now && is_wanted(group));
        wanted.map(|(_, alarm)| alarm.trouble).collect()
    }

    /// One sentence for each trouble of the node, for operators.
    pub(crate) fn describe_troubles(&self) -> Vec<String> {
        let mut texts = Vec::from_iter(lock(&self.findings).iter().filter_map(|(_, text)| text.clone()));
        texts.extend(self.describe_alarms());
        texts
    }

    fn describe_alarms(&self) -> Vec<String> {
        let (mut alarms, now) = (lock(&self.alarms), Instant::now());
        alarms.retain(|_, alarm| alarm.until >= now);
        let show = |((_, group), Alarm { text, .. }): (&AlarmKey, &Alarm)| {
            group.as_ref().map_or_else(|| text.clone(), |group| format!("{group}: {text}"))
        };
        let mut texts: Vec<String> = alarms.iter().take(ALARMS_SHOWN_MAX).map(show).collect();
        if alarms.len() > texts.len() {
            texts.push(format!("{} more troubles are in this node's log", alarms.len() - texts.len()));
        }
        texts
    }

    /// Logs an event, and keeps it for dashboards.
    pub(crate) fn announce(&self, severity: Severity, text: String) {
        self.log(severity, &text);
        self.keep(severity, text);
    }

    /// The option of the tool that selects this group, with a leading space. The first group needs none.
    pub(crate) fn group_option(&self) -> String {
        self.group.as_ref().map_or_else(String::new, |label| format!(" --group {label}"))
    }

    pub(crate) fn is_of_first_group(&self) -> bool {
        self.group.is_none()
    }

    pub(crate) fn log(&self, severity: Severity, text: &str) {
        let group = self.group.as_deref();
        match severity {
            Severity::Info => tracing::info!(target: "lovebird", node = self.node, group, "{text}"),
            Severity::Warning => tracing::warn!(target: "lovebird", node = self.node, group, "{text}"),
        }
    }

    /// Keeps an event for dashboards.
    pub(crate) fn keep(&self, severity: Severity, text: String) {
        let mut events = lock(&self.events);
        let id = events.back().map_or_else(runtime::unix_time, |(_, last)| last.id.wrapping_add(1));
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        let is_warning = severity == Severity::Warning;
        events.push_back((Instant::now(), NodeEvent { id, age_ms: 0, is_warning, text }));
    }

    /// The latest events, oldest first.
    pub(crate) fn events(&self) -> Vec<NodeEvent> {
        let now = Instant::now();
        let with_age = |(at, event): &(Instant, NodeEvent)| NodeEvent {
            age_ms: at.until(now).as_millis() as u64,
            ..event.clone()
        };
        lock(&self.events).iter().map(with_age).collect()
    }
}

/// The commands of one request. They count as in flight until this value is dropped.
#[derive(Debug)]
pub(crate) struct InFlightCommands {
    telemetry: Arc<Telemetry>,
    count: u64,
    /// `None` for forwarded commands: their first node measures the time.
    arrived: Option<Instant>,
    _spans: Vec<tracing::Span>,
}

impl InFlightCommands {
    pub(crate) fn new(telemetry: Arc<Telemetry>, request: &ProposeRequest, arrived: Option<Instant>) -> Self {
        let count = request.count.into();
        telemetry.load.in_flight_commands.fetch_add(count, Ordering::SeqCst);
        let _spans = super::spans::replicate(telemetry.node, &request.batch);
        InFlightCommands { telemetry, count, arrived, _spans }
    }

    /// Records the time until the reply.
    pub(crate) fn answered(self) {
        if let Some(arrived) = self.arrived {
            self.telemetry.load.replies.record(arrived.until(Instant::now()));
        }
    }
}

impl Drop for InFlightCommands {
    fn drop(&mut self) {
        self.telemetry.load.in_flight_commands.fetch_sub(self.count, Ordering::Relaxed);
    }
}
