//! Decides when an archive gets a point, a new base, and its upkeep.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join;
use lovebird_core::format::identity::GroupId;
use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::backups::BackupHold;
use tokio::sync::Notify;

use super::layout::timeline_of;
use super::shelf::Shelf;
use super::track::NewState;
use super::upkeep::Upkeep;
use super::writer::Writer;
use crate::cluster::{Cut, Source, check_obstacle, records_left_out};
use crate::{Cluster, Error, Folder, Place, clock};

/// After a cut, commands run undisturbed for at least this many times its pause.
const RUN_PER_PAUSE: u32 = 10;

/// After a failure of the place, the wait doubles up to this time.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The nodes keep their logs through failures for this time, so that a hiccup costs no new base.
const HOLD_WHILE_FAILING: Duration = Duration::from_secs(30);

/// A new base that has failed is not begun again for this time.
const BASE_RETRY: Duration = Duration::from_secs(60);

/// The upkeep lists the whole timeline. It runs this many times within the time that points are kept, and at least at this interval.
const UPKEEPS_PER_KEEP: u32 = 10;
const UPKEEP_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// The pace of an archive.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The interval of the restore points.
    pub every: Duration,
    /// The interval of new snapshots. They come sooner if the entries outgrow the last ones.
    pub base_every: Duration,
    /// How far back a restore can go. `None` keeps all points.
    pub keep: Option<Duration>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { every: Duration::from_secs(2), base_every: Duration::from_secs(24 * 3600), keep: None }
    }
}

/// What [`follow`] has done.
#[derive(Clone, Debug)]
pub enum Event {
    /// A new restore point is durable.
    Point {
        /// Its number within its timeline.
        number: u64,
        /// Its time.
        time: SystemTime,
        /// The time for which its cut has delayed commands.
        pause: Duration,
        /// Size of its new objects, without snapshots.
        bytes: u64,
    },
    /// The last point has all commands up to a later time.
    Unchanged {
        /// That time.
        time: SystemTime,
        /// The time for which the cut has delayed commands.
        pause: Duration,
    },
    /// New snapshots are stored. The next point uses them.
    Base {
        /// Their number.
        groups: usize,
        /// Their size.
        bytes: u64,
    },
    /// Old points were deleted.
    Expired {
        /// Their number.
        points: usize,
    },
    /// A sentence for the operator.
    Warning(String),
    /// An attempt has failed. Another one follows.
    Failed(Error),
}

/// Keeps the archive in `place` up to date, and never returns. You can drop the future at any time. `scratch` is a folder for this call
/// alone, with room for four snapshots.
///
/// Before its first point, it lists the objects since the last base, and one name for each base. Unlike S3, a file system reads all
/// names of a folder for that. If the place keeps refusing writes, it lists the whole archive before each attempt, to make room.
pub async fn follow(
    cluster: &Cluster,
    place: Arc<dyn Place>,
    scratch: &Folder,
    settings: Settings,
    report: impl Fn(Event),
) -> Infallible {
    let follower = Follower {
        cluster,
        place,
        scratch,
        settings,
        report: &report,
        backup: runtime::random_u64(),
        copied: RefCell::default(),
        own_point: RefCell::default(),
        known_point: RefCell::default(),
        is_stuck: Cell::default(),
        failing_since: Cell::default(),
        has_begun_base: Cell::default(),
        last_cut: Cell::new(Instant::now()),
        next_cut: Cell::new(Instant::now()),
    };
    tokio::select! {
        biased;
        never = Box::pin(follower.run()) => never,
        never = cluster.renew(|| follower.hold()) => never,
    }
}

struct Follower<'a> {
    cluster: &'a Cluster,
    place: Arc<dyn Place>,
    scratch: &'a Folder,
    settings: Settings,
    report: &'a dyn Fn(Event),
    backup: u64,
    /// The nodes may purge their logs up to these raft indexes.
    copied: RefCell<BTreeMap<GroupId, u64>>,
    /// The timeline and the number of the last point that this call has written.
    own_point: RefCell<Option<(String, u64)>>,
    /// The same for the last point that it has found up to date, whoever has written it.
    known_point: RefCell<Option<(String, u64)>>,
    /// Whether the last writer could read the timeline, but has not brought it up to date.
    is_stuck: Cell<bool>,
    /// The first failure since the last point or base.
    failing_since: Cell<Option<Instant>>,
    /// Whether a base was begun since the last failure. However long it takes, it is useless without the log after it.
    has_begun_base: Cell<bool>,
    last_cut: Cell<Instant>,
    next_cut: Cell<Instant>,
}

impl Follower<'_> {
    /// An archive that keeps failing must not fill the disks of the nodes.
    fn hold(&self) -> Option<BackupHold> {
        let has_hope = self.has_begun_base.get()
            || self.failing_for() < HOLD_WHILE_FAILING
            || planted::is(Bug::HoldForEver);
        Some(BackupHold { backup: self.backup, copied: has_hope.then(|| self.copied.borrow().clone()) })
    }

    fn failing_for(&self) -> Duration {
        self.failing_since.get().map_or(Duration::ZERO, |since| since.until(Instant::now()))
    }

    fn fail(&self, error: Error) {
        self.has_begun_base.set(false);
        self.failing_since.set(self.failing_since.get().or(Some(Instant::now())));
        (self.report)(Event::Failed(error));
    }

    async fn run(&self) -> Infallible {
        loop {
            let Err(error) = self.write_timeline().await;
            let backoff = if matches!(error, Error::Files(_)) { self.failing_for() } else { Duration::ZERO };
            self.fail(error);
            runtime::sleep(backoff.max(self.settings.every).min(RETRY_MAX)).await;
        }
    }

    /// Runs until the place fails, or another cluster answers.
    async fn write_timeline(&self) -> Result<Infallible, Error> {
        let scratch = self.scratch.emptied("snapshots")?;
        let look = self.cluster.look(self.hold()).await?;
        check_obstacle(&look)?;
        let shelf = Shelf { place: self.place.clone(), name: timeline_of(&look) };
        let known = self.known_point.borrow().clone().filter(|(timeline, _)| *timeline == shelf.name);
        let mut writer = Writer::open(shelf, known.map(|(_, number)| number), scratch, self.report).await?;
        // In a place that was emptied, the numbers have begun again.
        self.own_point.borrow_mut().take_if(|(_, number)| *number > writer.number);

        let keep = self.settings.keep.unwrap_or(Duration::MAX);
        if self.is_stuck.replace(true) {
            // The place may be full.
            self.expire(&writer.upkeep(), &look, keep).await;
        }
        let base_every = self.settings.base_every.min(keep);
        let mut next_upkeep = Instant::now();
        let mut next_base = Instant::now();
        self.next_cut.set(Instant::now());
        loop {
            let Some(cut) = self.tick(&mut writer).await? else { continue };
            self.copied.replace(cut.groups.iter().map(|(id, group)| (*id, group.end.raft_index)).collect());
            if Instant::now() >= next_upkeep {
                self.upkeep(&mut writer, &cut, keep).await?;
                next_upkeep = Instant::now() + (keep / UPKEEPS_PER_KEEP).min(UPKEEP_INTERVAL_MAX);
            }
            if Instant::now() >= next_base
                && writer.is_base_due(cut.time, base_every)
                && !self.renew_base(&mut writer, &cut).await?
            {
                next_base = Instant::now() + BASE_RETRY.min(base_every);
            }
        }
    }

    /// Waits for the next turn, and tries to add a point. Returns its cut. The writer survives the failures of its own cluster.
    async fn tick(&self, writer: &mut Writer<'_>) -> Result<Option<Cut>, Error> {
        runtime::sleep(Instant::now().until(self.next_cut.get())).await;
        self.last_cut.set(Instant::now());
        self.next_cut.set(Instant::now() + self.settings.every);
        let outcome = match self.cluster.cut(self.hold()).await {
            Ok(cut) if timeline_of(&cut) != writer.shelf.name => {
                self.copied.take();
                let timeline = timeline_of(&cut);
                let reason =
                    format!("another cluster answers, so the archive continues in its folder {timeline}");
                return Err(Error::Unavailable(reason));
            }
            Ok(cut) => self.add_point(writer, cut).await,
            Err(error) => Err(error),
        };
        match outcome {
            Err(error) if !matches!(error, Error::Files(_)) => {
                self.fail(error);
                self.next_cut.set(Instant::now() + self.settings.every.min(RETRY_MAX));
                Ok(None)
            }
            outcome => outcome.inspect(|_| self.failing_since.set(None)),
        }
    }

    /// If groups need a first snapshot, copies these instead. Only a later cut can use them.
    async fn add_point(&self, writer: &mut Writer<'_>, cut: Cut) -> Result<Option<Cut>, Error> {
        let time = cut.time;
        let rested = Instant::now() + cut.pause * RUN_PER_PAUSE;
        let sources = Source::all(self.cluster, &cut);
        let lacking: Vec<Source<'_>> =
            sources.iter().copied().filter(|source| writer.lacks(source)).collect();
        if lacking.is_empty() {
            self.next_cut.set(self.next_cut.get().max(rested));
            let before = writer.number;
            writer.add_point(&cut, time, &sources).await?;
            if writer.number > before {
                self.own_point.replace(Some((writer.shelf.name.clone(), writer.number)));
            }
            self.known_point.replace(Some((writer.shelf.name.clone(), writer.number)));
            self.is_stuck.set(false);
            return Ok(Some(cut));
        }
        self.copied.take();
        self.has_begun_base.set(true);
        if self.failing_for() >= HOLD_WHILE_FAILING {
            // The nodes have been told to let the log go.
            self.cluster.look(self.hold()).await?;
        }
        self.next_cut.set(rested);
        let (states, outcome) = writer.uploader().states(lacking).await;
        self.adopt(writer, states);
        outcome.map(|()| None)
    }

    fn adopt(&self, writer: &mut Writer<'_>, states: Vec<(GroupId, NewState)>) {
        if !states.is_empty() {
            let bytes = states.iter().map(|(_, state)| state.snapshot.bytes).sum();
            (self.report)(Event::Base { groups: states.len(), bytes });
        }
        writer.new_states.extend(states);
    }

    /// Adds points until `work` is done. Never interrupts a point.
    async fn tick_during<T>(
        &self,
        writer: &mut Writer<'_>,
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let done = Notify::new();
        let working = async {
            let output = work.await;
            done.notify_one();
            Ok::<T, Error>(output)
        };
        let ticking = async {
            loop {
                tokio::select! {
                    biased;
                    () = done.notified() => return Ok(()),
                    () = runtime::sleep(Instant::now().until(self.next_cut.get())) => self.tick(writer).await?,
                };
            }
        };
        Ok(try_join(Box::pin(working), Box::pin(ticking)).await?.0)
    }

    /// Copies new snapshots while the points go on. Returns whether it has copied all.
    async fn renew_base(&self, writer: &mut Writer<'_>, cut: &Cut) -> Result<bool, Error> {
        // The nodes keep their older snapshots, too, until a point has found out which it needs.
        self.copied.take();
        let time = cut.time;
        writer.begin_base();
        let sources = Source::all(self.cluster, cut);
        let uploader = writer.uploader();
        let (states, outcome) = self.tick_during(writer, uploader.states(sources)).await?;
        self.adopt(writer, states);
        match &outcome {
            Ok(()) => writer.note_base(time),
            Err(error) => writer
                .warn(format!("a new base has failed, and the archive goes on with the old one: {error}")),
        }
        Ok(outcome.is_ok())
    }

    /// A failure does not hold up the points. The place may simply forbid deletions.
    async fn upkeep(&self, writer: &mut Writer<'_>, cut: &Cut, keep: Duration) -> Result<(), Error> {
        for name in records_left_out(cut) {
            writer.warn(format!(
                "the archive may lack the oldest records of {name}: no node has a snapshot before them"
            ));
        }
        let apart = Duration::from_nanos(cut.wall_time.unwrap_or(cut.time).abs_diff(runtime::unix_time()));
        if apart > clock::CLOCKS_APART_MAX + self.last_cut.get().until(Instant::now()) {
            writer.warn(format!("the times of the restore points differ from this machine's clock by {apart:.0?}: check all clocks"));
        }
        let lead = Duration::from_nanos(cut.time.saturating_sub(cut.wall_time.unwrap_or(cut.time)));
        if lead > clock::CLOCKS_APART_MAX {
            writer.warn(format!("log time is {lead:.0?} ahead of the wall clocks, which give the restore points their times: check all clocks"));
        }
        let lag = Duration::from_nanos(cut.time.saturating_sub(cut.log_time));
        if self.settings.keep.is_some() && lag > clock::CLOCKS_APART_MAX {
            writer.warn(format!("log time is {lag:.0?} behind the wall clocks, so old restore points stay that much longer: if the clocks are right, run `lovebird correct-time`"));
        }
        let upkeep = writer.upkeep();
        match self.tick_during(writer, upkeep.take_stock()).await? {
            Ok(stock) => writer.correct(stock),
            Err(error) => writer.warn(error.to_string()),
        }
        self.tick_during(writer, self.expire(&upkeep, cut, keep)).await
    }

    async fn expire(&self, upkeep: &Upkeep, cut: &Cut, keep: Duration) {
        // A wrong clock must not expire anything. Log time does not follow a large jump, even if all wall clocks make it.
        let now = runtime::unix_time().min(cut.log_time);
        let own_point = match &*self.own_point.borrow() {
            // Points go on during an upkeep, but the upkeep knows only the plans up to its own last point.
            Some((timeline, number)) if *timeline == upkeep.shelf.name => upkeep.number.min(*number),
            _ => 0,
        };
        match upkeep.expire(now.saturating_sub(clock::nanos(keep)), own_point).await {
            Ok(0) => {}
            Ok(points) => (self.report)(Event::Expired { points }),
            Err(error) => (self.report)(Event::Warning(format!("old restore points stay for now: {error}"))),
        }
    }
}
