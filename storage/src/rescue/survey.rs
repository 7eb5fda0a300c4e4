//! Reports the content of a data directory. After the loss of a quorum, this helps an operator to choose one of the remaining nodes. The
//! report needs no lock and changes no file.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use lovebird_core::collections::{CollectMap, SmallMap};
use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::format::entry::{EntryId, EntryKind};
use lovebird_core::format::identity::{ClusterId, GroupId, Identity, Membership, RaftId};
use lovebird_core::format::versions::VersionEntry;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::metadata_store::Metadata;
use lovebird_core::ports::snapshot_store::SnapshotMeta;

use super::FIRST_GROUP;
use super::error::{RescueError, unusable};
use super::group_survey::{GroupState, GroupSurvey, SnapshotPoint};
use crate::directory::identity::{self, IDENTITY, UnfinishedTask};
use crate::directory::{LOG, SNAPSHOTS, metadata};
use crate::disk::Disk;
use crate::log::OpenError;
use crate::log::inspect::{self, GroupView, Inspection, Report, Verdict};
use crate::snapshot::inspect::{Depth, SnapshotView, inspect_directory};

/// The content of a data directory. The fields from `vote` to `address` describe group 0.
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
    /// The starts of this node and of its peers. `None` if the metadata file is damaged: then no node starts from this directory. It can
    /// still be rescued, unless it stores groups of names.
    pub metadata: Option<Metadata>,
    /// The further groups that this node holds: the directory of groups, and the groups in [`Metadata::replicas`]. Leaves out a group
    /// that has not received a membership yet.
    pub groups: BTreeMap<GroupId, GroupSurvey>,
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
    /// Group 0, and the groups in [`Survey::groups`].
    pub(super) groups: SmallMap<GroupId, GroupState>,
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
    let mut state = summarize(path, &identity, unfinished, metadata, &inspection, &snapshots);
    state.survey.problems.extend(crate::directory::receipts::shortened_log(disk, path));
    Ok(state)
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
    let logs: SmallMap<GroupId, &GroupView> = inspection.views.iter().map(|log| (log.group(), log)).collect();
    let files = snapshots.chunk_by(|a, b| a.group == b.group);
    let files: SmallMap<GroupId, &[SnapshotView]> = files.map(|files| (files[0].group, files)).collect();
    let state_of = |group, replica| {
        GroupState::new(replica, logs.get(&group).copied(), files.get(&group).copied().unwrap_or_default())
    };
    let listed = metadata.iter().flat_map(|metadata| &metadata.replicas);
    let replicas = listed.map(|(group, incarnation)| (*group, RaftId::new(identity.id.node, *incarnation)));
    let replicas = replicas.chain([(DIRECTORY_GROUP, identity.id)]);
    let mut groups: SmallMap<_, _> = replicas.map(|(group, id)| (group, state_of(group, id))).collect();
    let first = state_of(FIRST_GROUP, identity.id);

    let mut problems = problems(&inspection.report.verdict, &first, &groups);
    let has_list =
        metadata.as_ref().is_some_and(|found| found.directory_index > 0 || !found.replicas.is_empty());
    if !has_list && logs.keys().chain(files.keys()).any(|group| *group > DIRECTORY_GROUP) {
        let text = "the metadata file is damaged or lost, so it is unknown which of the stored groups this node holds: \
                    choose another survivor, or import snapshots of the groups";
        problems.push(text.to_owned());
    }
    groups.retain(|_, state| state.has_membership());
    let GroupSurvey { vote, last, last_index, committed, committed_index, snapshot, membership_at, .. } =
        first.survey;
    let survey = Survey {
        directory: path.into(),
        identity: identity.clone(),
        unfinished,
        cluster_key: cluster_key(logs.get(&FIRST_GROUP).copied(), first.snapshot.as_deref())
            .or(metadata.as_ref().map(|metadata| metadata.cluster_key).filter(|key| *key != 0)),
        verdict: inspection.report.verdict.clone(),
        problems,
        vote,
        last,
        last_index,
        committed,
        committed_index,
        snapshot,
        membership: first.survey.membership.clone(),
        membership_at,
        address: first.address.clone(),
        metadata,
        groups: groups.iter().map(|(group, state)| (*group, state.survey.clone())).collect_map(),
    };
    groups.insert(FIRST_GROUP, first);
    DirectoryState { survey, groups }
}

/// Lists the reasons why this directory cannot be rescued. `further` contains the directory of groups, and all groups in the metadata.
fn problems(verdict: &Verdict, first: &GroupState, further: &SmallMap<GroupId, GroupState>) -> Vec<String> {
    let mut problems = Vec::new();
    if let Verdict::Refused(error) = verdict {
        problems.push(error.to_string());
    } else if first.survey.last.is_none() {
        problems.push("the log is empty: its node was never in a working cluster".to_owned());
    } else if further.len() > 1 && !further[&DIRECTORY_GROUP].has_membership() {
        problems.push(format!(
            "it lists {} groups, but has no copy of the directory of groups (group {DIRECTORY_GROUP}), which says what \
             they are: choose another survivor, or import a backup",
            further.len() - 1
        ));
    }
    problems.extend(first.problems.iter().cloned());
    for (group, state) in further {
        problems.extend(state.problems.iter().map(|problem| format!("in group {group}, {problem}")));
    }
    problems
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
