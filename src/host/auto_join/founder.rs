//! Lets the founder of a cluster wait for `init`, although it does not join automatically.
//!
//! Only the initial member with the lowest id can form a cluster. So the other nodes start as usual, and wait for that one.

use lovebird_core::error::{StartError, Stopped};
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Transport;
use lovebird_storage::DataDirectory;
use lovebird_storage::joining::is_unfinished;
use lovebird_storage::repair::was_emptied;

use super::PAUSE;
use super::entrance::{ATTEMPTS_PER_WARNING, PATIENCE_MAX};
use super::plan::Obstacle;
use super::survey::Survey;
use crate::host::Host;

impl Host {
    /// Whether this node would form a cluster on an empty disk, but only an operator may decide that.
    pub(in crate::host) fn needs_init(&self) -> bool {
        let is_founder = self.config.members.keys().next() == Some(&self.config.id);
        is_founder && self.config.if_empty() == IfEmpty::Form && self.platform.needs_init()
    }

    /// Whether nothing shows that a node has ever used the data directory.
    pub(in crate::host) async fn is_unused(&self) -> Result<bool, StartError> {
        let exists = self.on_disk(|disk, path| DataDirectory::exists(&*disk, path)).await?;
        Ok(!exists && !self.on_disk(|disk, path| was_emptied(&*disk, path)).await?)
    }

    /// Waits for as long as it takes, and writes nothing. Returns true after `init`, and false if the directory has got data.
    pub(in crate::host) async fn wait_for_init(&self, transport: &dyn Transport) -> Result<bool, StartError> {
        let mut attempts = 0;
        loop {
            if self.take_init_request().await? {
                return Ok(true);
            }
            if self.is_unused().await? {
                self.check_nobody_has_data(&Survey::take(&self.config, transport, 1).await)?;
            } else if !self.on_disk(|disk, path| is_unfinished(&*disk, path)).await {
                // An import releases its lock a moment after it has finished.
                runtime::sleep(PAUSE).await;
                return Ok(false);
            }
            if attempts == 0 {
                tracing::warn!(
                    "this node waits for its cluster: {}. If the cluster has lost only this disk, start this node with --replace and \
                     --join (`NodeBuilder::replace`, `NodeBuilder::join`)",
                    Obstacle::NoCluster
                );
            }
            attempts = (attempts + 1) % ATTEMPTS_PER_WARNING;
            runtime::sleep(PAUSE).await;
            if !self.platform.is_start_wanted() {
                return Err(StartError::Stopped(Stopped::Shutdown));
            }
        }
    }

    /// Decides for a directory without entries that an earlier start has left. An `init` serves for one start only, so the node may
    /// at most follow a cluster that has accepted this `disk` already.
    pub(in crate::host) async fn without_init(
        &self,
        transport: &dyn Transport,
        disk: RaftId,
    ) -> Result<IfEmpty, StartError> {
        let survey = Survey::take(&self.config, transport, PATIENCE_MAX).await;
        if survey.lists(disk) {
            return Ok(IfEmpty::Wait);
        }
        self.check_nobody_has_data(&survey)?;
        Err(StartError::Config(format!(
            "{} has no data, because an earlier start has ended before a cluster was formed. If this is the wrong directory, or its \
             volume is not mounted, correct that. To form a new cluster, empty the directory, and run `init` for it",
            self.config.data_dir.display()
        )))
    }

    fn check_nobody_has_data(&self, survey: &Survey) -> Result<(), StartError> {
        let Some(answer) = survey.answers.iter().find(|answer| answer.has_data()) else { return Ok(()) };
        let node = self.config.id;
        let cluster = self.config.cluster.clone();
        let ours = ClusterId::of(&cluster, &self.config.members.keys().copied().collect());
        if answer.cluster.id != ours {
            return Err(StartError::ForeignPeer {
                peer: answer.node,
                theirs: answer.cluster.id,
                theirs_name: answer.cluster.name.clone(),
                ours,
                ours_name: cluster,
            });
        }
        Err(match answer.members.keys().find(|member| member.node == node) {
            Some(known) => StartError::DiskLost {
                node,
                peer: answer.node,
                address: answer.address.clone(),
                cluster,
                known_as: known.to_string(),
            },
            None => StartError::Removed { node, peer: answer.node, cluster, is_replaced: false },
        })
    }
}
