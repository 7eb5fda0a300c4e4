//! The loop for one feed and one source group: read the cursor, follow the log, deliver. After any failure, it begins again.
//!
//! `retries` decides how much it delivers next, and when. `failures` acts on that.

mod beginning;
mod failures;
mod origins;
mod renamed;
mod restored;
mod retries;
mod rows;
mod state;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use lovebird_core::client::subscription::reader::{Item, RawRecord, Reader};
use lovebird_core::format::identity::GroupId;
use lovebird_core::format::position::Position;
use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::runtime::{self, Instant, watch};

use crate::delivery::board::Board;
use crate::delivery::isolation::Isolation;
use crate::delivery::outlets::{Failure, Input, Pipe, Surroundings};
use crate::delivery::place::{AnyClient, Place};
use crate::delivery::registry::{Checkpoint, Claim, Command, Lane};
use crate::delivery::runner::POLL_INTERVAL;
use crate::delivery::scan::{Scan, passed};
use crate::{Feed, Kind, SourceId, Start};
use failures::{InFlight, Recovery};
use retries::{PAUSE_MAX, PAUSE_MIN, Retries};

/// A batch ends with the record that reaches this size.
const BATCH_BYTES: usize = 1 << 20;

/// The pump looks at no more records for one batch, even if they have no items.
const SCANNED_MAX: usize = 1 << 16;

/// Log time and this process's clock may differ by so much. A cluster takes longer to form.
const AGE_MARGIN: Duration = Duration::from_millis(50);

/// What a pump is started with.
pub(crate) struct Task {
    pub(crate) feed: Arc<Feed>,
    pub(crate) group: u32,
    /// The number of groups that the source has.
    pub(crate) group_count: u32,
    /// The id of the group and the incarnation of this node's replica. Without one, the pump reads from any node.
    pub(crate) replica: Option<(GroupId, u64)>,
    pub(crate) place: Arc<Place>,
    pub(crate) board: Arc<Board>,
    pub(crate) isolation: Arc<Isolation>,
    /// When this process began to run the feed.
    pub(crate) began: Instant,
    /// Turns true when the pump should end. It first finishes its delivery.
    pub(crate) stop: watch::Receiver<bool>,
}

struct Pump {
    task: Task,
    lane: Lane,
    pipe: Box<dyn Pipe>,
    retries: Retries,
    batch: Option<InFlight>,
    recovery: Recovery,
    /// The records after the checkpoint that are among the dead letters.
    set_aside: BTreeSet<u64>,
    /// Whether a view is lost, and begins again with the state.
    starts_again: bool,
    /// The state that is not delivered yet. The items of a newer one would have other ids.
    state: Option<(Input, Position)>,
    /// Whether a link has delivered the state with which it begins.
    has_begun: bool,
}

impl Task {
    pub(crate) async fn run(mut self) {
        if !self.outwait_predecessor().await {
            return;
        }
        let Some(lane) = self.claim().await else { return self.stopped().await };
        if !self.outwait_trial().await {
            return;
        }
        let (source, place, isolation) =
            (SourceId::new(&self.feed.name, self.group), self.place.clone(), self.isolation.clone());
        let pipe = self.feed.outlet.clone().open(Surroundings {
            source,
            group_count: self.group_count,
            epoch: lane.epoch,
            start: lane.start,
            place,
            isolation,
            stop: self.stop.clone(),
        });
        let mut pump = Pump {
            retries: Retries::new(self.feed.batch_records, self.feed.dead_letters.is_some()),
            recovery: Recovery::from_trouble(lane.trouble.as_ref()),
            task: self,
            lane,
            pipe,
            batch: None,
            set_aside: BTreeSet::new(),
            starts_again: false,
            state: None,
            has_begun: false,
        };
        let mut lost_at = None;
        while let Err(failure) = pump.attempt().await {
            // Another pump may have reported a later checkpoint, and the nodes hold the log only for that one.
            if matches!(failure, Failure::Lost(_)) && pump.recovery != Recovery::WithProgress {
                let Some(lane) = pump.task.claim().await else { return pump.task.stopped().await };
                if lane.epoch == pump.lane.epoch && lane.index() > pump.lane.index() {
                    lovebird_core::sometimes!("a pump continues at the checkpoint of another one");
                    pump.lane.checkpoint = lane.checkpoint;
                }
                // The checkpoint may also be ahead of this pump's reader. So only an attempt from the checkpoint proves a loss.
                if lost_at.replace(pump.lane.index()) != lost_at {
                    continue;
                }
            }
            let pause = pump.handle(failure).await;
            if pump.task.unless_stopped(runtime::sleep(pause)).await.is_none() {
                return;
            }
        }
    }

    /// Tells the registry of this pump. Returns `None` if the pump must not deliver.
    async fn claim(&mut self) -> Option<Lane> {
        let (feed, place, group) = (self.feed.clone(), self.place.clone(), self.group);
        if let Some(view) = &feed.view {
            return Some(
                view.borrow().get(&group).cloned().unwrap_or(Lane { start: feed.start, ..Lane::default() }),
            );
        }
        let (began, board) = (self.began, self.board.clone());
        let claim = async || {
            let (registry, definition) = (place.registry().await?, feed.definition.clone());
            let log = place.backlog(&definition.source, group, 0).await?;
            // A new cluster takes commands before its feeds run. A feed that is older than its log must not leave them out.
            let was_reset =
                board.registry().feeds.get(&feed.name).is_some_and(|entry| entry.lane(group).epoch > 0);
            let is_young = |age_ns| Duration::from_nanos(age_ns) + AGE_MARGIN < began.until(Instant::now());
            let now = if feed.rows.is_some() {
                Scan { log: log.end.log(), base: log.end.index(), after: 0 }.position()
            } else if log.age_ns.is_some_and(is_young) && !was_reset {
                Position::new(log.end.log(), 0, 0)
            } else {
                log.end
            };
            let (start, hold_bytes, node) = (feed.start, board.terms(&feed).hold_bytes, place.id());
            let claim = Claim { feed: feed.name.clone(), definition, start, hold_bytes, group, node, now };
            registry
                .propose(Command::Claim(claim))
                .await
                .map(|committed| committed.reply)
                .map_err(|error| error.to_string())
        };
        let mut pause = PAUSE_MIN;
        loop {
            match self.unless_stopped(claim()).await? {
                Ok(reply) => {
                    self.board.complain(&feed.name, reply.as_ref().err().cloned());
                    return reply.ok()?;
                }
                // No status lists the feed of another process before its first claim.
                Err(reason) if place.node().is_none() => {
                    lovebird_core::throttled!(warn, "the feed {} cannot start yet: {reason}", feed.name)
                }
                Err(reason) => tracing::debug!(feed = feed.name, group, "a feed cannot start yet: {reason}"),
            }
            self.unless_stopped(runtime::sleep(pause)).await?;
            pause = (pause * 2).min(PAUSE_MAX / 10);
        }
    }

    /// Keeps a feed away from other systems while the cluster is a trial. Returns `false` if the pump is stopped.
    async fn outwait_trial(&mut self) -> bool {
        if matches!(self.feed.definition.kind, Kind::Link(_) | Kind::View) {
            return true;
        }
        let place = self.place.clone();
        while place.may_be_trial().await {
            if place.node().is_none() {
                lovebird_core::throttled!(
                    warn,
                    "the feed {} waits until `lovebird declare-real` ends the trial of its cluster",
                    self.feed.name
                );
            }
            if self.unless_stopped(runtime::sleep(POLL_INTERVAL)).await.is_none() {
                return false;
            }
        }
        true
    }

    async fn stopped(&mut self) {
        let _ = self.stop.wait_for(|stop| *stop).await;
    }

    async fn unless_stopped<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stopped() => None,
            output = future => Some(output),
        }
    }

    async fn reader(&self) -> Result<Reader, Failure> {
        Ok(match self.place.node().zip(self.replica) {
            Some((node, (group, incarnation))) => node.reader(group, incarnation),
            None => {
                let groups = self.place.groups(&self.feed.definition.source).await;
                groups.and_then(|groups| groups.client(self.group)).map_err(Failure::Unreadable)?.reader()
            }
        })
    }
}

impl Pump {
    /// Delivers until the pump is stopped.
    async fn attempt(&mut self) -> Result<(), Failure> {
        loop {
            match self.follow_log().await {
                Err(Failure::Lost(_)) if self.task.feed.view.is_none() && self.deliver_carried().await? => {}
                ended => return ended,
            }
        }
    }

    async fn source(&mut self) -> Result<AnyClient, Failure> {
        let groups = self.task.place.groups(&self.task.feed.definition.source).await;
        groups.and_then(|groups| groups.client(self.task.group)).map_err(Failure::Unreadable)
    }

    async fn follow_log(&mut self) -> Result<(), Failure> {
        self.batch = None;
        if !self.begin_link().await? {
            return Ok(());
        }
        let resumed = self.pipe.resume(self.lane.checkpoint).await?.filter(|_| !self.starts_again);
        let mut after = match resumed.or(self.lane.now) {
            Some(cursor) => Some(self.cross_cut(cursor).await?),
            None => None,
        };
        // A new process does not know how long ago its scan has ended.
        if self.task.feed.view.is_some()
            && self.task.feed.rows.is_some()
            && (after.is_none() || self.lane.checkpoint.is_none())
        {
            self.lane.whole_at = u64::MAX;
        }
        if self.recovery.is_complete_at(after.map_or(0, passed)) && self.lane.trouble.take().is_some() {
            self.report();
        }
        if self.task.feed.view.is_some() {
            self.lane.checkpoint = after.map(|position| Checkpoint { position, mark: self.pipe.mark() });
            self.report();
        }
        if let Some(read) = self.task.feed.rows
            && after.map_or(self.lane.start == Start::State, |position| Scan::of(position).is_some())
        {
            let Some(end) = self.scan(read, after, resumed.is_none()).await? else { return Ok(()) };
            after = Some(end);
        } else if after.is_none() && self.lane.start == Start::State {
            let Some((state, end)) = self.state().await? else { return Ok(()) };
            self.pipe.deliver((self.task.feed.adapt)(state), end).await?;
            (after, self.starts_again) = (Some(end), false);
            self.advance(end);
        }
        self.state = None;
        self.note_end_of_scan().await?;
        let mut reader = self.task.feed.definition.follow(self.task.reader().await?, after);
        if after.is_none() && self.task.feed.begins_at_oldest {
            reader = reader.at_oldest();
        }
        let Some(connected) = self.task.unless_stopped(reader.connect()).await else { return Ok(()) };
        connected?;
        if after.is_some_and(|position| reader.is_from_before_restore(position)) {
            self.enter_restored_log(position_of(&reader)?).await?;
        } else if let Some(position) = after.filter(|position| Some(*position) != self.lane.position()) {
            // The sink has a batch that no pump has reported. No further record may come to do that.
            self.advance(position);
        }
        let mut origins = self.reader_of_origins(after).await?;
        loop {
            let next_check = self.pipe.check_if_due().await?;
            let next = match self.pipe.quiet_max().or(next_check) {
                Some(quiet_max) => runtime::timeout(quiet_max, self.next(&mut reader)).await.ok(),
                None => Some(self.next(&mut reader).await),
            };
            let records = match next.transpose()? {
                Some(Some(Item::Record(first))) => {
                    let records = self.gather(first, &mut reader);
                    let kept = match &mut origins {
                        Some(origins) => {
                            self.only_from_links(origins, records, position_of(&reader)?.index()).await?
                        }
                        None => Some(records),
                    };
                    let Some(kept) = kept else { return Ok(()) };
                    kept
                }
                Some(_) => return Ok(()),
                None if next_check.is_some() => continue,
                None => Vec::new(),
            };
            self.deliver(records, position_of(&reader)?).await?;
        }
    }

    /// Returns `None` if the pump is stopped.
    async fn next(&mut self, reader: &mut Reader) -> Result<Option<Item>, Failure> {
        Ok(self.task.unless_stopped(reader.next()).await.transpose()?)
    }

    /// Takes the records that have arrived, and returns those with items.
    fn gather(&self, first: RawRecord, reader: &mut Reader) -> Vec<RawRecord> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        let limit = self.retries.limit();
        // An error comes again at the next call.
        let more = || {
            reader.next_arrived().or_else(|| {
                if let Ok(Item::Record(record)) = reader.next().now_or_never()? { Some(record) } else { None }
            })
        };
        for record in std::iter::once(first).chain(std::iter::from_fn(more)).take(SCANNED_MAX) {
            // The records are slices of the messages, so those without items count, too.
            bytes += record.payload.len() + record.reply.len() + record.events.len();
            if self.task.feed.has_items(&record) && !self.leaves_out(&record) {
                records.push(record);
            }
            if records.len() >= limit || bytes >= BATCH_BYTES {
                break;
            }
        }
        if planted::is(Bug::GapAfterBatch) {
            reader.next_arrived();
        }
        records
    }

    async fn deliver(&mut self, records: Vec<RawRecord>, end: Position) -> Result<(), Failure> {
        let count = records.len();
        let sent = self.now();
        let mut input = (self.task.feed.adapt)(Input::Records(records));
        if planted::is(Bug::CursorBeforeEffect) {
            self.advance(end);
        }
        // No checkpoint of a view outlasts its process. So its sink also stores the cursors of records without items.
        while let Input::Records(records) = &input
            && (count > 0 || self.task.feed.view.is_some() || self.pipe.quiet_max().is_some())
        {
            self.batch = InFlight::of(records);
            let Some((reached, rest)) = self.pipe.deliver(input, end).await? else { break };
            let scan = self.lane.position().and_then(Scan::of);
            self.advance(scan.map_or(reached, |scan| Scan { after: reached.index(), ..scan }.position()));
            if *self.task.stop.borrow() {
                return Ok(());
            }
            input = Input::Records(rest);
        }
        self.batch = None;
        if count > 0 {
            self.retries.delivered(count, sent);
        }
        self.advance(end);
        match self.retries.delay(self.now()) {
            // A local reader with a backlog never has to wait.
            Duration::ZERO => runtime::yield_now().await,
            delay => drop(self.task.unless_stopped(runtime::sleep(delay)).await),
        }
        Ok(())
    }

    fn advance(&mut self, position: Position) {
        let checkpoint = Some(Checkpoint { position: self.pipe.settled(position), mark: self.pipe.mark() });
        // A report would wake the registry.
        let is_news = std::mem::replace(&mut self.lane.checkpoint, checkpoint) != checkpoint
            || self.lane.trouble.is_some();
        if self.recovery.is_complete_at(passed(position)) || self.recovery == Recovery::WithProgress {
            self.lane.trouble = None;
            self.recovery = Recovery::AtOnce;
            self.retries.recovered();
        }
        self.set_aside.retain(|index| *index > passed(position));
        if is_news {
            self.report();
        }
    }

    fn leaves_out(&self, record: &RawRecord) -> bool {
        self.lane.skips.contains_key(&record.index) || self.set_aside.contains(&record.index)
    }

    /// The time for the retries.
    fn now(&self) -> Duration {
        self.task.began.until(Instant::now())
    }

    fn report(&self) {
        let Task { feed, group, place, board, .. } = &self.task;
        match &feed.view {
            Some(view) => view.send_modify(|lanes| {
                drop(lanes.insert(*group, Lane { node: place.id(), ..self.lane.clone() }))
            }),
            None => board.report(&feed.name, *group, place.id(), &self.lane),
        }
    }
}

pub(crate) fn position_of(reader: &Reader) -> Result<Position, Failure> {
    reader
        .position()
        .ok_or_else(|| Failure::Unreadable("the source has not said which log it has".to_owned()))
}
