//! Rescues a directory. Makes the node of this directory the only member of a new cluster, which continues the node's log.
//!
//! # Steps
//!
//! 1. Lock the directory and read its whole content. Return an error if anything is damaged.
//! 2. Mark the directory as unfinished in the identity file. Also write the new id of the cluster to this file. Until step 6, no node
//!    starts from this directory.
//! 3. If the newest snapshot is more recent than the log, purge the log up to the snapshot's last entry. A node does the same when it
//!    starts.
//! 4. Write a vote of the node for itself, in a term that is higher than all known terms. Then append an entry in this term that makes the
//!    node the only member.
//! 5. Delete the node's metadata about the old cluster. This metadata lists the last known start of each old member. It may also mark this
//!    directory as an older copy. With this mark, no node could start from the directory.
//! 6. Write the final identity file. It has the new id, and the directory is no longer marked as unfinished.
//!
//! Each step is durable before the next one begins. After a crash before step 2, the directory is unchanged. After a crash in a later step,
//! nodes refuse the directory until you repeat the rescue. The second attempt repeats all steps. But if the log already has the entry of
//! step 4, the second attempt does not append another one. If only the process crashed, and not the machine, some writes of the first
//! attempt may not be synced yet. So the second attempt always opens the log, because opening the log also syncs it. For the same reason,
//! the second attempt always writes the identity files of steps 2 and 6 again.

use std::io;
use std::path::Path;
use std::sync::Arc;

use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::identity::{ClusterId, Identity, Membership};
use lovebird_core::ports::log_store::{LogStore, Vote};
use lovebird_core::ports::metadata_store::{Metadata, MetadataStore};

use super::error::{RescueError, unusable};
use super::single_node::{self, write_and_wait};
use super::survey::{DirectoryState, Newest, Survey, check_exists, read_directory};
use super::{GROUP, open_log};
use crate::directory;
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
    /// The entry that makes the node the only member. It is the last entry of the log.
    pub entry: EntryId,
    /// Log index of the last record. 0 if there are no records.
    pub last_index: u64,
    /// The new membership: only this node, with its old address.
    pub membership: Membership,
}

/// Makes the node of the data directory at `path` the only member of a new cluster. The new cluster has the id `cluster` and all data of
/// the node's log and snapshots. The id must be new and random. The incarnation, the name and the initial members do not change, so you can
/// start the node with the same settings as before.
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
    check_exists(&*disk, path)?;
    let _lock = directory::lock(&*disk, path)?;
    let directory_state = read_directory(&*disk, path)?;
    let Plan { rescued, entry } = plan(&directory_state.survey, cluster)?;
    let unfinished_file = IdentityFile {
        identity: directory_state.survey.identity.clone(),
        unfinished: Some(UnfinishedTask::Rescue(rescued.identity.cluster)),
    };
    let done = IdentityFile { identity: rescued.identity.clone(), unfinished: None };
    let write_all = || {
        identity::write(&*disk, path, &unfinished_file)?;
        append(&disk, path, &directory_state, entry)?;
        MetadataFile::new(disk.clone(), path).save(&Metadata::default())?;
        identity::write(&*disk, path, &done)
    };
    write_all().map_err(RescueError::Disk)?;
    tracing::info!(directory = %path.display(), was = %rescued.old_cluster, cluster = %rescued.identity.cluster, "rescued");
    Ok(rescued)
}

/// The planned result of a rescue. The field `entry` holds a vote and a log entry, and the rescue must write both. The field is `None` if
/// the log already contains this log entry.
#[derive(Debug)]
struct Plan {
    rescued: RescueReport,
    entry: Option<(Vote, Entry)>,
}

/// Decides what the rescue must write.
fn plan(survey: &Survey, cluster: ClusterId) -> Result<Plan, RescueError> {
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
    let is_only_member = survey.membership_at == Some(last) && survey.membership == membership;
    let cluster = survey.unfinished.unwrap_or(cluster);
    let is_done = before.cluster == cluster && is_only_member;
    if !is_done && [before.cluster, before.origin()].contains(&cluster) {
        return Err(RescueError::Config(format!(
            "the rescued cluster cannot keep its old id {cluster}, since its former members use it: choose a new one"
        )));
    }
    let entry = if is_only_member { None } else { Some(next(survey, last, &membership).map_err(refused)?) };
    // This directory may be an old copy. After the copy was made, the node may have used the original directory and become leader. A leader
    // creates its tokens from the number of starts. No token may be used twice, so replace the number of starts by a random number.
    let starts = if is_done { before.starts } else { cluster.0 as u32 >> 1 };
    let identity = Identity { cluster, starts, ..before.clone() };
    let rescued = RescueReport {
        identity,
        old_cluster: before.cluster,
        entry: entry.as_ref().map_or(last, |(_, entry)| entry.id()),
        last_index: survey.last_index,
        membership,
    };
    Ok(Plan { rescued, entry })
}

/// Creates a vote and the next entry after `last`. This entry makes `membership` the membership of the cluster. The returned error text
/// does not name the directory. The caller puts the directory's name before this text.
fn next(survey: &Survey, last: EntryId, membership: &Membership) -> Result<(Vote, Entry), String> {
    let highest_term = survey.vote.map_or(0, |vote| vote.term).max(last.term);
    let next = single_node::vote(survey.identity.id, highest_term).zip(last.raft_index.checked_add(1));
    let (vote, raft_index) = next
        .ok_or("has reached the highest possible term or raft index: start a new cluster from a snapshot")?;
    let entry = single_node::entry(EntryId::new(vote.term, raft_index), membership)
        .map_err(|error| error.to_string())?;
    Ok((vote, entry))
}

/// Opens the log, which also makes the whole log durable. Then saves the vote and appends the entry, unless `entry` is `None`.
fn append(
    disk: &Arc<dyn Disk>,
    path: &Path,
    directory_state: &DirectoryState,
    entry: Option<(Vote, Entry)>,
) -> io::Result<()> {
    let log = open_log(disk, path, IfMissing::Refuse)?;
    let Some((vote, entry)) = entry else { return Ok(()) };
    if directory_state.snapshot.is_some() {
        // The node may have ended between the rename of its snapshot and the sync.
        disk.sync_dir(&path.join(directory::SNAPSHOTS).join(directory_of(GROUP)))?;
    }
    purge_to_snapshot(&*log, directory_state)?;
    write_and_wait(|done| log.save_vote(vote, done))?;
    write_and_wait(|done| log.append(vec![entry], done))
}

/// If the newest snapshot is more recent than the log, purges the log up to the snapshot's last entry.
fn purge_to_snapshot(log: &dyn LogStore, directory_state: &DirectoryState) -> io::Result<()> {
    let Some(snapshot) = directory_state.snapshot.as_ref().filter(|_| directory_state.newest != Newest::Log)
    else {
        return Ok(());
    };
    if directory_state.newest == Newest::ConflictingSnapshot {
        log.truncate_after(log.state().purged)?;
    }
    log.install(snapshot.last_entry(), snapshot.numbering)?;
    log.purge(snapshot.last_entry())
}
