//! Walks through a whole timeline, which is the archive of one cluster, for a rehearsal.
//!
//! A *stretch* is a state of each group, and the entries from there up to the group's next state in the archive. So the stretches have
//! each archived record once, and only one of them needs disk space at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::format::identity::GroupId;

use super::fetch::IfLost;
use super::late_skips::LateSkips;
use super::layout::{HistoryStart, POINTS, Snapshot};
use crate::group_files::GroupFiles;
use crate::{Error, Folder, RestorePoint, is_loss};

const SCRATCH: &str = "stretch";

/// The files of one stretch. They have the layout of a backup.
#[derive(Debug)]
pub struct Stretch {
    /// The snapshot with which each group begins, and the one with which its entries end, if there is one. The directory is always here.
    pub groups: BTreeMap<GroupId, (PathBuf, Option<PathBuf>)>,
    /// Whether the timeline ends with it.
    pub is_last: bool,
}

/// The stretches that are not fetched yet.
pub struct Stretches {
    last: RestorePoint,
    numbers: Vec<u64>,
    /// The groups that an earlier stretch had.
    begun: BTreeSet<GroupId>,
}

impl RestorePoint {
    /// The stretches of this point's timeline, up to this point.
    pub async fn stretches(self) -> Result<Stretches, Error> {
        let mut numbers = self.shelf.numbers(POINTS).await?;
        numbers.retain(|number| *number < self.number);
        numbers.push(self.number);
        Ok(Stretches { last: self, numbers, begun: BTreeSet::new() })
    }
}

impl Stretches {
    /// Replaces the files in `scratch` with the next stretch. `is_wanted` gets the label of a group.
    pub async fn fetch_next(
        &mut self,
        scratch: &Folder,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Result<Option<Stretch>, Error> {
        let Some((mut point, next)) = self.next_plan().await? else { return Ok(None) };

        // A group whose state stays in the next plan belongs to a later stretch. Any other one ends at its next state.
        let tracks = std::mem::take(&mut point.plan.tracks);
        let mut later = BTreeMap::<GroupId, Snapshot>::new();
        for ((group, mut track), end) in tracks.into_iter().zip(std::mem::take(&mut point.point.ends)) {
            let successor = next.as_ref().and_then(|next| next.plan.tracks.get(&group));
            let successor = successor.filter(|next| next.life == track.life && group != DIRECTORY_GROUP);
            let stays = successor.is_some_and(|next| next.state.end.raft_index <= track.state.end.raft_index);
            if stays || (group != DIRECTORY_GROUP && !is_wanted(&track.label)) {
                continue;
            }
            if !self.begun.insert(group) {
                track.history = HistoryStart::State;
            }
            later.extend(successor.map(|next| (group, next.state.clone())));
            let next_state = successor.map(|next| next.state.end);
            point
                .point
                .ends
                .push(next_state.filter(|state| state.raft_index < end.raft_index).unwrap_or(end));
            point.plan.tracks.insert(group, track);
        }

        // The first point of the next plan has the entries up to its states, unless the archive has a gap there.
        let mut bridged = point.clone();
        for (group, end) in bridged.plan.tracks.keys().zip(&mut bridged.point.ends) {
            *end = later.get(group).map_or(*end, |state| state.end);
        }
        bridged.point.pieces.extend(next.iter().flat_map(|next| next.point.pieces.clone()));
        let (fetched, folder) = match fetch(&bridged, scratch).await {
            Err(error) if is_loss(&error) && !later.is_empty() => (&point, fetch(&point, scratch).await?),
            folder => (&bridged, folder?),
        };

        let mut groups = BTreeMap::new();
        for (group, end) in fetched.plan.tracks.keys().zip(&fetched.point.ends) {
            let file = folder.file(&format!("later-{group}.snapshot"));
            let state = later.get(group).filter(|state| state.end == *end);
            if let Some(state) = state {
                fetched.shelf.download(state, &file).await?;
            }
            groups.insert(*group, (GroupFiles::of(&folder, *group).state.path, state.map(|_| file.path)));
        }
        Ok(Some(Stretch { groups, is_last: next.is_none() }))
    }

    /// The last restore point of the next `Plan`, and the point after it. The points of one plan start from the same snapshots. A point
    /// that cannot be read is passed over if a later one can.
    async fn next_plan(&mut self) -> io::Result<Option<(RestorePoint, Option<RestorePoint>)>> {
        let RestorePoint { shelf, wall_times, number: end, .. } = &self.last;
        let expired = || {
            io::Error::other(format!(
                "restore points of {shelf} have expired meanwhile: rehearse a copy of the archive"
            ))
        };
        let Some(&expected) = self.numbers.first() else { return Ok(None) };
        let (_, first) = shelf.bisect(&self.numbers, |_| false).await?;
        // The stretch before has read the expected point.
        let first = first.filter(|first| *first == expected || self.begun.is_empty()).ok_or_else(expired)?;
        let plan = shelf.point(first).await?.plan;
        self.numbers.retain(|number| *number >= first);
        let (last, next) = shelf.bisect(&self.numbers, |point| point.plan == plan).await?;
        let last = last.filter(|last| next.is_some() || last == end).ok_or_else(expired)?;
        self.numbers.retain(|number| next.is_some_and(|next| *number >= next));
        let last = RestorePoint::read(shelf, wall_times, last).await?;
        let Some(next) = next else { return Ok(Some((last, None))) };
        Ok(Some((last, Some(RestorePoint::read(shelf, wall_times, next).await?))))
    }
}

async fn fetch(point: &RestorePoint, scratch: &Folder) -> io::Result<Folder> {
    let folder = scratch.emptied(SCRATCH)?;
    point.write_files(&folder, IfLost::Fail, &mut LateSkips::default()).await.map(|_| folder)
}
