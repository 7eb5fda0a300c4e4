//! Fills a [`BackupFolder`] with the snapshots of all groups.
//!
//! The directory comes first, and the list of groups is taken after that. So the backup has a file for each group that its directory
//! names. The other groups follow in the stages that `lovebird_feeds::backup` needs. A group that fails does not hold up the others
//! of its stage, and is tried again in the next round.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use lovebird::directory::DIRECTORY_GROUP;
use lovebird::{Directory, GroupId, NodeId, Operator, OperatorError, ReplicaActivity, ReplicaStatus};
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_feeds::backup::{Feeds, holding};
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::snapshot::rewrite;
use serde_json::json;

use super::map::{GroupMap, GroupState, INTERVAL};
use crate::backup_folder::{BackupFolder, failed};
use crate::failure::Failure;
use crate::online::Cluster;
use crate::online::export::{self, SnapshotTimeout, TASK};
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
}

/// Exports all groups. Returns the directory that lists them, and a sentence for each feed that may not continue after a restore.
pub(crate) async fn backup(
    backup: GroupBackup<'_>,
    output: &mut Output,
) -> Result<(Directory, Vec<String>), Failure> {
    let map = backup.insist(async || backup.export_directory().await).await?;
    let kept = map.further_groups().filter(|group| map.row(*group).state != GroupState::Lost);
    let groups: Vec<GroupId> = [0].into_iter().chain(kept).collect();
    let registry =
        map.directory.names.get(FEEDS_NAME).map(|name| name.first).filter(|id| groups.contains(id));
    let left_out = match registry {
        Some(registry) => backup.export_with_feeds(&map.directory, registry, &groups, output).await?,
        None => backup.export_stage(&groups, groups.len(), output).await.map(|()| Vec::new())?,
    };
    Ok((map.directory, left_out))
}

impl GroupBackup<'_> {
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
            let ends =
                self.folder.inspect()?.into_iter().map(|(id, file)| (id, file.meta.numbering)).collect();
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
        for (node, address) in sources(map, group, self.ready) {
            match self.export_from(address, group).await {
                Ok(()) => return Ok(*node),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn export_from(&self, address: &str, group: GroupId) -> Result<(), Failure> {
        let broken = |error| self.cluster.failure(TASK, error, "groups");
        let mut file = PartialFile::new(&self.folder.file(group), IfExists::Replace)?;
        let begun = self.snapshot_timeout.export(address, &self.cluster.node(address).for_group(group)).await;
        export::receive(begun.map_err(broken)?, &mut file, |_| {}, broken).await?;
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
