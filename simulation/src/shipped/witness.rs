//! Watches one replica, and writes what it does into the recording.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::panic::resume_unwind;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use lovebird::check::engine::panics::catch;
use lovebird::check::engine::{Disturbance, Finding, Kind, Types};
use lovebird::services::Model;
use lovebird_core::format::versions::FORK_VERSION;
use lovebird_core::node::groups::Group;
use lovebird_core::ports::runtime;
use lovebird_core::service::context::Context;
use lovebird_core::service::detached::{Content, Outputs, Place, StateOutline};
use lovebird_core::service::observed::{Executed, Observer};
use lovebird_core::service::wakes::Wake;
use lovebird_core::sometimes::unobserved;
use madsim::time::TimeHandle;

use super::lives::{Lives, first_random};
use super::recording::{Record, RecordedGroup, Recording};
use super::skips;
use crate::check::Invariant;
use crate::lock;
use crate::service::{faults, nanos};
use crate::trace::EventKind;

/// A replica's state is kept after its first record, after each restore, and then at this distance.
const STATE_INTERVAL: u64 = 64;

/// A timer spins if so many wakes in a row leave the state as it was.
const FUTILE_WAKES_MAX: u64 = 16;

pub(super) struct Witness {
    lives: Arc<Lives>,
    /// A node ends before any fork that changes the groups, so this holds in each recording that it meets.
    position: usize,
    node: u64,
    run: u64,
    /// Whether the replica has the types of the previous release.
    is_previous: bool,
    /// Whether a command may fail for lack of room.
    may_lack_room: bool,
    progress: Mutex<Progress>,
}

/// A witness, and the present recording.
struct Watch<'a> {
    witness: &'a Witness,
    recording: Arc<Recording>,
}

#[derive(Default)]
struct Progress {
    /// The last record that the replica has got.
    index: u64,
    /// Set from a restore until the next record.
    disturbance: Option<Disturbance>,
    next_state_index: u64,
    /// Whether a changed build has made the state wrong. The replica's results then do not count, so nobody may see them.
    is_changed: bool,
}

impl Witness {
    /// `replica` has the node and the number of its run.
    pub(super) fn new(
        lives: Arc<Lives>,
        group: &Group,
        replica: (u64, u64),
        is_previous: bool,
        may_lack_room: bool,
    ) -> Witness {
        let (node, run) = replica;
        let position = lives.present().position_of(group);
        Witness { lives, position, node, run, is_previous, may_lack_room, progress: Mutex::default() }
    }

    fn watch(&self) -> Watch<'_> {
        Watch { witness: self, recording: self.lives.present() }
    }
}

impl Watch<'_> {
    fn group(&self) -> &RecordedGroup {
        &self.recording.groups[self.witness.position]
    }

    fn show(&self, content: &Content) -> String {
        unobserved(|| self.group().family.types.show_content(content))
    }

    fn report(&self, invariant: Invariant, text: &str) {
        self.recording
            .checker
            .violation(invariant, format!("In {}, node {} {text}", self.group().label(), self.witness.node));
    }

    fn ends_series_of_wakes(&self, index: u64) -> bool {
        let history = self.group().history();
        // The later wakes of an entry may find no timer.
        let is_wake =
            |back| history.record(index - back).is_some_and(|record| record.place.wake == Some(Wake::First));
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
        let Lives { checker, timer_work, time_ahead_ns, doomed, may_keep_seed, .. } = &*self.witness.lives;
        let is_wake = content == Content::Wake;
        checker.count(|stats| {
            stats.wakes += u64::from(is_wake);
            stats.highest = stats.highest.max(place.index);
            *stats.versions.entry(place.versions.service).or_default() += 1;
        });
        let true_time_ns = nanos(TimeHandle::current().now_time());
        time_ahead_ns.fetch_max(place.time_ns.saturating_sub(true_time_ns), Ordering::Relaxed);
        timer_work.fetch_add(is_wake.into(), Ordering::Relaxed);
        let record = Record::new(place, content, checker.now_nanos());
        let mut history = self.group().history();
        if let Some(proposal) = history.proposal_of(&record).filter(|_| !place.is_from_link) {
            doomed.offer(self.group(), place, proposal);
        }
        let is_excused = *may_keep_seed && place.versions.library < FORK_VERSION;
        if !is_excused && history.abandoned.contains(&first_random(place)) {
            let text = format!(
                "gives record {} the random numbers of one that a restore has left out.",
                place.index
            );
            self.report(Invariant::EqualStates, &text);
        }
        if let Err(text) = self.witness.lives.requests.check(&history, &record) {
            self.report(Invariant::Once, &text);
        }
        history.append(record);
    }

    /// Compares a record with what the first replica has got at its log index.
    fn compare(&self, place: Place, content: &Content, shown: &str) {
        let history = self.group().history();
        let Some(first) = history.record(place.index) else { return };
        // A replica may try a command before it hears of its skip.
        let is_known =
            [Some(&first.content), first.skipped.as_ref(), Some(&Content::Skipped)].contains(&Some(content));
        if first.place != place || !is_known {
            let earlier = format!("{} at {:?}", self.show(&first.content), first.place);
            let text = format!(
                "applied another record {} than an earlier replica.\n- {earlier}\n+ {shown} at {place:?}",
                place.index
            );
            self.report(Invariant::LogsMatch, &text);
        }
    }
}

impl Observer for Witness {
    fn on_record(&self, context: &Context, content: Content) {
        let watch = self.watch();
        let place = Place::of(context);
        let index = place.index;
        let Witness { node, run, .. } = *self;
        let digest =
            BuildHasherDefault::<DefaultHasher>::new().hash_one((self.position, place.term, place.time_ns));
        // Decoding may create a hash table, which changes the order of all later ones. So it must not depend on
        // whether the run keeps its events.
        let shown = watch.show(&content);
        let detail = || format!("{}: {shown}", watch.group().label());
        self.lives.checker.on_event(EventKind::Apply { node, run, index, digest }, detail);

        // A primary has done the work already, when it executed the request.
        if matches!(content, Content::Command(_)) && watch.group().family.types.model == Model::StateMachine {
            runtime::work(*lock(&self.lives.command_time));
        }

        let before = std::mem::replace(&mut lock(&self.progress).index, index);
        let disturbance = lock(&self.progress).disturbance.take();
        watch.group().history().confirm(index - 1);
        let last_index = watch.group().history().last_index();
        // After a failed record, a replica goes back. Only a snapshot lets it leave records out.
        let reached = if disturbance.is_some() { last_index } else { before };
        if index > reached + 1 {
            return watch.report(
                Invariant::AppliedInOrder,
                &format!("applied record {index} after record {reached}."),
            );
        }
        if index > last_index {
            watch.append(place, content.clone());
        }

        if let Some(first) = watch.group().history().record_mut(index) {
            first.disturbance = disturbance.or(first.disturbance);
        }
        watch.compare(place, &content, &shown);
        if content == Content::Skipped {
            let Witness { lives, may_lack_room, .. } = self;
            unobserved(|| {
                skips::on_skip(lives, watch.group(), index, &format!("node {node}"), *may_lack_room)
            });
        } else if lock(&self.lives.changed_records).remove(&(node, run, self.position, index)) {
            lovebird_core::sometimes!("a new build changes what an old record does");
            lock(&self.progress).is_changed = true;
            faults::change_next_row();
        }
    }

    fn fails(&self, context: &Context) -> bool {
        let doomed = &self.lives.doomed;
        let (watch, place) = (self.watch(), Place::of(context));
        let is_new = |record: &Record| record.outputs.is_empty();
        if matches!(place.wake, Some(Wake::First | Wake::Further))
            && watch.group().history().record(place.index).is_some_and(is_new)
        {
            doomed.offer_timer(watch.group(), place);
        }
        let poison = doomed.poison_of(watch.group(), place);
        poison.is_some_and(|number| doomed.poisons.fails(self.node, self.run, number, context.index()))
    }

    fn on_output(&self, context: &Context, outputs: Outputs) {
        if lock(&self.progress).is_changed {
            return;
        }
        let watch = self.watch();
        let mut history = watch.group().history();
        let Some(record) = history.record_mut(context.index()) else { return };
        if record.content == Content::Skipped {
            // After a skip at a risk, a replica may apply the record before it undoes it.
            if record.risk.is_none() {
                let text = format!("applied record {}, which its group has skipped.", context.index());
                watch.report(Invariant::EqualStates, &text);
            }
            return;
        }
        let is_first = record.outputs.is_empty();
        if is_first && (record.content == Content::Wake || watch.group().family.is_job()) {
            self.lives.timer_work.fetch_add(outputs.outlines.len() as u64, Ordering::Relaxed);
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
            unobserved(|| {
                let Lives { causes, doomed, .. } = &*self.lives;
                if doomed.poison_of(watch.group(), Place::of(context)).is_none() {
                    causes.on_written(watch.group(), context.index());
                }
                let caused =
                    lock(&watch.recording.growth).add(&watch.recording, self.position, context.index());
                caused
                    .into_iter()
                    .for_each(|(target, value)| causes.on_value(&watch.recording.groups[target], value));
            });
        }
    }

    fn wants_state(&self, index: u64) -> bool {
        let may_spin = self.watch().ends_series_of_wakes(index);
        let progress = lock(&self.progress);
        !self.is_previous && !progress.is_changed && (may_spin || index >= progress.next_state_index)
    }

    fn on_state(&self, context: &Context, read: &dyn Fn() -> Option<StateOutline>) {
        let watch = self.watch();
        let index = context.index();
        if !self.wants_state(index) {
            return;
        }
        let Some(state) = unobserved(read) else { return };
        if watch.ends_series_of_wakes(index) {
            watch.check_progress_of_wakes(index, &state);
        }
        // A state may grow with its log. So the distance grows, too.
        let interval = STATE_INTERVAL.max(index.next_power_of_two() / 16);
        lock(&self.progress).next_state_index = (index + 1).next_multiple_of(interval);
        if let Some(record) = watch.group().history().record_mut(index)
            && record.states.iter().all(|(_, known)| *known != state)
        {
            record.states.push((self.node, state));
        }
    }

    fn on_version(&self, version: u32) {
        let watch = self.watch();
        let mut history = watch.group().history();
        history.version = history.version.max(version);
    }

    fn on_restore(&self) {
        self.lives.checker.count(|stats| stats.restores += 1);
        let mut progress = lock(&self.progress);
        let is_new = progress.index == 0 && progress.disturbance.is_none();
        progress.disturbance = Some(if is_new { Disturbance::Restart } else { Disturbance::CatchUp });
        progress.next_state_index = 0;
        progress.is_changed = false;
    }

    fn on_query(&self, context: &Context, query: &[u8]) {
        let watch = self.watch();
        let mut history = watch.group().history();
        history.confirm(context.index());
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
        let watch = self.watch();
        self.lives.checker.count(|stats| stats.executed += 1);
        runtime::work(*lock(&self.lives.command_time));
        let group = watch.group();
        let command = catch(|| Ok(execute())).unwrap_or_else(|panic| {
            let shown = unobserved(|| Types::show(group.family.types.proposal, request));
            let finding = Finding::new(
                Kind::Panic,
                format!("The primary of {} cannot execute a request.", group.label()),
            );
            watch.recording.report(&finding.with(&panic).with(format!("proposed: {shown}")));
            resume_unwind(Box::new(panic))
        })?;
        group.history().requests.insert((context.term(), context.index()), Bytes::copy_from_slice(request));
        Ok(command)
    }

    fn allows_timer(&self, due: u64) -> bool {
        let watch = self.watch();
        let mut history = watch.group().history();
        history.latest_timer_ns = history.latest_timer_ns.max(due);
        history.timers.allow(due)
    }
}
