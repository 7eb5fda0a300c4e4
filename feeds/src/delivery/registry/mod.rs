//! The state machine of the group `lovebird.feeds`: which feeds exist, how far they have come, and what operators have ordered.
//!
//! A *lane* is one feed in one source group. Its *checkpoint* says that all records up to a position are delivered. For an at-least-once
//! feed, that is the cursor. The other kinds have their cursor in the destination, which hears nothing of records without items. Their
//! checkpoint lets them pass such records, as long as the destination still has the checkpoint's *mark*. So an idle destination neither
//! holds the log nor is woken.
//!
//! **These types are a data format.** Add variants only at the end, and fields only with a new [`StateMachine::VERSION`].

pub(crate) mod tails;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::SystemTime;

use lovebird_core::client::subscription::reader::{RawRecord, Reader};
use lovebird_core::format::codec;
use lovebird_core::format::entry::EntryKind;
use lovebird_core::format::identity::NodeId;
use lovebird_core::format::position::Position;
use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::{Snapshot, StateMachine};
use serde::{Deserialize, Serialize};

use crate::delivery::registry::tails::{NextCarried, Piece, Tails};
use crate::delivery::scan::Scan;

/// Maximum number of feeds of a cluster, including removed ones.
const FEEDS_MAX: usize = 1024;

/// The mark of a lane that a reshape has made, while its sink has no cursor for it. The sink has the earlier items
/// from the lane's parent.
pub(crate) const INHERITED_MARK: u64 = u64::MAX;

/// How a feed delivers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Kind {
    /// Into a sink that stores the cursor.
    ExactlyOnce,
    /// To a function.
    AtLeastOnce,
    /// Into the groups of this name.
    Link(String),
    /// Into a sink of one node.
    View,
}

/// Where a feed begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Start {
    /// With the first record.
    #[default]
    First,
    /// After the newest record.
    Now,
    /// With the present state.
    State,
}

/// What operators have ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Mode {
    /// The feed delivers.
    #[default]
    Running,
    /// The feed delivers nothing, and still holds the log.
    Paused,
    /// The feed delivers nothing, and holds nothing, even if a program still has it. A reset begins it again.
    Removed,
}

/// What gives a feed's cursors their meaning. So it cannot change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Definition {
    pub(crate) source: String,
    pub(crate) only_group: Option<u32>,
    pub(crate) reads_events: bool,
    pub(crate) kind: Kind,
}

impl Definition {
    /// The source, and the target of a link.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let target = if let Kind::Link(target) = &self.kind { Some(target) } else { None };
        [&self.source].into_iter().chain(target).map(String::as_str)
    }

    pub(crate) fn reads(&self, number: u32) -> bool {
        self.only_group.is_none_or(|only| only == number)
    }

    /// Lets a new reader follow what this feed reads.
    pub(crate) fn follow(&self, reader: Reader, after: Option<Position>) -> Reader {
        // An empty log has no identity yet.
        let reader = after.into_iter().filter(|position| position.index() > 0).fold(reader, Reader::after);
        if self.reads_events { reader.with_outputs() } else { reader }
    }

    pub(crate) fn has_items(&self, record: &RawRecord) -> bool {
        if self.reads_events { !record.events.is_empty() } else { record.kind != EntryKind::Wake }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Registry {
    /// The log time of the last command, made unique. Unlike a log index, it also grows across a restore.
    pub(crate) stamp: u64,
    pub(crate) feeds: BTreeMap<String, Entry>,
    /// Only a restored cluster has any. Answers leave them out.
    #[serde(skip)]
    pub(crate) tails: Tails,
}

/// The registry in a snapshot. Each tail and the name of each split feed follow it, after a tag.
pub(crate) struct Stored(pub(crate) Registry);

const TAIL_TAG: u8 = 1;
const SPLIT_TAG: u8 = 2;

/// The first two variants have the bytes of an `Option`, and so have those of [`Answer`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    State,
    StateNewerThan(u64),
    Carried(NextCarried),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Nothing,
    State(Registry),
    Carried(Piece),
}

impl Answer {
    pub(crate) fn state(self) -> Option<Registry> {
        if let Answer::State(registry) = self { Some(registry) } else { None }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) definition: Definition,
    pub(crate) hold_bytes: u64,
    pub(crate) can_read_state: bool,
    pub(crate) mode: Mode,
    /// The stamp of the last order. The pumps start again when it changes.
    pub(crate) revision: u64,
    pub(crate) last_order: u64,
    /// Stands for each lane that is missing in `lanes`.
    unbegun: Lane,
    pub(crate) lanes: BTreeMap<u32, Lane>,
    /// Whether the sink has items from before a reshape, under the numbers of the old groups. Answers leave it out.
    #[serde(skip)]
    pub(crate) is_split: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Lane {
    /// 0 at first, and then the stamp of the last reset.
    pub(crate) epoch: u64,
    pub(crate) start: Start,
    /// What [`Start::Now`] has turned out to be, or the beginning of a table's scan. A second scan would miss the deletes since the first.
    pub(crate) now: Option<Position>,
    pub(crate) checkpoint: Option<Checkpoint>,
    /// Where the last pump has started. `None` for a process that is no node.
    pub(crate) node: Option<NodeId>,
    pub(crate) trouble: Option<Trouble>,
    pub(crate) last_error: Option<String>,
    /// The log indexes that operators have skipped, and the stamps of their orders.
    pub(crate) skips: BTreeMap<u64, u64>,
    /// For the view of a table: the rows that have left its [scan](crate::delivery::scan) come with the records up to here.
    #[serde(skip)]
    pub(crate) whole_at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) position: Position,
    /// See [`Pipe::mark`](crate::delivery::outlets::Pipe::mark).
    pub(crate) mark: u64,
}

/// Why a lane does not advance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Trouble {
    pub(crate) text: String,
    /// The record that cannot be delivered, if it is a single one.
    pub(crate) record: Option<u64>,
    pub(crate) is_lost: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// A pump starts. This creates the feed if it is new.
    Claim(Claim),
    Reports(Vec<(String, u32, Report)>),
    /// `id` is random, and makes the order safe to repeat.
    Order {
        feed: String,
        id: u64,
        order: Order,
    },
    /// Gives the ends of the source's logs to the lanes that begin [now](Start::Now), unless a pump has done so. New in version 2.
    Ends {
        feed: String,
        ends: Vec<(u32, Position)>,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) feed: String,
    pub(crate) definition: Definition,
    pub(crate) start: Start,
    pub(crate) hold_bytes: u64,
    pub(crate) group: u32,
    pub(crate) node: Option<NodeId>,
    /// The end of the source's log. For a table, a scan with that base.
    pub(crate) now: Position,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) epoch: u64,
    pub(crate) node: Option<NodeId>,
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) trouble: Option<Trouble>,
    pub(crate) last_error: Option<String>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    Pause,
    Resume,
    Skip { group: u32, record: u64 },
    Reset { group: Option<u32>, start: Start },
    Remove,
}

impl Lane {
    /// The place after the last record that the feed no longer needs.
    pub(crate) fn position(&self) -> Option<Position> {
        self.checkpoint.map(|checkpoint| checkpoint.position).or(self.now)
    }

    pub(crate) fn index(&self) -> u64 {
        self.position().map_or(0, Position::index)
    }

    /// Like [`Lane::index`], but 0 while the view of a table may lack any row.
    pub(crate) fn passed(&self) -> u64 {
        if self.index() < self.whole_at { 0 } else { self.index() }
    }

    pub(crate) fn report(&self, node: Option<NodeId>) -> Report {
        let (trouble, last_error) = (self.trouble.clone(), self.last_error.clone());
        Report { epoch: self.epoch, node, checkpoint: self.checkpoint, trouble, last_error }
    }

    /// A late report of an earlier pump must not move the checkpoint back: the log may be purged by now.
    fn take(&mut self, report: Report) {
        if report.checkpoint.is_some_and(|checkpoint| checkpoint.position.index() >= self.index()) {
            self.checkpoint = report.checkpoint;
        }
        if report.node == self.node {
            (self.trouble, self.last_error) = (report.trouble, report.last_error);
        }
    }
}

impl Entry {
    pub(crate) fn lane(&self, group: u32) -> &Lane {
        self.lanes.get(&group).unwrap_or(&self.unbegun)
    }

    fn obey(&mut self, name: &str, order: Order, stamp: u64) -> Result<(), String> {
        match order {
            Order::Remove => (self.mode, self.lanes) = (Mode::Removed, BTreeMap::new()),
            Order::Reset { start: Start::State, .. } if !self.can_read_state => {
                return Err(format!(
                    "{name} cannot begin with a state: its source does not call `starting_with_state`"
                ));
            }
            Order::Reset { group: Some(_), start: Start::State } if self.is_split => {
                return Err(format!(
                    "the sink of {name} has items from before a reshape, under the numbers of the old groups: reset \
                     all its groups"
                ));
            }
            Order::Reset { group: None, start } => {
                self.is_split &= start == Start::Now;
                (self.unbegun, self.lanes) =
                    (Lane { epoch: stamp, start, ..Lane::default() }, BTreeMap::new());
                self.mode = if self.mode == Mode::Paused { Mode::Paused } else { Mode::Running };
            }
            _ if self.mode == Mode::Removed => {
                return Err(format!("{name} was removed: only a reset of all its groups begins it again"));
            }
            Order::Pause => self.mode = Mode::Paused,
            Order::Resume => self.mode = Mode::Running,
            Order::Reset { group: Some(group), start } => {
                *self.begun(name, group)? = Lane { epoch: stamp, start, ..Lane::default() };
            }
            Order::Skip { group, record } => {
                let lane = self.begun(name, group)?;
                match lane.trouble.as_ref().and_then(|trouble| trouble.record) {
                    _ if lane.skips.contains_key(&record) => {}
                    Some(failing) if failing == record => drop(lane.skips.insert(record, stamp)),
                    Some(failing) => {
                        return Err(format!(
                            "{name}/{group} has stopped at record {failing}, not at {record}"
                        ));
                    }
                    None => {
                        return Err(format!(
                            "{name}/{group} has not stopped at a record, so there is nothing to skip"
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    fn begin(&mut self, group: u32, now: Position) -> &mut Lane {
        let lane = self.lanes.entry(group).or_insert_with(|| self.unbegun.clone());
        lane.now = lane.now.or(match (lane.start, Scan::of(now)) {
            (Start::Now, None) | (Start::State, Some(_)) => Some(now),
            (Start::Now, Some(scan)) => Some(Position::new(scan.log, scan.base, 0)),
            _ => None,
        });
        lane
    }

    fn begun(&mut self, name: &str, group: u32) -> Result<&mut Lane, String> {
        self.lanes.get_mut(&group).ok_or_else(|| format!("{name} has not begun in a group {group}"))
    }
}

impl Registry {
    /// Returns the lane if the pump may deliver.
    fn claim(&mut self, claim: Claim, version: u32) -> Result<Option<Lane>, String> {
        let Claim { feed, definition, start, hold_bytes, group, node, now } = claim;
        let epoch = match self.feeds.get(&feed) {
            None if self.feeds.len() >= FEEDS_MAX => {
                return Err(format!("the cluster has had {FEEDS_MAX} feeds, which is the limit"));
            }
            None => Some(0),
            Some(entry) if entry.definition == definition => None,
            Some(entry) if entry.mode == Mode::Removed => Some(self.stamp),
            Some(_) => {
                let warning = if version >= 2 {
                    ". Either way, this one begins at once, and may repeat records"
                } else {
                    ""
                };
                return Err(format!(
                    "the cluster has a feed {feed} with another source or kind: choose a new name, or remove that feed{warning}"
                ));
            }
        };
        if let Some(epoch) = epoch {
            let (unbegun, lanes, mode) =
                (Lane { epoch, start, ..Lane::default() }, BTreeMap::new(), Mode::Running);
            let entry = Entry {
                definition,
                hold_bytes,
                can_read_state: false,
                mode,
                revision: epoch,
                last_order: 0,
                unbegun,
                lanes,
                is_split: false,
            };
            self.feeds.insert(feed.clone(), entry);
        }
        let Some(entry) = self.feeds.get_mut(&feed) else { return Ok(None) };
        // A paused feed is the one that most needs a new build's higher cap.
        if entry.mode == Mode::Running || version >= 2 {
            (entry.hold_bytes, entry.can_read_state) = (hold_bytes, start == Start::State);
        }
        if entry.mode != Mode::Running {
            return Ok(None);
        }
        let lane = entry.begin(group, now);
        lane.node = node;
        Ok(Some(lane.clone()))
    }

    fn order(&mut self, name: &str, id: u64, order: Order) -> Result<(), String> {
        let Some(entry) = self.feeds.get_mut(name) else {
            return Err(format!(
                "there is no feed {name:?} that takes orders; there are {:?}",
                self.feeds.keys()
            ));
        };
        if entry.last_order != id {
            entry.obey(name, order, self.stamp)?;
            (entry.last_order, entry.revision) = (id, self.stamp);
        }
        Ok(())
    }
}

impl StateMachine for Registry {
    type Command = Command;
    type Reply = Result<Option<Lane>, String>;
    type Query = Query;
    type Answer = Answer;
    type Snapshot = Stored;

    const VERSION: u32 = 2;

    fn version_needed(command: &Command) -> u32 {
        if matches!(command, Command::Ends { .. }) { 2 } else { 1 }
    }

    fn apply(&mut self, context: &Context, command: Command) -> Self::Reply {
        let time = context.time().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.stamp = (time.as_nanos() as u64).max(self.stamp + 1);
        match command {
            Command::Claim(claim) => return self.claim(claim, context.version()),
            Command::Order { feed, id, order } => self.order(&feed, id, order)?,
            Command::Ends { feed, ends } => self.feeds.get_mut(&feed).into_iter().for_each(|entry| {
                ends.iter().for_each(|(group, end)| _ = entry.begin(*group, *end));
            }),
            Command::Reports(reports) => {
                for (feed, group, report) in reports {
                    let lane = self.feeds.get_mut(&feed).and_then(|entry| entry.lanes.get_mut(&group));
                    if let Some(lane) = lane.filter(|lane| lane.epoch == report.epoch) {
                        lane.take(report);
                    }
                }
            }
        }
        self.tails.0.retain(|tail| {
            let entry = self.feeds.get(&tail.feed).filter(|entry| entry.mode != Mode::Removed);
            entry.is_some_and(|entry| tail.is_needed_by(entry.lane(tail.group)))
        });
        Ok(None)
    }

    fn query(&self, _: &Context, query: Query) -> Answer {
        match query {
            Query::StateNewerThan(stamp) if stamp >= self.stamp => Answer::Nothing,
            Query::State | Query::StateNewerThan(_) => Answer::State(self.clone()),
            Query::Carried(next) => self.tails.next(&next).map_or(Answer::Nothing, Answer::Carried),
        }
    }

    fn snapshot(&self, _: u32) -> Stored {
        Stored(self.clone())
    }

    fn restore(&mut self, _: u32, Stored(registry): Stored) {
        *self = registry;
    }
}

impl Snapshot for Stored {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        codec::write_to(&self.0, out)?;
        let mut split = self.0.feeds.iter().filter(|(_, entry)| entry.is_split);
        split.try_for_each(|(name, _)| codec::write_to(&(SPLIT_TAG, name), out))?;
        self.0.tails.0.iter().try_for_each(|tail| codec::write_to(&(TAIL_TAG, &**tail), out))
    }

    fn read(_: u32, input: &mut dyn Read) -> io::Result<Stored> {
        let mut registry: Registry = codec::read_from(input)?;
        let mut tag = [0];
        while io::copy(&mut input.take(1), &mut &mut tag[..])? > 0 {
            if tag == [SPLIT_TAG] {
                let name: String = codec::read_from(input)?;
                registry.feeds.entry(name).and_modify(|entry| entry.is_split = true);
            } else {
                registry.tails.0.push(Arc::new(codec::read_from(input)?));
            }
        }
        Ok(Stored(registry))
    }

    fn describe(&self, out: &mut dyn Write) -> io::Result<()> {
        self.0.describe(out)
    }
}
