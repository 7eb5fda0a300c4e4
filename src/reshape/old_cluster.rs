//! Talks to the old cluster: copies its groups, and takes them through the stages of a drain. The errors are sentences.
//!
//! Each order goes to the first group before all others, with the turn after the last one that this process knows. So it
//! fails if anybody else has given an order in between, such as an abort.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use lovebird_backup::{Backup, Cluster, Folder};
use lovebird_core::format::drain::{Drain, Order, Stage};
use lovebird_core::format::versions::DRAIN_VERSION;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::{Transport, TransportError};
use lovebird_storage::Disk;

use super::files::Snapshots;
use super::unsynced::Unsynced;
use crate::clients::ClientOptions;
use crate::services::NoService;
use crate::shards::{Directory, GroupId};
use crate::status::Status;
use crate::{Client, Operator};

/// So many groups are asked at the same time.
const GROUPS_AT_ONCE: usize = 32;

/// Pause between two attempts to find a node.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Timeout for a look at a cluster whose nodes may have been stopped.
const GLANCE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const OVERTAKEN: &str = "somebody has aborted this reshape, or has begun another one";

pub(super) struct OldCluster {
    pub(super) status: Status,
    transport: Arc<dyn Transport>,
    /// Those that the operator has given, and then those of the members.
    addresses: Vec<String>,
    operator: Operator,
    backups: Cluster,
    /// The disk that takes the copies.
    disk: Arc<dyn Disk>,
    /// The last order that the first group has taken, as far as this process knows.
    order: Order,
    sender: u64,
    /// Whether this cluster has had no order. The turns continue those of the cluster that it was made from.
    was_never_drained: bool,
}

impl OldCluster {
    /// Finds the cluster. `name` may be empty.
    pub(super) async fn connect(
        name: &str,
        mut addresses: Vec<String>,
        transport: Arc<dyn Transport>,
        disk: Arc<dyn Disk>,
        patience: Duration,
    ) -> Result<OldCluster, String> {
        if addresses.is_empty() {
            return Err("a reshape needs the address of at least one node".to_owned());
        }
        let status = first_status(&Operator::over(&*transport, addresses.clone()), patience).await?;
        if !name.is_empty() && status.cluster.name != name {
            return Err(format!(
                "the nodes belong to the cluster {:?}, not to {name:?}: keep the old name in the new program (`Server::name`)",
                status.cluster.name
            ));
        }
        let backups = Cluster::new(transport.clone(), addresses.clone(), patience);
        for member in &status.members {
            if !addresses.contains(&member.address) {
                addresses.push(member.address.clone());
            }
        }
        let operator = Operator::over(&*transport, addresses.clone()).with_timeout(patience);
        let (drain, _) = operator.drain_status().await.map_err(|error| {
            let advice =
                if error.is_retryable() { "" } else { ". All its nodes must run a release that can reshape" };
            format!("cannot ask the cluster: {error}{advice}")
        })?;
        let cluster = status.cluster.id;
        let order = Order { cluster, stage: drain.stage_in(cluster), ..drain.order };
        Ok(OldCluster {
            status,
            transport,
            addresses,
            operator,
            backups,
            disk,
            order,
            sender: runtime::random_u64(),
            was_never_drained: drain.order.cluster != cluster,
        })
    }

    pub(super) async fn is_trial(&self) -> Result<bool, String> {
        if !self.status.cluster.id.began_as_trial() {
            return Ok(false);
        }
        self.operator.is_trial().await.map_err(|error| format!("cannot ask the cluster: {error}"))
    }

    /// The stage of the first group.
    pub(super) fn stage(&self) -> Stage {
        self.order.stage
    }

    /// Such a cluster needs no abort, which would raise its version.
    pub(super) fn was_never_drained(&self) -> bool {
        self.was_never_drained
    }

    /// Whether somebody else has given a later order than this process knows. Without an answer, this is `false`.
    pub(super) async fn is_overtaken(&self) -> bool {
        let Ok((Drain { order, .. }, _)) =
            self.operator.clone().with_timeout(GLANCE_TIMEOUT).drain_status().await
        else {
            return false;
        };
        order.cluster == self.order.cluster && order.turn > self.order.turn && order.sender != self.sender
    }

    /// Checks that no group is pinned, or waits for a member to switch to the version that a drain needs.
    pub(super) async fn check_versions(&self, directory: &Directory) -> Result<(), String> {
        let check = |group: GroupId| async move {
            let (label, replies) = (directory.label(group), self.operator.for_group(group).statuses().await);
            let statuses: Vec<Status> = replies.into_iter().filter_map(|(_, status)| status.ok()).collect();
            if statuses.iter().any(|status| status.hold.is_some()) {
                return Err(format!(
                    "group {label} has a version pin: end it with `lovebird versions --all --release`"
                ));
            }
            let is_due = statuses.iter().all(|status| status.versions.library < DRAIN_VERSION);
            let mut members = statuses.iter().flat_map(|status| &status.members);
            match members.find(|member| is_due && statuses.iter().all(|status| status.id != member.id)) {
                Some(absent) => Err(format!(
                    "node {} does not answer for group {label}, which needs all members to activate its library version: start or remove it",
                    absent.id
                )),
                None => Ok(()),
            }
        };
        let groups: Vec<GroupId> = [0].into_iter().chain(directory.placements.keys().copied()).collect();
        stream::iter(groups).map(check).buffered(GROUPS_AT_ONCE).try_collect().await
    }

    /// The first group and those of all names.
    pub(super) async fn groups(&self) -> Result<Vec<GroupId>, String> {
        let directory =
            self.operator.directory().await.map_err(|error| error.to_string())?.unwrap_or_default();
        let named = directory.placements.into_iter().filter(|(_, placement)| !placement.is_lost());
        Ok([0].into_iter().chain(named.map(|(group, _)| group)).collect())
    }

    /// Takes the first group into `stage`, and then each of the `others` into its own.
    pub(super) async fn enter(&mut self, stage: Stage, others: Vec<(GroupId, Stage)>) -> Result<(), String> {
        let order = Order { turn: self.order.turn + 1, sender: self.sender, stage, ..self.order };
        give(self.operator.clone(), 0, order).await?;
        (self.order, self.was_never_drained) = (order, false);
        let operator = &self.operator;
        let others = stream::iter(others).filter(|(group, _)| std::future::ready(*group != 0));
        let giving =
            others.map(|(group, stage)| give(operator.for_group(group), group, Order { stage, ..order }));
        giving.buffer_unordered(GROUPS_AT_ONCE).try_collect().await
    }

    /// The log index of the last record in each of these groups.
    pub(super) async fn ends(&self, groups: std::ops::Range<GroupId>) -> Result<Vec<u64>, String> {
        let end = |group| async move {
            let status = self.operator.for_group(group).drain_status().await;
            status.map(|(_, end)| end).map_err(|error| format!("group {group} does not answer: {error}"))
        };
        stream::iter(groups).map(end).buffered(GROUPS_AT_ONCE).try_collect().await
    }

    /// A client that can read the log of a group.
    #[cfg_attr(
        not(all(feature = "serve", not(madsim))),
        expect(dead_code, reason = "only Kafka's offsets need it")
    )]
    pub(super) fn client(&self, group: GroupId) -> Client<NoService> {
        Client::over_with(
            &*self.transport,
            self.addresses.clone(),
            ClientOptions::default().with_group(group),
        )
    }

    /// Copies the present snapshots of some groups. `is_wanted` gets the id of a group, and its label.
    pub(super) async fn copy(
        &self,
        folder: PathBuf,
        is_wanted: impl Fn(GroupId, &str) -> bool,
    ) -> Result<Snapshots, String> {
        let copied =
            lovebird_backup::copy_states(&self.backups, &Folder::new(self.disk.clone(), folder), is_wanted)
                .await;
        copied.map(|paths| Snapshots { disk: self.disk.clone(), paths }).map_err(|error| error.to_string())
    }

    pub(super) async fn back_up(
        &self,
        folder: PathBuf,
        progress: impl FnMut(usize, usize),
    ) -> Result<Backup, String> {
        let folder = Folder::new(Unsynced::over(&self.disk), folder);
        let backup = lovebird_backup::back_up(&self.backups, &folder, progress).await;
        backup.map_err(|error| format!("the backup has failed: {error}"))
    }
}

async fn give(operator: Operator, group: GroupId, order: Order) -> Result<(), String> {
    match operator.order_drain(order).await {
        Ok(taken) if taken == order => Ok(()),
        Ok(_) => Err(OVERTAKEN.to_owned()),
        Err(error) => Err(format!("group {group} has not taken its order: {error}")),
    }
}

/// The status of a member.
async fn first_status(operator: &Operator, patience: Duration) -> Result<Status, String> {
    let deadline = Instant::now() + patience;
    loop {
        let mut reasons = Vec::new();
        for (address, status) in operator.statuses().await {
            match status {
                Ok(status) if !status.members.is_empty() => return Ok(status),
                Ok(_) => reasons.push(format!("{address} belongs to no cluster yet")),
                Err(error @ TransportError::Denied(_)) => return Err(error.to_string()),
                Err(error) => reasons.push(error.to_string()),
            }
        }
        if Instant::now() >= deadline {
            return Err(format!("no node of the old cluster answers: {}", reasons.join("; ")));
        }
        runtime::sleep(RETRY_INTERVAL).await;
    }
}
