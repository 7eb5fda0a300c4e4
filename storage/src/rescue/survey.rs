//! Reports the content of a data directory. After the loss of a quorum, this helps an operator to choose one of the remaining nodes. The
//! report needs no lock and changes no file.

use std::io;
use std::path::{Path, PathBuf};

use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::identity::{ClusterId, Identity, Membership, RaftId};
use lovebird_core::format::versions::VersionEntry;
use lovebird_core::ports::log_store::{LogState, Vote};
use lovebird_core::ports::metadata_store::Metadata;
use lovebird_core::ports::snapshot_store::SnapshotMeta;

use super::GROUP;
use super::error::{RescueError, unusable};
use crate::directory::identity::{self, IDENTITY, UnfinishedTask};
use crate::directory::{LOG, SNAPSHOTS, metadata};
use crate::disk::Disk;
use crate::log::OpenError;
use crate::log::inspect::{self, GroupView, Inspection, Report, Verdict};
use crate::snapshot::inspect::{Depth, SnapshotView, State, inspect_directory};

/// The content of a data directory.
///
/// If the log or a snapshot is damaged, the fields describe only the undamaged part. [`Survey::problems`] then describes the
/// damage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survey {
    /// The directory.
    pub directory: PathBuf,
    /// The identity in the directory.
    pub identity: Identity,
    /// The random key that distinguishes clusters with the same name and the same initial members, if it is known.
    pub cluster_key: Option<u64>,
    /// The new id of the cluster, if a rescue of this directory is unfinished. Otherwise `None`.
    pub unfinished: Option<ClusterId>,
    /// Condition of the log. Displayed as text, this value is a sentence.
    pub verdict: Verdict,
    /// Reasons why this directory cannot be rescued. Each reason is a sentence. Empty if the directory can be rescued.
    pub problems: Vec<String>,
    /// The node's vote.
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
    /// The address at which other members reach this node. It comes from the newest membership that contains the node.
    pub address: Option<String>,
    /// The starts of this node and of its peers. `None` if the metadata file is damaged: then no node starts from this directory, but it
    /// can be rescued.
    pub metadata: Option<Metadata>,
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

impl Survey {
    /// Whether this directory can be rescued.
    pub fn is_usable(&self) -> bool {
        self.problems.is_empty()
    }
}

/// Reports the content of the data directory at `path`. Reads the whole log and all snapshots. Takes no lock and changes nothing, so a node
/// may run on the directory at the same time.
///
/// # Errors
/// Fails if `path` is not a data directory, if its identity is damaged, or if the disk fails. A damaged log or snapshot does not cause an
/// error. [`Survey::problems`] reports the damage.
pub fn survey(disk: &dyn Disk, path: &Path) -> Result<Survey, RescueError> {
    Ok(read_directory(disk, path)?.survey)
}

/// A survey with additional data that a rescue needs.
pub(super) struct DirectoryState {
    pub(super) survey: Survey,
    pub(super) snapshot: Option<Box<SnapshotMeta>>,
    pub(super) newest: Newest,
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

pub(super) fn read_directory(disk: &dyn Disk, path: &Path) -> Result<DirectoryState, RescueError> {
    check_exists(disk, path)?;
    let identity_file = identity::read(disk, path)?;
    let (identity, unfinished) = match identity_file.unfinished {
        Some(UnfinishedTask::Rescue(cluster)) => (identity_file.identity, Some(cluster)),
        // If an import is unfinished, the directory has no usable data, so return an error.
        _ => (identity_file.finished(path)?, None),
    };
    let inspection = examine(disk, path).map_err(RescueError::Disk)?;
    // A node writes a snapshot before it purges the log. So read the snapshots after the log: they then contain all data that the log has
    // already purged.
    let snapshots = snapshots(disk, path).map_err(RescueError::Disk)?;
    let metadata = match metadata::read(disk, path) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
        read => Some(read.map_err(RescueError::Disk)?),
    };
    Ok(summarize(path, &identity, unfinished, metadata, &inspection, &snapshots))
}

/// Checks that `path` is a data directory. Call this before you take the lock. Taking the lock creates a file, even if `path` is not a data
/// directory.
pub(super) fn check_exists(disk: &dyn Disk, path: &Path) -> Result<(), RescueError> {
    match disk.exists(&path.join(IDENTITY)) {
        Ok(true) => Ok(()),
        Ok(false) => {
            Err(unusable(path, "does not exist or is not a data directory: name the directory of a survivor"))
        }
        Err(error) => Err(RescueError::Disk(error)),
    }
}

fn examine(disk: &dyn Disk, path: &Path) -> io::Result<Inspection> {
    let log = path.join(LOG);
    if disk.exists(&log)? {
        return inspect::examine(disk, &log);
    }
    let verdict = Verdict::Refused(OpenError::NoLog { dir: log });
    Ok(Inspection { report: Report { verdict, segments: Vec::new(), groups: Vec::new() }, views: Vec::new() })
}

fn snapshots(disk: &dyn Disk, path: &Path) -> io::Result<Vec<SnapshotView>> {
    let dir = path.join(SNAPSHOTS);
    if disk.exists(&dir)? { inspect_directory(disk, &dir, Depth::Everything) } else { Ok(Vec::new()) }
}

/// Creates the survey from the content of the identity, the log and the snapshots.
fn summarize(
    path: &Path,
    identity: &Identity,
    unfinished: Option<ClusterId>,
    metadata: Option<Metadata>,
    inspection: &Inspection,
    snapshots: &[SnapshotView],
) -> DirectoryState {
    let log = inspection.views.iter().find(|log| log.group() == GROUP);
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
    let survey = Survey {
        directory: path.into(),
        identity: identity.clone(),
        unfinished,
        cluster_key: cluster_key(log, snapshot)
            .or(metadata.as_ref().map(|metadata| metadata.cluster_key).filter(|key| *key != 0)),
        verdict: inspection.report.verdict.clone(),
        problems: problems(inspection, &state, snapshots, snapshot, last, decode_error),
        vote: state.vote,
        last,
        last_index,
        committed,
        committed_index,
        snapshot: snapshot.map(|meta| SnapshotPoint {
            last: meta.last_entry(),
            last_index: meta.numbering.last_index,
            time: meta.numbering.time,
        }),
        membership: current.map(|(_, membership)| membership.clone()).unwrap_or_default(),
        membership_at: current.map(|(at, _)| *at),
        address: address(&memberships, identity.id),
        metadata,
    };
    DirectoryState { survey, snapshot: snapshot.cloned().map(Box::new), newest }
}

/// Finds the cluster's key in the snapshot, or in a version entry that is committed and valid.
fn cluster_key(log: Option<&GroupView>, snapshot: Option<&SnapshotMeta>) -> Option<u64> {
    let of_log = || {
        let log = log?;
        let position = |raft_index| Some(log.at(raft_index)?.1?.position);
        let committed = log
            .state()
            .committed
            .filter(|id| log.at(id.raft_index).is_some_and(|(there, _)| there == *id))?;
        let counts = |index: u64| {
            index <= committed.raft_index && position(index) > index.checked_sub(1).and_then(position)
        };
        let entry = log.entries_of(EntryKind::Version).find(|entry| counts(entry.header.raft_index))?;
        Some(VersionEntry::decode(&entry.body).ok()?.cluster_key)
    };
    snapshot.map(|meta| meta.version_entry.cluster_key).filter(|key| *key != 0).or_else(of_log)
}

fn newest_snapshot(snapshots: &[SnapshotView]) -> Option<&SnapshotMeta> {
    // The list begins with the oldest snapshot.
    snapshots.iter().rev().find_map(|view| match &view.state {
        State::Finished { meta, .. } if view.group == GROUP => Some(&**meta),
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
        known.sort_by_key(|(at, _)| std::cmp::Reverse(at.raft_index));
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

/// Lists the reasons why this directory cannot be rescued.
fn problems(
    inspection: &Inspection,
    state: &LogState,
    snapshots: &[SnapshotView],
    snapshot: Option<&SnapshotMeta>,
    last: Option<EntryId>,
    decode_error: Option<String>,
) -> Vec<String> {
    let mut problems = Vec::new();
    if let Verdict::Refused(error) = &inspection.report.verdict {
        problems.push(error.to_string());
    } else if last.is_none() {
        problems.push("the log is empty: its node was never in a working cluster".to_owned());
    }
    problems.extend(snapshots.iter().filter_map(|view| match &view.state {
        State::Refused(_) if view.is_superseded(snapshots) => None,
        State::Refused(sentence) | State::Newer(sentence) => Some(sentence.clone()),
        _ => None,
    }));
    let covered = snapshot.map(SnapshotMeta::last_entry);
    if let Some(purged) =
        state.purged.filter(|purged| covered.is_none_or(|end| end.raft_index < purged.raft_index))
    {
        let covered = covered
            .map_or("there is no snapshot".to_owned(), |end| format!("the newest snapshot ends at {end}"));
        problems.push(format!(
            "the log is purged up to entry {purged} and {covered}: newer snapshots are missing"
        ));
    }
    problems.extend(decode_error);
    let others = inspection.views.iter().map(GroupView::group).chain(snapshots.iter().map(|view| view.group));
    if let Some(other) = others.filter(|group| *group != GROUP).min() {
        problems.push(format!("it holds group {other} too, but this build can rescue only group {GROUP}"));
    }
    problems
}
