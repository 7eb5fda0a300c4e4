//! The proposer's loop while this node leads.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;

use super::outcomes::answer_callers;
use super::room::Verdict;
use super::shedding::Workload;
use super::wakes::WakePace;
use super::{Proposer, TICK, leads};
use crate::format::versions::VersionEntry;
use crate::members::version_upgrade::{VersionChange, VersionRequest};
use crate::peers::pipeline::{self, Pipeline};
use crate::planted::{self, Bug};
use crate::ports::runtime::trace::{self, Point};
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::Confirm;
use crate::ports::transport::outcome::not_committed;
use crate::ports::transport::{Outcome, Refusal};
use crate::raft::{LeadershipWatch, ProposeFailure, STOPPED};
use crate::replica::AppliedEntry;
use crate::service::Model;
use crate::write::leader_state::{LeaderState, Plan};
use crate::write::planner::ExecutionTimer;
use crate::write::proposal::Batch;

/// The first commands wait for a version entry that is about to come, but at most for this time.
const FIRST_VERSION_TIMEOUT: Duration = Duration::from_secs(1);

/// Replaces that time in a new further group, which gets its version entry even if a member does not answer.
const INHERITED_VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// A plan, and the result of its entry. The result is `None` if the plan has no entry.
type Finished = (Plan, Option<Result<AppliedEntry, ProposeFailure>>);

/// The leader must drop its working state. If it still leads, it begins again with a new barrier.
pub(super) struct Ended;

/// The proposer from one barrier until it drops the working state.
pub(super) struct Leader<'a> {
    pub(super) proposer: &'a Proposer,
    term: u64,
    watch: &'a mut LeadershipWatch,
    /// `None` while the planner has the state, and if the planner has not given it back.
    working: Option<LeaderState>,
    in_flight: FuturesOrdered<BoxFuture<'static, Finished>>,
    /// For each batch in flight: when it was proposed, and the memory that it takes.
    departures: VecDeque<(Instant, usize)>,
    pipeline: Pipeline,
    workload: Workload<'a>,
    pub(super) pace: WakePace,
    /// The number of skipped records when the working state was made.
    skips: usize,
    /// A log time, and a moment at which it had surely come.
    pub(super) seen: (u64, Instant),
}

impl Proposer {
    /// Proposes queued commands as the leader of `term`, until the leadership ends.
    pub(super) async fn lead(&self, term: u64, watch: &mut LeadershipWatch) {
        let skips = self.replica.gate().skip_count();
        let Some(working) = self.begin(term, watch).await else {
            return self.replica.cancel_leader_start();
        };
        // A new log begins with a version entry, so that the newest rules apply to all its commands. So does a leader that is the only
        // member, as after a restore: under an old version, new records could get the random numbers of those that the fork has lost.
        let is_alone = self.consensus.membership().members.len() == 1;
        let inherits = working.is_new() && self.consensus.on_demand().is_some();
        let timeout = if inherits { INHERITED_VERSION_TIMEOUT } else { FIRST_VERSION_TIMEOUT };
        let first_version = (working.is_new() || is_alone).then(|| Instant::now() + timeout);
        let seen = (working.time(), self.replica.has_seen(working.time()));
        let (working, in_flight, pace) = (Some(working), FuturesOrdered::new(), WakePace::default());
        let (departures, pipeline) = (VecDeque::new(), Pipeline::new(&self.peers.shares().busy_groups));
        let mut leader = Leader {
            proposer: self,
            term,
            watch,
            working,
            in_flight,
            departures,
            pipeline,
            workload: Workload::of(self),
            pace,
            skips,
            seen,
        };
        let Err(Ended) = leader.run(first_version).await;
        leader.end();
    }

    /// Waits until log time reaches `wake`, the time of the next wake, or until this time may have changed.
    async fn wait_for_wake(&self, term: u64, wake: Option<u64>, pace: WakePace) {
        if planted::is(Bug::SleepThroughTimer) {
            return std::future::pending().await;
        }
        let Some(wake) = wake else { return self.replica.next_wake_changed().await };
        let left = pace.time_to_wait(Instant::now(), wake, self.consensus.clock().now(term));
        if !left.is_zero() {
            let _ = runtime::timeout(left, self.replica.next_wake_changed()).await;
        }
    }
}

impl Leader<'_> {
    /// Turns commands, timers and changes of versions into entries, and answers for those that are applied. Until the
    /// time `first_version`, only a version entry may enter the log.
    async fn run(&mut self, mut first_version: Option<Instant>) -> Result<Infallible, Ended> {
        let proposer = self.proposer;
        loop {
            // No entry is written while this node hands its leadership over, or while too many are in flight. But with
            // full disks, those in flight may never finish, and new commands must still be taken to get their refusal.
            let is_handing_over = proposer.pause.is_paused();
            let disks_are_full = || !proposer.has_reserve();
            // This call also tells the other groups whether this one is busy, so it happens in each turn.
            let weight = || self.departures.iter().map(|(_, weight)| weight).sum();
            let has_room = self.pipeline.has_room(self.in_flight.len(), weight) && self.workload.has_room();
            let takes_entries = !is_handing_over && (has_room || disks_are_full());

            // Commands also wait for the version entry of a new log, and while a migration is tried on the state.
            first_version = first_version.filter(|until| self.awaits_version() && *until > Instant::now());
            let takes_commands = takes_entries
                && first_version.is_none()
                && !proposer.upgrade.holds_commands()
                && !self.waits_for_quorum()?;

            // The service's timers wait like commands. They cannot be refused, so they also wait for room on the disks.
            // Without a timer, the loop only watches for a new one.
            let wake = if takes_commands { self.next_wake() } else { None };
            let takes_timers = takes_commands && (wake.is_none() || !disks_are_full());

            // Handle one event. Results come first, because they make room in the pipeline.
            tokio::select! {
                biased;
                Some(finished) = self.in_flight.next(), if !self.in_flight.is_empty() => self.finish_oldest(finished)?,
                alive = self.watch.changed() => {
                    if !alive || !leads(self.watch.now(), self.term) {
                        return Err(Ended);
                    }
                }
                request = proposer.upgrade.asked(self.term), if takes_entries => {
                    self.change_versions(request).await?;
                }
                () = proposer.queue.wait(), if takes_commands => self.propose_commands().await?,
                () = proposer.wait_for_wake(self.term, wake, self.pace), if takes_timers => {
                    if self.next_wake().is_some() && !self.waits_for_quorum()? {
                        self.wait_for_cut().await?;
                        let now = self.next_time().await?;
                        self.wake_until(now).await?;
                    }
                }
                () = proposer.pause.released(), if is_handing_over => {}
                // While anything above is held up, look again soon, and answer the commands that have waited too long.
                () = runtime::sleep(self.pipeline.pause(TICK)), if !takes_timers => {
                    proposer.queue.expire();
                    self.workload.shed();
                }
            }
        }
    }

    pub(super) fn working(&self) -> Result<&LeaderState, Ended> {
        self.working.as_ref().ok_or(Ended)
    }

    pub(super) fn working_mut(&mut self) -> Result<&mut LeaderState, Ended> {
        self.working.as_mut().ok_or(Ended)
    }

    /// Whether the log lacks a version entry, or has an older version of the library's rules than this node could put into force alone.
    fn awaits_version(&self) -> bool {
        let Some(entry) = self.working.as_ref().map(LeaderState::version_entry) else { return false };
        let is_outdated = entry.raised_to(self.proposer.replica.supported()).library > entry.versions.library;
        entry.is_missing() || (is_outdated && self.proposer.consensus.membership().members.len() == 1)
    }

    /// Whether a timer is due while no majority answers. Its wake would take effect only after the outage, but with the time
    /// of now. So it waits, and the service can tell the outage by the delay.
    fn waits_for_quorum(&self) -> Result<bool, Ended> {
        let Some(wake) = self.proposer.replica.next_wake() else { return Ok(false) };
        Ok(wake <= self.now()? && self.proposer.consensus.lacks_quorum())
    }

    /// The present log time. An entry takes its time from [`Leader::next_time`].
    pub(super) fn now(&self) -> Result<u64, Ended> {
        let now = self.proposer.consensus.clock().now(self.term);
        Ok(if planted::is(Bug::TurnTimeBack) { now } else { now.max(self.working()?.time()) })
    }

    /// Lets the log rest while a backup looks for its cut.
    async fn wait_for_cut(&mut self) -> Result<(), Ended> {
        let proposer = self.proposer;
        let Some(expiry) = proposer.backups.delayed_until() else { return Ok(()) };
        self.drain().await?;
        let released = Box::pin(proposer.backups.until_released(expiry));
        proposer.while_leading(self.term, self.watch, released).await.ok_or(Ended)
    }

    /// Proposes the queued commands as one entry. Timers that are due come first.
    async fn propose_commands(&mut self) -> Result<(), Ended> {
        // A shard waits if it has exceeded the write rate that an operator allows it.
        if let Some(pause) = self.proposer.door.as_ref().and_then(|limits| limits.pause()) {
            self.rest(pause).await?;
        }
        // Let the commands that are just arriving join the batch.
        self.proposer.queue.gather().await;
        // A backup may stop all logs for a moment, to find their ends at one instant.
        self.wait_for_cut().await?;
        self.workload.shed();
        let batch = Batch::take(&self.proposer.queue, Some(self.term), self.workload.entry_commands());
        let Some(batch) = batch else { return Ok(()) };
        // The entry needs room on this disk, and on those of a majority.
        match self.proposer.room_for(batch.kind, batch.batch.len()).await {
            Verdict::Propose => {}
            Verdict::Refuse(refusal) => return self.refuse(batch, refusal).await,
            Verdict::AwaitHandOver => {
                batch.finish(not_committed("the leader has no room on its disk, and is about to hand over"));
                return Ok(());
            }
        }
        // The commands must find a state in which no timer is overdue.
        let Ok(now) = self.catch_up().await else {
            batch.finish(not_committed("the node is no longer the leader"));
            return Err(Ended);
        };
        let Proposer { peers, consensus, .. } = self.proposer;
        self.working_mut()?.set_key_room(peers.key_memory.room(|| consensus.membership()));
        self.propose(move |working, executing| working.plan(batch, now, executing)).await
    }

    /// Writes the wakes for all timers that are due. Returns the log time for the next entry.
    async fn catch_up(&mut self) -> Result<u64, Ended> {
        let now = self.next_time().await?;
        if !planted::is(Bug::CommandsBeforeWakes) {
            self.wake_until(now).await?;
        }
        Ok(now)
    }

    /// Proposes nothing for this time, but still answers for the entries in flight.
    async fn rest(&mut self, pause: Duration) -> Result<(), Ended> {
        let until = Instant::now() + pause;
        self.drain().await?;
        runtime::sleep(Instant::now().until(until)).await;
        Ok(())
    }

    /// Refuses the new commands of a batch for good, without writing anything.
    async fn refuse(&mut self, batch: Batch, refusal: Refusal) -> Result<(), Ended> {
        // A later leader may have committed an earlier attempt. So a majority must confirm that there is none.
        let consensus = &self.proposer.consensus;
        let confirming = consensus.read_index(Confirm::Quorum);
        let confirmed = self.proposer.while_leading(self.term, self.watch, confirming).await;
        if !matches!(confirmed, Some(Ok(_))) || !leads(consensus.leadership(), self.term) {
            batch.finish(Outcome::NotCommitted(refusal));
            return confirmed.map(drop).ok_or(Ended);
        }
        let plan = self.working()?.refuse_all(batch, &refusal);
        self.finish((plan, None))
    }

    /// Writes a version entry, and answers the request when the entry is applied.
    async fn change_versions(&mut self, request: VersionRequest) -> Result<(), Ended> {
        let working = self.working.as_mut().ok_or(Ended)?;
        let before = working.version_entry();
        let changed = match request.change {
            VersionChange::Raise(supported) => {
                Ok(VersionEntry { versions: before.raised_to(supported), ..before })
            }
            VersionChange::Begin(first) => Ok(if before.is_missing() { first } else { before }),
            VersionChange::Hold(hold) => before.with_hold(hold),
            VersionChange::KeyBudgets(wish) => {
                let plan = working.raise_budgets(wish);
                self.submit(plan).await?;
                return self.drain().await.map(|()| request.answer(Ok(())));
            }
            VersionChange::EvictKeys(part) => {
                let now = self.next_time().await?;
                let plan = self.working_mut()?.evict_keys(part, now);
                self.submit(plan).await?;
                return self.drain().await.map(|()| request.answer(Ok(())));
            }
            VersionChange::Drain(order) => {
                let plan = working.order_drain(order);
                self.submit(plan).await?;
                return self.drain().await.map(|()| request.answer(Ok(())));
            }
        };
        if let Ok(mut after) = changed
            && after != before
        {
            if after.cluster_key == 0 {
                after.cluster_key = runtime::random_u64().max(1);
            }
            let plan = working.set_versions(after);
            self.submit(plan).await?;
        }
        // Even without a new entry, the answer may depend on an entry that is still in flight.
        self.drain().await?;
        request.answer(changed.map(drop));
        Ok(())
    }

    /// Makes a plan and proposes its entry. Does not wait for the entry's result.
    pub(super) async fn propose(
        &mut self,
        make: impl FnOnce(&mut LeaderState, &ExecutionTimer) -> Plan + Send + 'static,
    ) -> Result<(), Ended> {
        let _awake = self.proposer.consensus.keep_awake();
        let begun = (self.proposer.replica.model() == Model::PrimaryBackup).then(Instant::now);
        let planning = self.proposer.planner.plan(self.working.take().ok_or(Ended)?, make);
        // A primary's service may be slow. If the leadership ends, the proposer does not wait for the service.
        let planned = self.proposer.while_leading(self.term, self.watch, planning).await;
        let Some((working, plan)) = planned.flatten() else {
            self.proposer.planner.abandon_request();
            return Err(Ended);
        };
        if let Some(begun) = begun {
            self.workload.executing.note(plan.records().into(), begun.until(Instant::now()));
        }
        let needs_new_copy = self.working.insert(working).needs_new_copy();
        crate::sometimes!(
            plan.entry.is_none() && !self.in_flight.is_empty(),
            "a duplicate waits for entries in flight"
        );
        self.submit(plan).await?;
        if needs_new_copy { Err(Ended) } else { Ok(()) }
    }

    /// Hands the plan's entry to consensus. If consensus has stopped, the callers get the outcome "not committed".
    pub(super) async fn submit(&mut self, mut plan: Plan) -> Result<(), Ended> {
        let (mut proposed, mut bytes) = (None, plan.batch.batch.len());
        let records = plan.records();
        if let Some(entry) = plan.entry.take() {
            // A primary's entry may be far larger than its requests.
            bytes = bytes.max(entry.body.len());
            trace::mark(Point::Proposed, 0);
            let Ok(handle) = self.proposer.consensus.propose(self.term, entry).await else {
                plan.batch.finish(not_committed(STOPPED));
                return Err(Ended);
            };
            proposed = Some(handle);
            crate::sometimes!("a leader proposes an entry");
        }
        // A plan without an entry waits in line, too: its duplicates need the replies of the entries before it.
        let now = Instant::now();
        self.workload.add(records, self.working.as_ref().map_or(0, LeaderState::last_index), now);
        self.departures.push_back((now, pipeline::weight(bytes, plan.batch.count as usize)));
        self.in_flight.push_back(Box::pin(async move {
            match proposed {
                Some(proposed) => (plan, Some(proposed.outcome().await)),
                None => (plan, None),
            }
        }));
        Ok(())
    }

    /// Waits until this node's replica has applied all entries in flight. The replica then has the same state as the leader.
    pub(super) async fn drain(&mut self) -> Result<(), Ended> {
        while !self.in_flight.is_empty() {
            let next = self.proposer.while_leading(self.term, self.watch, self.in_flight.next()).await;
            self.finish_oldest(next.flatten().ok_or(Ended)?)?;
        }
        Ok(())
    }

    /// Takes the oldest plan out of the pipeline, and answers its callers.
    fn finish_oldest(&mut self, finished: Finished) -> Result<(), Ended> {
        // A plan without an entry has made no round trip.
        if let (Some((sent, _)), (plan, Some(Ok(applied)))) = (self.departures.pop_front(), &finished) {
            self.pipeline.measure(sent);
            if let Some(working) = &mut self.working {
                working.note_applied(self.proposer.replica.applied_index());
            }
            let gate = self.proposer.replica.gate();
            if applied.first_index.is_some_and(|first| gate.may_have_skipped_from(first))
                && let Some(working) = &mut self.working
            {
                working.note_skips(plan, &applied.replies, sent);
            }
        }
        self.finish(finished)
    }

    /// Answers the callers of a plan. Fails if the working state no longer fits the log.
    fn finish(&self, (plan, outcome): Finished) -> Result<(), Ended> {
        let is_valid = answer_callers(plan, outcome, &self.proposer.replica);
        // A primary's copy has the effect of a record that the replicas have skipped.
        let replica = &self.proposer.replica;
        if replica.model() == Model::PrimaryBackup && replica.gate().skip_count() != self.skips {
            return Err(Ended);
        }
        if is_valid || planted::is(Bug::CountByTerm) { Ok(()) } else { Err(Ended) }
    }

    /// Drops the working state. A background task waits for the entries in flight, and tells their callers the outcomes.
    fn end(self) {
        let Leader { proposer, working, mut in_flight, .. } = self;
        if !in_flight.is_empty() {
            crate::sometimes!("a leader drops its working state with commands in flight");
            let replica = proposer.replica.clone();
            runtime::spawn(async move {
                while let Some((plan, outcome)) = in_flight.next().await {
                    answer_callers(plan, outcome, &replica);
                }
            });
        }
        if let Some(working) = working {
            // Dropping a primary's copy of the state may take a long time, so a separate thread does it.
            runtime::spawn(async move { runtime::blocking(move || drop(working)).await });
        }
    }
}
