//! Watches one replica, and writes what it does into the recording.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::panic::resume_unwind;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use lovebird::check::engine::panics::catch;
use lovebird::check::engine::{Disturbance, Finding, Kind, Types};
use lovebird_core::node::groups::Group;
use lovebird_core::service::context::Context;
use lovebird_core::service::detached::{Content, Outputs, Place, StateOutline};
use lovebird_core::service::observed::{Executed, Observer};
use lovebird_core::sometimes::unobserved;
use madsim::time::TimeHandle;

use super::recording::{Record, RecordedGroup, Recording};
use crate::check::Invariant;
use crate::lock;
use crate::service::nanos;
use crate::trace::EventKind;

/// A replica's state is kept after its first record, after each restore, and then at this distance.
const STATE_INTERVAL: u64 = 64;

/// A timer spins if so many wakes in a row leave the state as it was.
const FUTILE_WAKES_MAX: u64 = 16;

pub(super) struct Witness {
    recording: Arc<Recording>,
    position: usize,
    node: u64,
    run: u64,
    /// Whether the replica has the types of the previous release.
    is_previous: bool,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The last record that the replica has got.
    index: u64,
    /// Set from a restore until the next record.
    disturbance: Option<Disturbance>,
    next_state_index: u64,
}

impl Witness {
    pub(super) fn new(
        recording: Arc<Recording>,
        group: &Group,
        node: u64,
        run: u64,
        is_previous: bool,
    ) -> Witness {
        let position = recording.position(&group.name, group.number);
        Witness { recording, position, node, run, is_previous, progress: Mutex::default() }
    }

    fn group(&self) -> &RecordedGroup {
        &self.recording.groups[self.position]
    }

    fn show(&self, content: &Content) -> String {
        unobserved(|| self.group().family.types.show_content(content))
    }

    fn report(&self, invariant: Invariant, text: &str) {
        self.recording
            .checker
            .violation(invariant, format!("In {}, node {} {text}", self.group().label(), self.node));
    }

    fn ends_series_of_wakes(&self, index: u64) -> bool {
        let history = self.group().history();
        let is_wake =
            |back| history.record(index - back).is_some_and(|record| record.content == Content::Wake);
        index.is_multiple_of(FUTILE_WAKES_MAX) && (0..FUTILE_WAKES_MAX).all(is_wake)
    }

    /// A leader repeats a wake with the same log time for up to a second. So even a rounded time can make it spin.
    fn check_progress_of_wakes(&self, index: u64, state: &StateOutline) {
        let history = self.group().history();
        let before = history.record(index - FUTILE_WAKES_MAX);
        if before.is_some_and(|before| before.states.iter().any(|(_, known)| known == state)) {
            let finding = Finding::new(
                Kind::Spin,
                format!("A timer spins at record {index} of {}.", self.group().label()),
            )
            .with(format!(
                "{FUTILE_WAKES_MAX} wakes in a row have changed nothing, while commands had to wait"
            ))
            .advise("`wake` must remove or move each timer that is due at `Context::time`.");
            self.recording.report(&finding);
        }
    }

    /// Adds a record that no replica has got before.
    fn append(&self, place: Place, content: Content) {
        let Recording { checker, timer_work, time_ahead_ns, .. } = &*self.recording;
        let is_wake = content == Content::Wake;
        checker.count(|stats| {
            stats.wakes += u64::from(is_wake);
            stats.highest = stats.highest.max(place.index);
            *stats.versions.entry(place.versions.service).or_default() += 1;
        });
        let true_time_ns = nanos(TimeHandle::current().now_time());
        time_ahead_ns.fetch_max(place.time_ns.saturating_sub(true_time_ns), Ordering::Relaxed);
        timer_work.fetch_add(is_wake.into(), Ordering::Relaxed);
        let at_nanos = checker.now_nanos();
        let record =
            Record { place, content, at_nanos, outputs: Vec::new(), states: Vec::new(), disturbance: None };
        self.group().history().records.push(record);
    }
}

impl Observer for Witness {
    fn on_record(&self, context: &Context, content: Content) {
        let place = Place::of(context);
        let index = place.index;
        let Witness { node, run, .. } = *self;
        let digest =
            BuildHasherDefault::<DefaultHasher>::new().hash_one((self.position, place.term, place.time_ns));
        // Decoding may create a hash table, which changes the order of all later ones. So it must not depend on
        // whether the run keeps its events.
        let shown = self.show(&content);
        let detail = || format!("{}: {shown}", self.group().label());
        self.recording.checker.on_event(EventKind::Apply { node, run, index, digest }, detail);

        let before = std::mem::replace(&mut lock(&self.progress).index, index);
        let disturbance = lock(&self.progress).disturbance.take();
        let last_index = self.group().history().last_index();
        // After a failed record, a replica goes back. Only a snapshot lets it leave records out.
        let reached = if disturbance.is_some() { last_index } else { before };
        if index > reached + 1 {
            return self.report(
                Invariant::AppliedInOrder,
                &format!("applied record {index} after record {reached}."),
            );
        }
        if index > last_index {
            self.append(place, content.clone());
        }

        let mut history = self.group().history();
        let Some(first) = history.record_mut(index) else { return };
        first.disturbance = disturbance.or(first.disturbance);
        if first.place != place || (first.content != content && content != Content::Skipped) {
            let earlier = format!("{} at {:?}", self.show(&first.content), first.place);
            let text = format!(
                "applied another record {index} than an earlier replica.\n- {earlier}\n+ {shown} at {place:?}"
            );
            self.report(Invariant::LogsMatch, &text);
        }
    }

    fn on_output(&self, context: &Context, outputs: Outputs) {
        let mut history = self.group().history();
        let Some(record) = history.record_mut(context.index()) else { return };
        let is_first = record.outputs.is_empty();
        if is_first && (record.content == Content::Wake || self.group().family.is_job()) {
            self.recording.timer_work.fetch_add(outputs.outlines.len() as u64, Ordering::Relaxed);
        }
        if record
            .outputs
            .iter()
            .all(|(_, known)| known.reply != outputs.reply || known.events != outputs.events)
        {
            record.outputs.push((self.node, outputs));
        }
        drop(history);
        if is_first {
            unobserved(|| lock(&self.recording.growth).add(&self.recording, self.position, context.index()));
        }
    }

    fn wants_state(&self, index: u64) -> bool {
        let may_spin = self.ends_series_of_wakes(index);
        !self.is_previous && (may_spin || index >= lock(&self.progress).next_state_index)
    }

    fn on_state(&self, context: &Context, read: &dyn Fn() -> Option<StateOutline>) {
        let index = context.index();
        if !self.wants_state(index) {
            return;
        }
        let Some(state) = unobserved(read) else { return };
        if self.ends_series_of_wakes(index) {
            self.check_progress_of_wakes(index, &state);
        }
        // A state may grow with its log. So the distance grows, too.
        let interval = STATE_INTERVAL.max(index.next_power_of_two() / 16);
        lock(&self.progress).next_state_index = (index + 1).next_multiple_of(interval);
        if let Some(record) = self.group().history().record_mut(index)
            && record.states.iter().all(|(_, known)| *known != state)
        {
            record.states.push((self.node, state));
        }
    }

    fn on_version(&self, version: u32) {
        let mut history = self.group().history();
        history.version = history.version.max(version);
    }

    fn on_restore(&self) {
        self.recording.checker.count(|stats| stats.restores += 1);
        let mut progress = lock(&self.progress);
        let is_new = progress.index == 0 && progress.disturbance.is_none();
        progress.disturbance = Some(if is_new { Disturbance::Restart } else { Disturbance::CatchUp });
        progress.next_state_index = 0;
    }

    fn on_query(&self, context: &Context, query: &[u8]) {
        let mut history = self.group().history();
        // Feeds and jobs ask queries of their own.
        let Some(query) = history.queries.get(query).cloned() else { return };
        let read = history.reads.entry(context.index()).or_default().entry(query).or_default();
        read.has_met_previous |= self.is_previous;
        read.places.push(Place::of(context));
        read.places.dedup();
    }

    fn on_request(
        &self,
        context: &Context,
        request: &[u8],
        execute: &mut dyn FnMut() -> Executed,
    ) -> Executed {
        self.recording.checker.count(|stats| stats.executed += 1);
        let group = self.group();
        let command = catch(|| Ok(execute())).unwrap_or_else(|panic| {
            let shown = unobserved(|| Types::show(group.family.types.proposal, request));
            let finding = Finding::new(
                Kind::Panic,
                format!("The primary of {} cannot execute a request.", group.label()),
            );
            self.recording.report(&finding.with(&panic).with(format!("proposed: {shown}")));
            resume_unwind(Box::new(panic))
        })?;
        group.history().requests.insert((context.term(), context.index()), Bytes::copy_from_slice(request));
        Ok(command)
    }

    fn allows_timer(&self, due: u64) -> bool {
        self.group().history().timers.allow(due)
    }
}
