//! Delivers one lane into the groups of a job. Each group stores the lane's cursor, so a pump continues at the lowest one.
//!
//! A batch goes at once to the groups that have inputs in it. The others learn the cursor and the watermark in the next *round*.
//!
//! # An idle source
//!
//! The pump notes what the event time is by the lane that is least behind. It waits for `idle_after`, and lets a majority of its source
//! confirm the end of the log. If no item has come up to there, it reports the noted time as its watermark. So a pump that is cut off,
//! paused or failing reports nothing. Only a group with a timer that is due by that time gets the report, so a quiet job sleeps.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use lovebird_core::client::Client;
use lovebird_core::format::era::Fork;
use lovebird_core::format::position::Position;
use lovebird_core::ports::runtime::{self, Instant, try_join_all};
use lovebird_core::ports::transport::Read;

use super::host::{clients_of, ends_of, lanes_of};
use super::input::{Route, Routed};
use super::machine::{Answer, AnyJob, Command, Query, Stamped};
use super::nanos;
use super::pace::Pace;
use super::progress::{Clock, LaneId, Positions, Receipt, Span};
use super::version::Settings;
use crate::Feed;
use crate::delivery::outlets::{Failure, Input, Outlet, Pipe, Rest, Surroundings};
use crate::delivery::registry::Checkpoint;
use crate::delivery::scan::passed;

/// The time between two rounds, for each group of the job. So the cost of rounds does not grow with the groups.
const ROUND_INTERVAL: Duration = Duration::from_millis(25);

/// While a group waits for a table or at a cut, the pause between two questions doubles from the first time to the second.
const WAIT_MIN: Duration = Duration::from_millis(2);
const WAIT_MAX: Duration = Duration::from_millis(100);

/// A pump looks at its timers at least this often.
const QUIET_MAX: Duration = Duration::from_secs(60);

pub(super) struct JobOutlet {
    pub(super) settings: Settings,
    pub(super) source: String,
    pub(super) route: Route,
}

impl JobOutlet {
    /// The destination of a feed, if that feed is the input of a job.
    pub(super) fn of(feed: &Feed) -> Option<Arc<JobOutlet>> {
        let outlet: Arc<dyn Any + Send + Sync> = feed.outlet.clone();
        outlet.downcast().ok()
    }
}

struct JobPipe {
    outlet: Arc<JobOutlet>,
    lane: Surroundings,
    id: LaneId,
    targets: Vec<Target>,
    /// The end of the last batch, and the lane's clock there.
    end: Option<Position>,
    clock: Clock,
    /// `None` if the next batch must go to all groups.
    last_round: Option<Instant>,
    quiet: Quiet,
}

/// One group of the job.
struct Target {
    client: Client<AnyJob>,
    receipt: Receipt,
    /// The group has read its tables at least up to here.
    rows: Positions,
}

/// A time without items.
struct Quiet {
    since: Instant,
    /// The event time at its beginning.
    watermark: u64,
    /// The confirmed end of the source's log, once it has lasted long enough.
    end: Option<u64>,
}

impl Outlet for JobOutlet {
    fn has_cursor_in_cluster(&self) -> bool {
        true
    }

    fn stalls_at_bad_record(&self) -> bool {
        true
    }

    fn describe_loss(&self, reason: &str, reset: &str) -> String {
        format!(
            "the job's input is lost: {reason}; {reset} goes on with a gap; then reprocess the job with a new version"
        )
    }

    fn open(self: Arc<Self>, lane: Surroundings) -> Box<dyn Pipe> {
        let (id, now) = ((self.source.clone(), lane.source.group()), Instant::now());
        let quiet = Quiet { since: now, watermark: 0, end: None };
        Box::new(JobPipe {
            outlet: self,
            lane,
            id,
            targets: Vec::new(),
            end: None,
            clock: Clock::default(),
            last_round: None,
            quiet,
        })
    }
}

fn receipt_in(answer: Answer<()>) -> Result<Receipt, Failure> {
    match answer {
        Answer::Receipt(Some(receipt)) => Ok(receipt),
        _ => Err(Failure::Unreadable(
            "this version of the job has begun without this input, or its group was created anew: reprocess with a new version".to_owned(),
        )),
    }
}

async fn ask(
    client: &Client<AnyJob>,
    lane: &LaneId,
    needs: &Positions,
    read: Read,
) -> Result<Receipt, Failure> {
    let answered = client.query(Query::Receipt(lane.clone(), needs.clone()), read).await;
    receipt_in(
        answered.map_err(|error| Failure::Unreadable(format!("a group of the job has {error}")))?.answer,
    )
}

impl Target {
    /// The group's cursor. That of an earlier epoch does not count.
    fn position(&self, epoch: u64) -> Option<Position> {
        (self.receipt.lane.epoch == epoch).then_some(self.receipt.lane.position)
    }

    /// After a restore, a cursor must also move into the new log.
    fn lacks(&self, epoch: u64, end: Position) -> bool {
        self.position(epoch)
            .is_none_or(|at| passed(at) < passed(end) || (passed(at) == passed(end) && at != end))
    }

    /// Whether the group needs a report of this watermark. It names only its earliest timer, and a lane that has passed that timer may
    /// still hold back a later one. So all lanes report at once, and not each when the others have brought the group up to it.
    fn waits_for(&self, watermark: u64) -> bool {
        self.receipt.lane.watermark() < watermark
            && self.receipt.next_timer.is_some_and(|due| due <= watermark)
    }

    /// Sends the inputs that the group lacks, unless it would refuse them: even a refused delivery stays in its log.
    async fn offer(
        &mut self,
        mut span: Span,
        routed: &Routed,
        inputs: &[Stamped<Bytes>],
    ) -> Result<(), Failure> {
        span.after = self.position(span.epoch).map_or(0, passed);
        let inputs = &inputs[inputs.partition_point(|(index, ..)| *index <= span.after)..];
        span.needs.retain(|table, end| !inputs.is_empty() && self.rows.get(table) != Some(end));
        let (after, needs) = (span.after, span.needs.clone());
        if self.receipt.waits || !needs.is_empty() {
            self.receipt = ask(&self.client, &span.lane, &needs, Read::Linearizable).await?;
        }
        if !self.receipt.waits {
            if let Some(limit) = self.receipt.limit.filter(|limit| passed(*limit) < passed(span.end)) {
                (span.end, span.clock, span.idle_until) = (limit, routed.clock_at(passed(limit)), 0);
            }
            let (epoch, end, version) = (span.epoch, span.end, routed.version);
            let inputs = &inputs[..inputs.partition_point(|(index, ..)| *index <= passed(end))];
            let committed =
                self.client.propose(Command::Deliver { span, version, inputs: inputs.to_vec() }).await;
            let failed =
                |error| Failure::Refused(format!("a group of the job has not taken its inputs: {error}"));
            self.receipt = receipt_in(committed.map_err(failed)?.reply)?;
            if self.receipt.lane.epoch > epoch || self.receipt.lane.passed() < after {
                return Err(Failure::Moved);
            }
            // Before a cut, a group takes inputs with fewer rows than they need.
            if self.receipt.limit.is_none() && !self.receipt.waits && !self.lacks(epoch, end) {
                self.rows.extend(needs);
            }
        }
        Ok(())
    }
}

impl JobPipe {
    fn slowest(&self) -> Option<&Target> {
        let order = |target: &&Target| {
            (target.position(self.lane.epoch).map(passed), !target.receipt.lane.clock.watermark)
        };
        self.targets.iter().min_by_key(order)
    }

    fn next_round(&self) -> Duration {
        let interval = ROUND_INTERVAL * self.targets.len() as u32;
        self.last_round.map_or(Duration::ZERO, |last| interval.saturating_sub(last.until(Instant::now())))
    }

    async fn pause(&self, pause: Duration) -> Result<(), Failure> {
        runtime::sleep(pause).await;
        if *self.lane.stop.borrow() { Err(Failure::Moved) } else { Ok(()) }
    }

    /// Asks all groups for what does not depend on this lane. Wakes none.
    async fn look(&mut self) -> Result<(), Failure> {
        let (id, none) = (&self.id, &Positions::new());
        let looks = self.targets.iter_mut().map(|Target { client, receipt, .. }| async move {
            // A replica that is behind may not even know the lane.
            let seen = match ask(client, id, none, Read::Stale).await {
                Err(_) => ask(client, id, none, Read::Linearizable).await?,
                Ok(seen) => seen,
            };
            *receipt = Receipt { lane: receipt.lane, ..seen };
            Ok(())
        });
        try_join_all(looks).await.map(drop)
    }

    /// The ends of the job's tables. They include each change from before the records that the pump has read.
    async fn needs(&mut self) -> Result<Positions, Failure> {
        // A row that leaves a scan comes later through the log. So only ends from after the scan cover it.
        while self.targets.iter().any(|target| target.receipt.is_loading) {
            self.pause(WAIT_MAX).await?;
            self.look().await?;
        }
        let place = &*self.lane.place;
        let mut tables = Vec::new();
        for table in &self.outlet.settings.tables {
            tables.extend(lanes_of(place, table).await.map_err(Failure::Unreadable)?);
        }
        ends_of(place, tables, true).await.map_err(Failure::Unreadable)
    }

    fn begin_quiet(&mut self) {
        let behind = self.targets.iter().filter_map(|target| target.receipt.behind).min();
        let now = self.lane.place.node().and_then(|node| node.log_time_ns());
        let watermark = now.zip(behind).map_or(0, |(now, behind)| now.saturating_sub(behind));
        self.quiet = Quiet { since: Instant::now(), watermark, end: None };
    }

    fn quiet_left(&self) -> Duration {
        self.outlet.settings.idle_after.saturating_sub(self.quiet.since.until(Instant::now()))
    }

    /// The watermark to report for a source without items up to `end`, or 0.
    async fn idle_until(&mut self, end: Position) -> Result<u64, Failure> {
        if !self.quiet_left().is_zero() {
            return Ok(0);
        }
        if self.quiet.end.is_none() {
            self.look().await?;
            if !self.targets.iter().any(|target| target.waits_for(self.quiet.watermark)) {
                self.begin_quiet();
                return Ok(0);
            }
            let ends =
                ends_of(&self.lane.place, vec![self.id.clone()], true).await.map_err(Failure::Unreadable)?;
            self.quiet.end = ends.get(&self.id).map(|end| end.index());
        }
        if self.quiet.end.is_none_or(|confirmed| end.index() < confirmed) {
            return Ok(0);
        }
        let watermark = self.quiet.watermark;
        self.begin_quiet();
        Ok(watermark)
    }

    async fn route(&self, input: Input) -> Result<Routed, Failure> {
        let (outlet, source) = (self.outlet.clone(), self.lane.source.clone());
        let mut routed = Routed {
            inputs: vec![Vec::new(); self.targets.len()],
            version: 1,
            clocks: vec![(0, self.clock)],
        };
        if !has_items(&input) {
            return Ok(routed);
        }
        let routing = async move {
            (outlet.route)(&source, input, nanos(outlet.settings.lateness), &mut routed).map(|()| routed)
        };
        self.lane.isolation.run(routing.boxed()).await
    }

    /// Returns when each group has its inputs.
    async fn send(&mut self, mut span: Span, routed: &Routed) -> Result<(), Failure> {
        let (mut is_round, mut pause) = (self.next_round().is_zero(), WAIT_MIN);
        loop {
            let is_due = |target: &Target, inputs: &[_]| {
                target.lacks(span.epoch, span.end) && (is_round || !inputs.is_empty())
            };
            let targets = self.targets.iter_mut().zip(&routed.inputs);
            let due = targets
                .filter(|(target, inputs)| is_due(target, inputs) || target.waits_for(span.idle_until));
            let offers: Vec<_> =
                due.map(|(target, inputs)| target.offer(span.clone(), routed, inputs)).collect();
            if !try_join_all(offers).await?.is_empty() && is_round {
                self.last_round = Some(Instant::now());
            }
            if !self.targets.iter().zip(&routed.inputs).any(|(target, inputs)| is_due(target, inputs)) {
                return Ok(());
            }
            self.pause(pause).await?;
            // A group at a cut waits until all others are there, too.
            (is_round, pause, span.idle_until) =
                (is_round || self.next_round().is_zero(), WAIT_MAX.min(pause * 2), 0);
        }
    }

    /// The last record of this node's replica of the source.
    fn source_end(&self) -> Option<u64> {
        let group = self.lane.place.ids(&self.id.0)?.nth(self.id.1 as usize)?;
        Some(self.lane.place.node()?.backlog(group, u64::MAX)?.end.index())
    }

    /// Only a version that nobody waits for yields to the source's writers.
    fn pace(&self, end: Position) -> Option<Pace> {
        let is_awaited =
            self.targets.iter().any(|target| target.receipt.is_live || target.receipt.limit.is_some());
        if is_awaited { None } else { Pace::begin(passed(self.end?)..passed(end), self.source_end()?) }
    }

    fn is_table(&self) -> bool {
        self.targets.iter().any(|target| target.receipt.lane.is_table)
    }
}

fn has_items(input: &Input) -> bool {
    matches!(input, Input::Records(records) if !records.is_empty())
}

#[async_trait]
impl Pipe for JobPipe {
    async fn resume(&mut self, _: Option<Checkpoint>) -> Result<Option<Position>, Failure> {
        let clients =
            clients_of(&self.lane.place, &self.outlet.settings.id).await.map_err(Failure::Unreadable)?;
        let (id, none) = (&self.id, &Positions::new());
        let targets = clients.into_iter().map(|client| async move {
            let receipt = ask(&client, id, none, Read::Linearizable).await?;
            Ok::<_, Failure>(Target { client, receipt, rows: Positions::new() })
        });
        self.targets = try_join_all(targets).await?;
        let slowest =
            self.slowest().map(|target| (target.position(self.lane.epoch), target.receipt.lane.clock));
        (self.end, self.clock) = slowest.unwrap_or_default();
        self.last_round = None;
        self.begin_quiet();
        Ok(self.end)
    }

    async fn check_after_restore(&mut self, _: Fork) -> Result<(), Failure> {
        // The next batch moves all cursors into the restored log.
        self.end = None;
        Ok(())
    }

    async fn deliver(&mut self, input: Input, end: Position) -> Result<Option<Rest>, Failure> {
        let (has_items, pace) = (has_items(&input), self.pace(end));
        let (needs, idle_until) = match has_items {
            _ if self.is_table() => (Positions::new(), 0),
            true => (self.needs().await?, 0),
            false => (Positions::new(), self.idle_until(end).await?),
        };
        let routed = self.route(input).await?;
        let span = Span {
            lane: self.id.clone(),
            epoch: self.lane.epoch,
            after: 0,
            end,
            clock: routed.clock_at(u64::MAX),
            idle_until,
            needs,
        };
        self.send(span, &routed).await?;
        (self.end, self.clock) = (Some(end), routed.clock_at(u64::MAX));
        if has_items || self.is_table() {
            self.begin_quiet();
        }
        if let Some(pace) = pace {
            pace.yield_to_writers(|| self.source_end()).await;
        }
        Ok(None)
    }

    fn quiet_max(&self) -> Option<Duration> {
        let is_owed =
            self.end.is_none_or(|end| self.targets.iter().any(|target| target.lacks(self.lane.epoch, end)));
        Some(if is_owed { self.next_round() } else { self.quiet_left().clamp(ROUND_INTERVAL, QUIET_MAX) })
    }

    fn settled(&self, delivered: Position) -> Position {
        self.slowest().and_then(|target| target.position(self.lane.epoch)).unwrap_or(delivered)
    }
}
