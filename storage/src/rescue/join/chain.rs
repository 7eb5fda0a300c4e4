//! Finds the best log of one group in the remains of several directories. Pure functions.
//!
//! The best log is the one with the highest last entry, by term and then by raft index. Raft's elections use the same rule. An id names the
//! same entry, and the same log before it, on all nodes (Ongaro's thesis, section 3.5). So the search walks back from the last entry, and
//! takes each entry from any directory. It needs a proof for each step:
//!
//! | the entry before `5:9` is | if |
//! |---|---|
//! | `5:8` | any directory has `5:8`. One leader has written both |
//! | `3:8` | a directory has appended `5:9` directly after `3:8`, or knows that `3:8` was committed |
//!
//! The walk must reach a good snapshot, or the beginning of the log. Otherwise the log has a hole.

use std::path::PathBuf;

use lovebird_core::collections::SmallMap;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::fence::FenceState;
use lovebird_core::format::identity::{Membership, RaftId};
use lovebird_core::ports::snapshot_store::SnapshotMeta;

use crate::log::salvage::Remains;

/// What one directory has of a group.
#[derive(Default)]
pub(super) struct Holding {
    /// `None` if the directory does not count for a majority, because it may be an older copy.
    pub(super) disk: Option<RaftId>,
    pub(super) log: Remains,
    pub(super) snapshots: Vec<Snapshot>,
}

/// A good snapshot file.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) path: PathBuf,
    pub(super) meta: SnapshotMeta,
    /// The log index at which the audit has stopped the replica of this file.
    pub(super) diverged: Option<u64>,
}

/// All directories' remains of one group.
#[derive(Default)]
pub(super) struct Pool {
    pub(super) log: Remains,
    snapshots: SmallMap<EntryId, Snapshot>,
    /// The entries after which a log can begin, because their numbering is known.
    starts: SmallMap<EntryId, FenceState>,
    is_purged_everywhere: bool,
    /// The directories whose last entry is certain.
    pub(super) ends: SmallMap<RaftId, EntryId>,
}

/// A log without holes.
pub(super) struct Chain {
    pub(super) last: EntryId,
    /// The purge point. `None` if the log has all entries.
    pub(super) start: Option<(EntryId, FenceState)>,
    /// The entries after `start`, in order.
    pub(super) entries: Vec<EntryId>,
    /// The oldest and the newest snapshot from which this log continues.
    pub(super) snapshots: Vec<Snapshot>,
}

impl Pool {
    pub(super) fn of(mut holdings: Vec<Holding>) -> Pool {
        for Holding { log, snapshots, .. } in &mut holdings {
            for Snapshot { meta, .. } in snapshots {
                log.commit(Some(meta.last_entry()));
                log.memberships.insert(meta.last_entry(), meta.membership.clone());
                log.key = Some(meta.version_entry.cluster_key).filter(|key| *key != 0).or(log.key);
                log.time = log.time.max(meta.numbering.time);
            }
        }
        // A group that was created again uses the same ids for other entries. Only its latest life counts.
        let key =
            holdings.iter().filter_map(|one| Some((one.log.time, one.log.key?))).max().map(|(_, key)| key);
        holdings.retain(|one| one.log.key.is_none() || one.log.key == key);
        let mut pool = Pool { is_purged_everywhere: true, ..Pool::default() };
        for Holding { disk, mut log, snapshots } in holdings {
            pool.log.entries.append(&mut log.entries);
            pool.log.before.append(&mut log.before);
            pool.log.committed.append(&mut log.committed);
            pool.log.memberships.append(&mut log.memberships);
            pool.starts.extend(log.purged);
            pool.is_purged_everywhere &= log.purged.is_some();
            pool.ends.extend(disk.zip(log.last));
            for snapshot in snapshots {
                let last = snapshot.meta.last_entry();
                pool.starts.insert(last, snapshot.meta.numbering);
                if pool.snapshots.get(&last).is_none_or(|known| known.diverged.is_some()) {
                    pool.snapshots.insert(last, snapshot);
                }
            }
        }
        pool
    }

    /// The best log without a hole, and whether a better one has a hole.
    pub(super) fn best(&self) -> (Option<Chain>, bool) {
        let mut below = u64::MAX;
        loop {
            let ends = self.log.entries.keys().chain(self.snapshots.keys());
            let Some(last) = ends.filter(|id| id.raft_index < below).max() else {
                return (None, below < u64::MAX);
            };
            match self.walk_back(*last) {
                Ok(chain) => return (Some(chain), below < u64::MAX),
                Err(reached) => below = reached,
            }
        }
    }

    /// Returns the log that ends with `last`, or the lowest raft index that the walk has reached.
    fn walk_back(&self, last: EntryId) -> Result<Chain, u64> {
        let has = |id: &EntryId| self.log.entries.contains_key(id);
        let committed = |raft_index| Some(EntryId::new(*self.log.committed.get(&raft_index)?, raft_index));
        let before = |id: &EntryId| {
            let raft_index = id.raft_index.checked_sub(1).filter(|_| has(id))?;
            // The first membership has the term 0 in every log.
            let certain = [id.term, 0].map(|term| EntryId::new(term, raft_index)).into_iter().find(has);
            certain
                .or(self.log.before.get(id).copied())
                .or(committed(raft_index))
                .filter(|before| before < id)
        };
        // Only the first of these ids may lack its entry.
        let mut ids: Vec<EntryId> = std::iter::successors(Some(last), before).collect();
        ids.reverse();
        if let Some(dropped) =
            ids.iter().find(|id| committed(id.raft_index).is_some_and(|other| other != **id))
        {
            return Err(dropped.raft_index);
        }
        let is_complete = ids[0].raft_index == 0 && has(&ids[0]);
        let mut snapshots: Vec<Snapshot> =
            ids.iter().filter_map(|id| self.snapshots.get(id)).cloned().collect();
        // A state that the audit has found to be wrong is the last resort.
        if is_complete || snapshots.iter().any(|snapshot| snapshot.diverged.is_none()) {
            snapshots.retain(|snapshot| snapshot.diverged.is_none());
        }
        if snapshots.len() > 2 {
            snapshots.drain(1..snapshots.len() - 1);
        }
        if is_complete && (snapshots.is_empty() || !self.is_purged_everywhere) {
            return Ok(Chain { last, start: None, entries: ids, snapshots });
        }
        // The log goes back as far as any directory's log did, because feeds may still need those entries.
        let start = ids.iter().position(|id| self.starts.contains_key(id));
        let start = start.filter(|_| !snapshots.is_empty()).ok_or(ids[0].raft_index)?;
        Ok(Chain {
            last,
            start: Some((ids[start], self.starts[&ids[start]])),
            entries: ids.split_off(start + 1),
            snapshots,
        })
    }

    /// Whether a directory once had a snapshot beyond this entry.
    pub(super) fn is_purged_after(&self, last: EntryId) -> bool {
        self.starts.keys().any(|start| start.raft_index > last.raft_index)
    }

    /// The memberships of a log, the latest first.
    pub(super) fn memberships<'a>(&'a self, chain: &'a Chain) -> impl Iterator<Item = &'a Membership> {
        chain.ids().rev().filter_map(|id| self.log.memberships.get(&id))
    }

    /// The last entry of a log that is known to be committed.
    pub(super) fn committed(&self, chain: &Chain) -> Option<EntryId> {
        chain.ids().rfind(|id| self.log.committed.contains_key(&id.raft_index))
    }

    /// The log index of the last record up to the entry `last`.
    pub(super) fn last_index(&self, chain: &Chain, last: Option<EntryId>) -> u64 {
        let of_entries =
            chain.entries.iter().filter(|id| Some(**id) <= last).map(|id| self.log.entries[id].last_index);
        of_entries.chain(chain.start.map(|(_, numbering)| numbering.last_index)).max().unwrap_or(0)
    }
}

impl Chain {
    fn ids(&self) -> impl DoubleEndedIterator<Item = EntryId> {
        self.start.map(|(id, _)| id).into_iter().chain(self.entries.iter().copied())
    }
}
