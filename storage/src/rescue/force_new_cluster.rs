//! Rescues a directory. Makes the node of this directory the only member of a new cluster, which continues the node's log.
//!
//! # Steps
//!
//! 1. Lock the directory and read its whole content. Return an error if anything is damaged.
//! 2. Mark the directory as unfinished in the identity file. Also write the new id of the cluster to this file. Until step 6, no node
//!    starts from this directory.
//! 3. In each group whose newest snapshot is more recent than its log, purge the log up to the snapshot's last entry. A node does the same
//!    when it starts.
//! 4. In each group, write a vote of the node for itself, in a term that is higher than all known terms. Then append an entry in this term
//!    that makes the node the only member. Steps 3 and 4 of all groups share their writes and syncs.
//! 5. Delete the node's metadata about the old cluster. This metadata lists the last known start of each old member. It may also mark this
//!    directory as an older copy. With this mark, no node could start from the directory. Keep only the list of the node's groups, without
//!    those that have no membership yet. Mark the states on disk, which may have more records than the log.
//! 6. Write the final identity file. It has the new id, and the directory is no longer marked as unfinished.
//!
//! The steps become durable in this order. After a crash before step 2, the directory is unchanged. After a crash in a later step,
//! nodes refuse the directory until you repeat the rescue. The second attempt repeats all steps. But if the log already has the entry of
//! step 4, the second attempt does not append another one. If only the process crashed, and not the machine, some writes of the first
//! attempt may not be synced yet. So the second attempt always opens the log, because opening the log also syncs it. For the same reason,
//! the second attempt always writes the identity files of steps 2 and 6 again.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use lovebird_core::collections::SmallMap;
use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::era::Fork;
use lovebird_core::format::identity::{ClusterId, GroupId, Identity, Membership};
use lovebird_core::ports::log_store::{LogStore, Vote};
use lovebird_core::ports::metadata_store::{Metadata, MetadataStore};
use lovebird_core::ports::store_folders::Doubt;

use super::error::{RescueError, unusable};
use super::group_survey::{GroupState, GroupSurvey, Newest};
use super::log_batch::{self, unchecked};
use super::survey::{DirectoryState, Survey, check_exists, read_directory};
use super::{FIRST_GROUP, single_node};
use crate::directory;
use crate::directory::fork::Retire;
use crate::directory::identity::{self, IdentityFile, UnfinishedTask};
use crate::directory::metadata::MetadataFile;
use crate::disk::Disk;
use crate::log::IfMissing;
use crate::snapshot::inspect::directory_of;

/// Result of a rescue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RescueReport {
    /// The new identity of the directory.
    pub identity: Identity,
    /// Id of the old cluster.
    pub old_cluster: ClusterId,
    /// The entry that makes the node the only member. It is the last entry of the log of group 0.
    pub entry: EntryId,
    /// Log index of the last record. 0 if there are no records.
    pub last_index: u64,
    /// The new membership: only this node, with its old address.
    pub membership: Membership,
    /// The further groups of which the node is now the only member, each with the log index of its last record.
    pub groups: BTreeMap<GroupId, u64>,
}

/// Makes the node of the data directory at `path` the only member of a new cluster. The new cluster has the id `cluster` and all data of
/// the node's log and snapshots. The id must be new and random. The incarnation, the name and the initial members do not change, so you can
/// start the node with the same settings as before. The node becomes the only member of each group in [`Survey::groups`], too. All other
/// groups are lost.
///
/// If this function fails, or if the machine stops before it returns, call it again. The second call finishes the work and uses the id of
/// the first call. If the rescue with this id is already finished, the call does not change the log or the identity.
///
/// Use [`super::compare`] to choose the node. Stop the node before the rescue. Never start the other nodes from their old directories
/// again. The new cluster refuses these nodes. But if a majority of the old voters runs again, they continue the old cluster. Clients may
/// then use the old cluster without noticing.
///
/// # Errors
/// Fails if the directory is in use or damaged, if it does not contain the node's address, or if the id is not new. In these cases, the
/// directory is unchanged. After [`RescueError::Disk`], the rescue may be unfinished.
pub fn rescue(disk: Arc<dyn Disk>, path: &Path, cluster: ClusterId) -> Result<RescueReport, RescueError> {
    rescue_and_retire(disk, path, cluster, Retire::Nobody)
}

/// Like [`rescue`]. No node starts from the rescued directory before it names the cluster that must retire.
pub fn rescue_and_retire(
    disk: Arc<dyn Disk>,
    path: &Path,
    cluster: ClusterId,
    retire: Retire,
) -> Result<RescueReport, RescueError> {
    check_exists(&*disk, path)?;
    let _lock = directory::lock(&*disk, path)?;
    let directory_state = read_directory(&*disk, path)?;
    let Plan { rescued, entries } = plan(&directory_state, cluster)?;
    let unfinished_file = IdentityFile {
        identity: directory_state.survey.identity.clone(),
        unfinished: Some(UnfinishedTask::Rescue(rescued.identity.cluster)),
    };
    let done = IdentityFile { identity: rescued.identity.clone(), unfinished: None };
    let ledgers = directory::skips::read(&*disk, path)
        .map_err(|error| unusable(path, format!("cannot be rescued alone: {error}")))?;
    let write_all = || {
        identity::write(&*disk, path, &unfinished_file)?;
        append(&disk, path, &directory_state, entries)?;
        crate::stores::doubt_all(&*disk, path, Doubt::Rescued)?;
        MetadataFile::new(disk.clone(), path).save(&metadata(&directory_state.survey))?;
        directory::skips::carry_over(&*disk, path, ledgers)?;
        directory::fork::note(&*disk, path, retire.cluster(rescued.old_cluster).as_slice())?;
        directory::fork::end_retirement(&*disk, path)?;
        identity::write(&*disk, path, &done)
    };
    write_all().map_err(RescueError::Disk)?;
    tracing::info!(directory = %path.display(), was = %rescued.old_cluster, cluster = %rescued.identity.cluster, "rescued");
    Ok(rescued)
}

/// The planned result of a rescue.
#[derive(Debug)]
struct Plan {
    rescued: RescueReport,
    /// The vote and the entry that the rescue must write in each group. Leaves out the groups whose log already ends with this entry.
    entries: SmallMap<GroupId, (Vote, Entry)>,
}

/// Decides what the rescue must write.
fn plan(DirectoryState { survey, groups }: &DirectoryState, cluster: ClusterId) -> Result<Plan, RescueError> {
    let refused = |reason: String| unusable(&survey.directory, reason);
    if let Some(problem) = survey.problems.first() {
        return Err(refused(format!("cannot be rescued: {problem}")));
    }
    let before = &survey.identity;
    let Some((last, address)) = survey.last.zip(survey.address.as_ref()) else {
        return Err(refused(format!(
            "belongs to {}, but no membership in its log has the address of this node: choose \
             another survivor",
            before.id
        )));
    };
    let membership = single_node::membership(before.id, address);
    let fork = (groups.len() > 1).then_some(Fork::Uneven);
    let mut entries = SmallMap::new();
    for (group, GroupState { survey, .. }) in groups {
        let address = if *group == FIRST_GROUP { address } else { "" };
        let membership = single_node::membership(survey.replica, address);
        // A join writes no vote. Without one, the node would lead in a term below that of its own log.
        let has_vote = survey.vote.map(|vote| vote.term) >= survey.last.map(|last| last.term);
        if survey.membership_at != survey.last || survey.membership != membership || !has_vote {
            entries.insert(*group, next(*group, survey, &membership, fork).map_err(refused)?);
        }
    }
    let cluster = survey.unfinished.unwrap_or(cluster);
    let is_done = before.cluster == cluster && entries.is_empty();
    if !is_done && [before.cluster, before.origin()].contains(&cluster) {
        return Err(RescueError::Config(format!(
            "the rescued cluster cannot keep its old id {cluster}, since its former members use it: choose a new one"
        )));
    }
    // This directory may be an old copy. After the copy was made, the node may have used the original directory and become leader. A leader
    // of 0.2.0 creates its tokens from the number of starts. No token may be used twice, so replace that number by a random one.
    let starts = if is_done { before.starts } else { cluster.0 as u32 >> 1 };
    let identity = Identity { cluster, starts, ..before.clone() };
    let rescued = RescueReport {
        identity,
        old_cluster: before.cluster,
        entry: entries.get(&FIRST_GROUP).map_or(last, |(_, entry)| entry.id()),
        last_index: survey.last_index,
        membership,
        groups: survey.groups.iter().map(|(group, survey)| (*group, survey.last_index)).collect(),
    };
    Ok(Plan { rescued, entries })
}

/// The metadata after the rescue.
fn metadata(survey: &Survey) -> Metadata {
    let Metadata { mut replicas, directory_index, diverged, .. } =
        survey.metadata.clone().unwrap_or_default();
    replicas.retain(|group, _| survey.groups.contains_key(group));
    // A survivor may have only heard of the directory. The new cluster must then found its own.
    let directory_index = if survey.groups.contains_key(&DIRECTORY_GROUP) { directory_index } else { 0 };
    // A rescue does not repair a state that the audit has found to be wrong.
    Metadata { replicas, directory_index, diverged, ..Metadata::default() }
}

/// Creates a vote and the next entry of a group. This entry makes `membership` the membership of the group. The returned error text
/// does not name the directory. The caller puts the directory's name before this text.
fn next(
    group: GroupId,
    survey: &GroupSurvey,
    membership: &Membership,
    fork: Option<Fork>,
) -> Result<(Vote, Entry), String> {
    let last = survey.last.expect("a group that can be rescued has an entry");
    let highest_term = survey.vote.map_or(0, |vote| vote.term).max(last.term);
    let next = single_node::vote(survey.replica, highest_term, fork).zip(last.raft_index.checked_add(1));
    let (vote, raft_index) = next
        .ok_or("has reached the highest possible term or raft index: start a new cluster from a snapshot")?;
    let entry = single_node::entry(group, EntryId::new(vote.term, raft_index), membership)
        .map_err(|error| error.to_string())?;
    Ok((vote, entry))
}

/// Opens the log, which also makes the whole log durable. Then saves the votes and appends the entries.
fn append(
    disk: &Arc<dyn Disk>,
    path: &Path,
    DirectoryState { groups, .. }: &DirectoryState,
    entries: SmallMap<GroupId, (Vote, Entry)>,
) -> io::Result<()> {
    log_batch::write(disk, path, IfMissing::Refuse, |log| {
        if !groups.contains_key(&DIRECTORY_GROUP) {
            // The node may have voted in the old cluster's directory, without receiving an entry. Usually, this call writes nothing.
            log.erase(DIRECTORY_GROUP, unchecked());
        }
        for (group, (vote, entry)) in entries {
            let (state, log) = (&groups[&group], log.group(group));
            if state.snapshot.is_some() && (group == FIRST_GROUP || state.newest != Newest::Log) {
                // The node may have ended between the rename of its snapshot and the sync.
                disk.sync_dir(&path.join(directory::SNAPSHOTS).join(directory_of(group)))?;
            }
            purge_to_snapshot(&*log, state)?;
            log.save_vote(vote, unchecked())?;
            log.append(vec![entry], unchecked())?;
        }
        Ok(())
    })
}

/// If the newest snapshot is more recent than the log, purges the log up to the snapshot's last entry.
fn purge_to_snapshot(log: &dyn LogStore, state: &GroupState) -> io::Result<()> {
    let Some(snapshot) = state.snapshot.as_ref().filter(|_| state.newest != Newest::Log) else {
        return Ok(());
    };
    if state.newest == Newest::ConflictingSnapshot {
        log.truncate_after(log.state().purged)?;
    }
    log.install(snapshot.last_entry(), snapshot.numbering)?;
    log.purge(snapshot.last_entry())
}
