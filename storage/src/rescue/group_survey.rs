//! Reports the content of one group in a data directory. Combines the group's log with its newest snapshot.

use lovebird_core::collections::SharedSort;
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::identity::{Membership, RaftId};
use lovebird_core::ports::log_store::{LogState, Vote};
use lovebird_core::ports::snapshot_store::SnapshotMeta;

use crate::log::inspect::GroupView;
use crate::snapshot::inspect::{SnapshotView, State};

/// The content of one group in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSurvey {
    /// The id of this node's replica in the group.
    pub replica: RaftId,
    /// The replica's vote.
    pub vote: Option<Vote>,
    /// The last entry of the log or of the newest snapshot, whichever is more recent.
    pub last: Option<EntryId>,
    /// Log index of the last record up to and including entry `last`. 0 if there are no records.
    pub last_index: u64,
    /// The last entry that is certainly committed, according to the data in this directory. Later entries may be committed, too.
    pub committed: Option<EntryId>,
    /// Log index of the last record up to and including entry `committed`. 0 if there are no records.
    pub committed_index: u64,
    /// The newest snapshot.
    pub snapshot: Option<SnapshotPoint>,
    /// The newest membership in the log or in the snapshot. This membership may still be uncommitted. Empty if unknown.
    pub membership: Membership,
    /// The entry that established this membership, if known.
    pub membership_at: Option<EntryId>,
}

/// Position of a snapshot in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPoint {
    /// The last entry that the snapshot includes.
    pub last: EntryId,
    /// Log index of the last record that the snapshot includes.
    pub last_index: u64,
    /// Log time at this entry, in nanoseconds since the Unix epoch.
    pub time: u64,
}

impl SnapshotPoint {
    pub(super) fn of(meta: &SnapshotMeta) -> SnapshotPoint {
        SnapshotPoint {
            last: meta.last_entry(),
            last_index: meta.numbering.last_index,
            time: meta.numbering.time,
        }
    }
}

/// Says whether the log or the newest snapshot is more recent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Newest {
    /// The log is more recent. The log still contains the snapshot's last entry, or has already purged this entry.
    Log,
    /// The snapshot is more recent. The node received the snapshot, but stopped before it purged its log.
    Snapshot,
    /// The log and the snapshot contradict each other. At the raft index of the snapshot's last entry, the log has a different entry. So
    /// this entry of the log and all later ones were never committed.
    ConflictingSnapshot,
}

/// The survey of a group, with additional data that a rescue needs.
pub(super) struct GroupState {
    pub(super) survey: GroupSurvey,
    pub(super) snapshot: Option<Box<SnapshotMeta>>,
    pub(super) newest: Newest,
    /// The address of the replica in the newest membership that contains it.
    pub(super) address: Option<String>,
    /// Reasons why this group cannot be rescued.
    pub(super) problems: Vec<String>,
}

impl GroupState {
    /// `snapshots` contains only the files of this group.
    pub(super) fn new(replica: RaftId, log: Option<&GroupView>, snapshots: &[SnapshotView]) -> GroupState {
        let state = log.map(GroupView::state).unwrap_or_default();
        let snapshot = newest_snapshot(snapshots);
        let newest = newest(&state, log, snapshot);
        let (memberships, decode_error) = memberships(log.filter(|_| newest == Newest::Log), snapshot);
        let (last, last_index) = match snapshot.filter(|_| newest != Newest::Log) {
            Some(snapshot) => (Some(snapshot.last_entry()), snapshot.numbering.last_index),
            None => (state.last, state.last_index),
        };
        let (committed, committed_index) = committed(&state, log, snapshot, newest);
        let current = memberships.first();
        let survey = GroupSurvey {
            replica,
            vote: state.vote,
            last,
            last_index,
            committed,
            committed_index,
            snapshot: snapshot.map(SnapshotPoint::of),
            membership: current.map(|(_, membership)| membership.clone()).unwrap_or_default(),
            membership_at: current.map(|(at, _)| *at),
        };
        let mut problems = snapshot_problems(&state, snapshots, snapshot);
        problems.extend(decode_error);
        let address = address(&memberships, replica);
        GroupState { survey, snapshot: snapshot.cloned().map(Box::new), newest, address, problems }
    }

    /// Whether the replica has received anything from which its group can continue.
    pub(super) fn has_membership(&self) -> bool {
        self.survey.last.is_some() && self.survey.membership_at.is_some()
    }
}

fn newest_snapshot(snapshots: &[SnapshotView]) -> Option<&SnapshotMeta> {
    // The list begins with the oldest snapshot.
    snapshots.iter().rev().find_map(|view| match &view.state {
        State::Finished { meta, .. } => Some(&**meta),
        _ => None,
    })
}

fn newest(state: &LogState, log: Option<&GroupView>, snapshot: Option<&SnapshotMeta>) -> Newest {
    let Some(end) = snapshot.map(SnapshotMeta::last_entry) else { return Newest::Log };
    if state.last.is_none_or(|last| last.raft_index < end.raft_index) {
        return Newest::Snapshot;
    }
    let there = log.and_then(|log| log.at(end.raft_index));
    match there {
        Some((id, _)) if id != end => Newest::ConflictingSnapshot,
        _ => Newest::Log,
    }
}

/// Returns the known memberships, newest first. If a membership cannot be read, returns an empty list and the reason.
fn memberships(
    log: Option<&GroupView>,
    snapshot: Option<&SnapshotMeta>,
) -> (Vec<(EntryId, Membership)>, Option<String>) {
    let mut known = Vec::new();
    for entry in log.iter().flat_map(|log| log.entries_of(EntryKind::Membership)) {
        match decode(entry) {
            Ok(membership) => known.push((entry.id(), membership)),
            Err(problem) => return (Vec::new(), Some(problem)),
        }
    }
    if let Some((meta, (term, raft_index))) = snapshot.and_then(|meta| Some((meta, meta.membership_at?))) {
        known.push((EntryId::new(term, raft_index), meta.membership.clone()));
        known.shared_sort_by_key(|(at, _)| std::cmp::Reverse(at.raft_index));
    }
    (known, None)
}

fn decode(entry: &Entry) -> Result<Membership, String> {
    let id = entry.id();
    if entry.header.codec != Bincode::ID {
        let codec = entry.header.codec;
        return Err(format!("entry {id} uses codec {codec}, which this build does not know: upgrade it"));
    }
    Membership::decode(&entry.body)
        .map_err(|error| format!("cannot read the membership in entry {id}: {error}"))
}

fn address(memberships: &[(EntryId, Membership)], id: RaftId) -> Option<String> {
    memberships.iter().find_map(|(_, membership)| membership.members.get(&id).cloned())
}

/// Returns the last entry that is certainly committed. Also returns the log index of the last record up to this entry. After a crash, the
/// saved commit index may be greater than the last entry of the log. Such a commit index is ignored.
fn committed(
    state: &LogState,
    log: Option<&GroupView>,
    snapshot: Option<&SnapshotMeta>,
    newest: Newest,
) -> (Option<EntryId>, u64) {
    let of_snapshot = snapshot.map(|meta| (meta.last_entry(), meta.numbering.last_index));
    let at = |id: EntryId| {
        let (there, numbering) = log?.at(id.raft_index)?;
        (there == id).then(|| (id, numbering.map_or(0, |numbering| numbering.last_index)))
    };
    // All purged entries were committed.
    let of_log = [state.committed, state.purged].map(|id| id.filter(|_| newest == Newest::Log).and_then(at));
    let known = of_log.into_iter().chain([of_snapshot]).flatten().max_by_key(|(id, _)| id.raft_index);
    known.map_or((None, 0), |(id, last_index)| (Some(id), last_index))
}

/// Lists damaged and missing snapshots. `newest` is the newest valid one.
fn snapshot_problems(
    state: &LogState,
    snapshots: &[SnapshotView],
    newest: Option<&SnapshotMeta>,
) -> Vec<String> {
    let damaged = snapshots.iter().filter_map(|view| match &view.state {
        State::Refused(_) if view.is_superseded(snapshots) => None,
        State::Refused(sentence) | State::Newer(sentence) => Some(sentence.clone()),
        _ => None,
    });
    let mut problems: Vec<String> = damaged.collect();
    let covered = newest.map(SnapshotMeta::last_entry);
    if let Some(purged) =
        state.purged.filter(|purged| covered.is_none_or(|end| end.raft_index < purged.raft_index))
    {
        let covered = covered
            .map_or("there is no snapshot".to_owned(), |end| format!("the newest snapshot ends at {end}"));
        problems.push(format!(
            "the log is purged up to entry {purged} and {covered}: newer snapshots are missing"
        ));
    }
    problems
}
