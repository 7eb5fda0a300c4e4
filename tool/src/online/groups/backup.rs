//! Fills a [`BackupFolder`] with the snapshots of all groups, and the records of topics.
//!
//! The directory comes first, and the list of groups is taken after that. So the backup has a file for each group that its directory
//! names. The other groups follow in the stages that `lovebird_feeds::backup` needs. A group that fails does not hold up the others
//! of its stage, and is tried again in the next round.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lovebird::directory::DIRECTORY_GROUP;
use lovebird::{Directory, GroupId, NodeId, Operator, OperatorError, ReplicaActivity, ReplicaStatus};
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::Transport;
use lovebird_core::ports::transport::calls::{self, Retained};
use lovebird_feeds::backup::{Feeds, JOBS_NAME, holding};
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::rescue::records::beside;
use lovebird_storage::snapshot::rewrite;
use serde_json::json;

use super::map::{GroupMap, GroupState, INTERVAL};
use crate::backup_folder::{BackupFolder, failed};
use crate::failure::Failure;
use crate::online::export::{self, SnapshotTimeout, TASK};
use crate::online::{Cluster, records};
use crate::output::{Answer, Output};
use crate::partial_file::{IfExists, PartialFile};
use crate::render;

/// Number of groups that the tool exports at the same time. Each export costs its node a snapshot.
const GROUPS_AT_ONCE: usize = 4;

/// Shortest time without progress after which a backup fails.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// One attempt to complete a backup.
pub(crate) struct GroupBackup<'a> {
    pub(crate) cluster: &'a Cluster,
    /// The addresses of the cluster's nodes that answer.
    pub(crate) addresses: &'a [String],
    /// The nodes that have a leader and are caught up, the best first. Only they deliver snapshots.
    pub(crate) ready: &'a [(NodeId, String)],
    pub(crate) snapshot_timeout: &'a SnapshotTimeout,
    pub(crate) folder: &'a BackupFolder,
    pub(crate) notes: &'a RefCell<Notes>,
}

/// What a backup learns about groups with a retention.
#[derive(Default)]
pub(crate) struct Notes {
    /// The names that have a retention, but are no topics.
    pub(crate) records_left_out: BTreeSet<String>,
    /// The log time of the last copied record of each topic's group.
    last_times: BTreeMap<GroupId, u64>,
}

/// Exports all groups. Returns the directory that lists them, and a sentence for each feed that may not continue after a restore.
pub(crate) async fn backup(
    backup: GroupBackup<'_>,
    output: &mut Output,
) -> Result<(Directory, Vec<String>), Failure> {
    // Even without an answer, the incomplete backup gets all groups that answer.
    let jobs = backup.insist(async || backup.last_change_of_jobs().await).await;
    let map = backup.insist(async || backup.export_directory().await).await?;
    let kept = map.further_groups().filter(|group| map.row(*group).state != GroupState::Lost);
    let groups: Vec<GroupId> = [0].into_iter().chain(kept).collect();
    let registry =
        map.directory.names.get(FEEDS_NAME).map(|name| name.first).filter(|id| groups.contains(id));
    let left_out = match registry {
        Some(registry) => backup.export_with_feeds(&map.directory, registry, &groups, output).await?,
        None => backup.export_stage(&groups, groups.len(), output).await.map(|()| Vec::new())?,
    };
    if backup.insist(async || backup.last_change_of_jobs().await).await? != jobs? {
        let reason = "a job was changed during the backup: run it again".to_owned();
        return Err(backup.cluster.failure(TASK, OperatorError::Refused(reason), "jobs"));
    }
    Ok((map.directory, left_out))
}

impl GroupBackup<'_> {
    /// The log index of the last committed record of the jobs' own group. 0 if there is no such group.
    async fn last_change_of_jobs(&self) -> Result<u64, Failure> {
        let map = self.map().await?;
        let group = map.directory.names.get(JOBS_NAME).map(|name| name.first);
        let Some(group) = group.filter(|group| map.row(*group).state != GroupState::Lost) else {
            return Ok(0);
        };
        for (_, address) in sources(&map, group, self.ready) {
            let (node, timeout) =
                (self.cluster.transport.endpoint(address), self.cluster.timeout.max(TIMEOUT_MIN));
            if let Ok(Ok(log)) = runtime::timeout(timeout, calls::backlog(&*node, group, 0, true)).await {
                return Ok(log.end.index());
            }
        }
        Err(self.unavailable(format!("{JOBS_NAME} has no leader, or no node that is caught up")))
    }

    async fn export_directory(&self) -> Result<GroupMap, Failure> {
        let source = self.export(&self.map().await?, DIRECTORY_GROUP).await?;
        let map = self.map().await?;
        if !map.nodes.contains_key(&source) {
            // The other nodes may have an older directory, which lacks a name.
            return Err(self.unavailable(format!("node {source} does not answer any more")));
        }
        Ok(map)
    }

    async fn export_with_feeds(
        &self,
        directory: &Directory,
        registry: GroupId,
        groups: &[GroupId],
        output: &mut Output,
    ) -> Result<Vec<String>, Failure> {
        let (addresses, path) =
            (self.ready.iter().map(|(_, address)| address.clone()), self.folder.file(registry));
        let operator = Operator::over(&self.cluster.transport, addresses).with_timeout(self.cluster.timeout);
        let exports = async {
            let mut outcome = self.export_stage(&[registry], groups.len(), output).await;
            let read = || Feeds::read(&rewrite::state(&ReadOnlyDisk, &path)?);
            let mut feeds =
                if outcome.is_ok() { read().map_err(failed("read", &path))? } else { Feeds::default() };
            // Even an incomplete backup can be restored, so it gets all groups that answer.
            for stage in feeds.stages(directory, groups.iter().copied().filter(|group| *group != registry)) {
                outcome = outcome.and(self.export_stage(&stage, groups.len(), output).await);
            }
            outcome?;
            let mut ends: BTreeMap<_, _> =
                self.folder.inspect()?.into_iter().map(|(id, file)| (id, file.meta.numbering)).collect();
            // A restored topic recognizes a position by the time of its record, not by that of the snapshot.
            for (id, end) in &mut ends {
                end.time = self.notes.borrow().last_times.get(id).copied().unwrap_or(end.time);
            }
            Ok::<_, Failure>((feeds.carry(&operator, directory, &ends).await, feeds))
        };
        let (left_out, feeds) = holding(&operator, exports).await?;
        let bytes = feeds.write().and_then(|state| rewrite::with_state(&ReadOnlyDisk, &path, &state));
        let mut file = PartialFile::new(&path, IfExists::Replace)?;
        file.write(&bytes.map_err(failed("write", &path))?)?;
        file.verify()?;
        file.finish().map(|()| left_out)
    }

    async fn export_stage(
        &self,
        groups: &[GroupId],
        total: usize,
        output: &mut Output,
    ) -> Result<(), Failure> {
        self.insist(async || self.round(groups, total, output).await).await
    }

    /// Repeats a step until it succeeds, or until the folder has gained no file for the whole timeout.
    async fn insist<T>(&self, mut step: impl AsyncFnMut() -> Result<T, Failure>) -> Result<T, Failure> {
        let timeout = self.cluster.timeout.max(TIMEOUT_MIN);
        let (mut deadline, mut most) = (Instant::now() + timeout, 0);
        loop {
            let failure = match step().await {
                Err(failure @ Failure::Cluster { error: OperatorError::Unavailable(_), .. }) => failure,
                ended => return ended,
            };
            let done = self.folder.groups()?.len();
            if done > most {
                (deadline, most) = (Instant::now() + timeout, done);
            }
            if Instant::now() >= deadline {
                return Err(failure);
            }
            runtime::sleep(INTERVAL).await;
        }
    }

    /// Tries once each of these groups that the folder lacks. `total` counts the groups of all stages.
    async fn round(&self, groups: &[GroupId], total: usize, output: &mut Output) -> Result<(), Failure> {
        let (map, present) = (self.map().await?, self.folder.groups()?);
        let groups = groups.iter().copied().filter(|group| !present.contains_key(group));
        // A name may be deleted during the backup. Its missing groups then count as lost.
        let groups = groups.filter(|group| map.directory.deleted_name_of(*group).is_none());
        // The directory does not count.
        let (mut done, mut failed, mut first_reason) = (present.len().saturating_sub(1), Vec::new(), None);
        let listed = &map;
        let mut exports = stream::iter(groups)
            .map(|group| async move { (group, self.export(listed, group).await) })
            .buffer_unordered(GROUPS_AT_ONCE);
        while let Some((group, outcome)) = exports.next().await {
            match outcome {
                Ok(_) => done += 1,
                Err(Failure::Cluster { error: OperatorError::Unavailable(reason), .. }) => {
                    failed.push(map.directory.label(group));
                    first_reason.get_or_insert(reason);
                }
                Err(failure) => return Err(failure),
            }
            let json = json!({ "groups_done": done, "groups": total });
            output.progress(&Answer { text: format!("{done} of {total} groups"), json });
        }
        let Some(reason) = first_reason else { return Ok(()) };
        Err(self.unavailable(format!(
            "{} is incomplete, and lacks {} ({reason})",
            self.folder.path().display(),
            render::first_few(&failed)
        )))
    }

    async fn map(&self) -> Result<GroupMap, Failure> {
        let map = GroupMap::of(self.cluster, self.addresses).await;
        let map = map.map_err(|error| self.cluster.failure(TASK, error, "status"))?;
        map.ok_or_else(|| self.unavailable("the nodes do not show their groups any more".to_owned()))
    }

    fn unavailable(&self, reason: String) -> Failure {
        self.cluster.failure(TASK, OperatorError::Unavailable(reason), "groups")
    }

    /// Writes the file of one group. Returns the node that has delivered it.
    async fn export(&self, map: &GroupMap, group: GroupId) -> Result<NodeId, Failure> {
        let label = map.directory.label(group);
        let mut failure = self.unavailable(format!("{label} has no leader, or no node that is caught up"));
        // After damage, one replica of a topic may lack records that the others have. So a topic's replicas are compared first.
        let mut of_topic = Vec::new();
        for (node, address) in sources(map, group, self.ready) {
            let exported = match records::retained(self.cluster, address, group).await {
                Ok(Retained::Topic { first, .. }) => {
                    of_topic.push((first, node, address));
                    continue;
                }
                Ok(retained) => {
                    let name =
                        map.directory.name_of(group).filter(|_| matches!(retained, Retained::BesideState));
                    self.notes.borrow_mut().records_left_out.extend(name.map(|(name, _)| name.clone()));
                    self.export_from(address, group, false).await
                }
                Err(error) => Err(error),
            };
            match exported {
                Ok(()) => return Ok(*node),
                Err(error) => failure = error,
            }
        }
        of_topic.sort_by_key(|(first, ..)| *first);
        for (_, node, address) in of_topic {
            match self.export_from(address, group, true).await {
                Ok(()) => return Ok(*node),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn export_from(&self, address: &str, group: GroupId, is_topic: bool) -> Result<(), Failure> {
        let broken = |error| self.cluster.failure(TASK, error, "groups");
        let mut file = PartialFile::new(&self.folder.file(group), IfExists::Replace)?;
        let begun = self.snapshot_timeout.export(address, &self.cluster.node(address).for_group(group)).await;
        let last = export::receive(begun.map_err(broken)?, &mut file, |_| {}, broken).await?.index;
        // The group counts as done when its snapshot has its name. So the records come before that.
        if is_topic {
            let path = beside(&self.folder.file(group));
            match records::copy(self.cluster, address, group, last, &path).await? {
                Some(time) => self.notes.borrow_mut().last_times.insert(group, time),
                None => self.notes.borrow_mut().last_times.remove(&group),
            };
        }
        // The other exports continue meanwhile.
        runtime::blocking(move || file.verify().and_then(|()| file.finish())).await
    }
}

/// The ready nodes whose replica has applied as much as the leader. Followers come first, to spare the leader.
fn sources<'a>(map: &GroupMap, group: GroupId, ready: &'a [(NodeId, String)]) -> Vec<&'a (NodeId, String)> {
    if group == 0 {
        return ready.iter().collect();
    }
    let Some((leader, ReplicaStatus { applied, term, .. })) = map.leader(group) else { return Vec::new() };
    let is_current = |replica: &ReplicaStatus| {
        replica.applied >= *applied
            && replica.term == *term
            && !matches!(replica.activity, ReplicaActivity::Stopped(_))
    };
    let holds = |node| map.replicas(group).any(|(holder, replica)| holder == node && is_current(replica));
    let mut sources: Vec<_> = ready.iter().filter(|(node, _)| holds(*node)).collect();
    sources.sort_by_key(|(node, _)| *node == leader);
    sources
}

#[cfg(test)]
mod tests {
    use super::super::map::tests::{quiet_map, replica};
    use super::*;

    #[test]
    fn a_snapshot_comes_only_from_a_replica_that_is_up_to_date() {
        let (mut map, ready) = (quiet_map(1), [1, 2, 3].map(|node| (node, String::new())));
        let nodes =
            |map: &GroupMap| sources(map, 2, &ready).iter().map(|(node, _)| *node).collect::<Vec<_>>();
        assert_eq!(nodes(&map), [2, 3, 1]);
        replica(&mut map, 2, 2).applied -= 1;
        assert_eq!(nodes(&map), [3, 1]);
        replica(&mut map, 1, 2).leader = None;
        assert!(nodes(&map).is_empty());
    }
}
