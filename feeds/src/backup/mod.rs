//! Lets feeds continue after a restore. The tool uses this module; programs do not.
//!
//! The groups of a backup have no common moment. So a backup copies them in an order, and carries the records between them:
//!
//! | step | example: a link from `a` to `b` |
//! |---|---|
//! | 1. the nodes keep what the feeds need now ([`holding`]) | |
//! | 2. copy the registry | the link's checkpoint is record 100 of `a` |
//! | 3. copy each target before its source ([`Feeds::stages`]) | `b` has the commands of the records up to 120; `a` ends with 150 |
//! | 4. add the records in between to the registry's copy ([`Feeds::carry`]) | 101 to 150 |
//!
//! The restored log of `a` begins after 150. The pump takes 101 to 150 from the registry, and `b` admits those after 120. The backup holds
//! the events themselves, because a replay in the restored cluster would draw other random numbers.

pub(crate) mod node;
pub(crate) mod tails;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use lovebird_core::client::operator::{Operator, OperatorError};
use lovebird_core::format::directory::Directory;
use lovebird_core::format::fence::FenceState;
use lovebird_core::format::identity::GroupId;
use lovebird_core::format::position::Position;
use lovebird_core::ports::runtime;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::state_machine::Snapshot;

use crate::operators::{decode, encode};
use crate::registry::{Registry, Stored};
use crate::{FIRST, Kind, Mode, Start};
use node::{HOLD_TIME, Request, Wanted};
use tails::{Piece, Tail};

/// A change of a job spans many groups. So the copies fit together only if this name gets no record during the backup.
pub const JOBS_NAME: &str = crate::jobs::catalog::JOBS_NAME;

/// A restored cluster has the carried records in memory until they are delivered.
const CARRIED_BYTES_MAX: usize = 256 << 20;

/// Runs `backup`. Meanwhile, the operator's nodes keep all records that the feeds need at its beginning, up to each feed's cap.
pub async fn holding<T>(operator: &Operator, backup: impl Future<Output = T>) -> T {
    let id = runtime::random_u64();
    let announce = |holds| operator.announce_export(encode(&Request::Hold { backup: id, holds }));
    announce(true).await;
    let renewals = async {
        loop {
            runtime::sleep(HOLD_TIME / 6).await;
            announce(true).await;
        }
    };
    let output = tokio::select! {
        biased;
        output = backup => output,
        never = renewals => never,
    };
    announce(false).await;
    output
}

/// The registry's copy in a backup.
#[derive(Debug, Default)]
pub struct Feeds(Registry);

impl Feeds {
    /// Decodes the state in the registry's snapshot.
    pub fn read(state: &[u8]) -> io::Result<Feeds> {
        Values::<Registry>::read_state(1, &mut &*state).map(|Stored(registry)| Feeds(registry))
    }

    /// Encodes that state.
    pub fn write(self) -> io::Result<Vec<u8>> {
        let mut state = Vec::new();
        Stored(self.0).write(&mut state).map(|()| state)
    }

    /// Sorts groups into stages, so that each target of a link comes before its source.
    pub fn stages(&self, directory: &Directory, groups: impl Iterator<Item = GroupId>) -> Vec<Vec<GroupId>> {
        let (mut stages, mut ranks) = (BTreeMap::<usize, Vec<GroupId>>::new(), BTreeMap::new());
        for group in groups {
            let name = directory.name_of(group).map_or(FIRST, |(name, _)| name);
            // A source reaches all names that its target reaches, and itself.
            let rank = *ranks.entry(name).or_insert_with(|| self.reached_from(name).len());
            stages.entry(rank).or_default().push(group);
        }
        stages.into_values().collect()
    }

    /// Fetches the records between each feed's checkpoint and the end of its source's copy. `ends` describes the copies. Returns a
    /// sentence for each feed that may not continue after a restore.
    pub async fn carry(
        &mut self,
        operator: &Operator,
        directory: &Directory,
        ends: &BTreeMap<GroupId, FenceState>,
    ) -> Vec<String> {
        let mut left_out = BTreeMap::new();
        for (feed, source, target) in self.links() {
            if self.reached_from(target).contains(source) {
                left_out.insert(
                    feed.to_owned(),
                    "links form a circle; pause this one during a backup".to_owned(),
                );
            }
        }
        let mut room = CARRIED_BYTES_MAX.saturating_sub(self.0.tails.bytes());
        for (feed, epoch, wanted) in self.undelivered(directory, ends) {
            let (group, after) = (wanted.group, wanted.after);
            match fetch(operator, wanted, room).await {
                Ok(piece) => {
                    room -= piece.bytes();
                    self.0.tails.push(Arc::new(Tail { feed, group, epoch, after, piece }));
                }
                Err(error) => _ = left_out.entry(feed).or_insert(format!("in group {group}, {error}")),
            }
        }
        left_out.into_iter().map(|(feed, reason)| format!("{feed}: {reason}")).collect()
    }

    /// Name, source and target of each running link.
    fn links(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.0.feeds.iter().filter_map(|(feed, entry)| match &entry.definition.kind {
            Kind::Link(target) if entry.mode == Mode::Running => {
                Some((&**feed, &*entry.definition.source, &**target))
            }
            _ => None,
        })
    }

    /// A name, and all names to which running links lead from there.
    fn reached_from<'a>(&'a self, name: &'a str) -> BTreeSet<&'a str> {
        let (mut reached, mut open) = (BTreeSet::new(), vec![name]);
        while let Some(name) = open.pop() {
            if reached.insert(name) {
                open.extend(self.links().filter(|(_, source, _)| *source == name).map(|(.., target)| target));
            }
        }
        reached
    }

    /// Feed, epoch and records of each lane that does not stand at the end. The shortest come first, so that one feed that is far behind
    /// leaves room for the others.
    fn undelivered(
        &self,
        directory: &Directory,
        ends: &BTreeMap<GroupId, FenceState>,
    ) -> Vec<(String, u64, Wanted)> {
        let mut lanes = Vec::new();
        for (feed, entry) in self.0.feeds.iter().filter(|(_, entry)| entry.mode != Mode::Removed) {
            let definition = &entry.definition;
            let ids = match &*definition.source {
                FIRST => 0..1,
                name => directory.names.get(name).map_or(0..0, |name| name.groups()),
            };
            for (group, id) in (0..).zip(ids).filter(|(group, _)| definition.reads(*group)) {
                let Some(&FenceState { last_index: last, time: time_ns, .. }) = ends.get(&id) else {
                    continue;
                };
                // The lane may still have a tail of an earlier restore.
                let lane = entry.lane(group);
                let after = self.0.tails.end(feed, group).or(lane.position());
                let needs_records = match after {
                    Some(after) => after != Position::new(after.log(), last, time_ns),
                    None => lane.start == Start::First,
                };
                if needs_records && last > 0 {
                    let wanted = Wanted { definition: definition.clone(), group, after, last, time_ns };
                    lanes.push((feed.clone(), lane.epoch, wanted));
                }
            }
        }
        lanes.sort_by_key(|(.., wanted)| wanted.last.saturating_sub(wanted.after.map_or(0, Position::index)));
        lanes
    }
}

async fn fetch(operator: &Operator, mut wanted: Wanted, mut room: usize) -> Result<Piece, OperatorError> {
    let mut records = Vec::new();
    loop {
        let answer = operator.export_extension(encode(&Request::Records(wanted.clone()))).await?;
        let piece = decode::<Result<Piece, String>>(&answer).flatten().map_err(OperatorError::Refused)?;
        room = room.checked_sub(piece.bytes()).ok_or_else(|| {
            OperatorError::Refused(format!(
                "it is too far behind: a backup carries {} MiB of records",
                CARRIED_BYTES_MAX >> 20
            ))
        })?;
        records.extend(piece.records);
        if piece.end.index() >= wanted.last {
            return Ok(Piece { records, end: piece.end });
        }
        wanted.after = Some(piece.end);
    }
}
