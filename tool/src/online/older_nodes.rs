//! The backup of nodes whose release cannot make a cut: a snapshot of each group, and the records of topics.
//!
//! Each group comes from its own moment. Feeds could not continue from that, so a cluster with feeds is refused.

use std::collections::BTreeSet;

use lovebird::directory::DIRECTORY_GROUP;
use lovebird::{GroupId, OperatorError};
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::ports::transport::calls::Retained;
use lovebird_storage::rescue::records::beside;

use super::export::{self, SnapshotTimeout, TASK};
use super::groups::{GroupMap, GroupState};
use super::{Cluster, records};
use crate::backup_folder::{BackupFolder, Contents, Group};
use crate::failure::Failure;
use crate::partial_file::{IfExists, PartialFile};

pub(super) struct OlderNodes<'a> {
    pub(super) cluster: &'a Cluster,
    /// The addresses of the nodes that have a leader and are caught up. There is at least one.
    pub(super) ready: &'a [String],
    pub(super) snapshot_timeout: &'a SnapshotTimeout,
    pub(super) folder: &'a BackupFolder,
}

impl OlderNodes<'_> {
    pub(super) async fn back_up(&self, mut progress: impl FnMut(usize, usize)) -> Result<Contents, Failure> {
        let mut contents = Contents::default();
        let map = self.map().await?;
        self.export(&self.ready[0], 0, "0".to_owned(), &mut contents).await?;
        let Some(map) = map else { return Ok(contents) };
        // The groups are listed after the directory is exported. So each group that it names gets a file.
        self.export_from_leader(&map, DIRECTORY_GROUP, &mut contents).await?;
        let map = self.map().await?.unwrap_or(map);
        let (lost, kept): (BTreeSet<_>, _) = map
            .further_groups()
            .filter(|group| *group != DIRECTORY_GROUP)
            .partition(|group| map.row(*group).state == GroupState::Lost);
        contents.lost = lost.into_iter().map(|group| map.directory.label(group)).collect();
        // Even an incomplete backup can be restored, so it gets all groups that answer.
        let mut outcome = Ok(());
        for (done, group) in kept.iter().enumerate() {
            progress(done, kept.len());
            outcome = outcome.and(self.export_from_leader(&map, *group, &mut contents).await);
        }
        outcome.map(|()| contents)
    }

    async fn map(&self) -> Result<Option<GroupMap>, Failure> {
        let failure = |error| self.cluster.failure(TASK, error, "status");
        let map = GroupMap::of(self.cluster, self.ready).await.map_err(failure)?;
        if map.as_ref().is_some_and(|map| map.directory.names.contains_key(FEEDS_NAME)) {
            let reason = "the cluster has feeds, and nodes of an older release: until all nodes are upgraded, \
                          make backups with the tool of that release";
            return Err(failure(OperatorError::Refused(reason.to_owned())));
        }
        Ok(map)
    }

    async fn export_from_leader(
        &self,
        map: &GroupMap,
        id: GroupId,
        contents: &mut Contents,
    ) -> Result<(), Failure> {
        let label = map.directory.label(id);
        let Some(address) = map.leader(id).and_then(|(leader, _)| map.address(leader)) else {
            let error = OperatorError::Unavailable(format!("{label} has no leader"));
            return Err(self.cluster.failure(TASK, error, "groups"));
        };
        self.export(address, id, label, contents).await
    }

    async fn export(
        &self,
        address: &str,
        id: GroupId,
        label: String,
        contents: &mut Contents,
    ) -> Result<(), Failure> {
        let broken = |error| self.cluster.failure(TASK, error, "status");
        let path = self.folder.file(id);
        let mut file = PartialFile::new(&path, IfExists::Replace)?;
        let begun = self.snapshot_timeout.export(address, &self.cluster.node(address).for_group(id)).await;
        let index = export::receive(begun.map_err(broken)?, &mut file, |_| {}, broken).await?.index;
        // The group counts as done when its snapshot has its name. So the records come before that.
        match records::retained(self.cluster, address, id).await? {
            Retained::Topic { .. } => records::copy(self.cluster, address, id, index, &beside(&path)).await?,
            Retained::BesideState => {
                contents.records_left_out.extend(label.split('/').next().map(str::to_owned))
            }
            Retained::Nothing => {}
        }
        file.verify()?;
        contents.groups.push(Group { id, label, index });
        file.finish()
    }
}
