//! Keeps an old cluster from serving beside the one that a restore or a rescue has put in its place.
//!
//! 1. The import or the rescue notes which cluster the new one replaces. Its first node stores that.
//! 2. Each node that joins the new cluster copies that record.
//! 3. A node that misses its peers, or finds another cluster at their addresses, asks those where they come from.
//! 4. If one of them replaces its own cluster, the node marks its directory and stops.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use lovebird_core::error::StartError;
use lovebird_core::format::fork::{Ancestry, ForkRecord};
use lovebird_core::format::identity::{ClusterId, Identity};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Transport, calls};
use lovebird_storage::fork;

use super::{AnyNode, FIRST_GROUP, Host};

/// A node looks for silent peers at this interval, and waits as long for their answers.
const INTERVAL: Duration = Duration::from_secs(2);

impl Host {
    /// The data directory's record of the clusters that this one replaces. A node with an empty log takes it from its `contacts`.
    pub(super) async fn fork_record(
        &self,
        transport: &dyn Transport,
        identity: &Identity,
        contacts: Option<&[String]>,
    ) -> Result<Option<ForkRecord>, StartError> {
        // Only a fork gives a cluster another id than its first one.
        if identity.cluster == identity.origin() {
            return Ok(None);
        }
        let stored = self.on_disk(|disk, path| fork::read(&*disk, path)).await;
        let Some(contacts) = contacts.filter(|_| stored.is_none()) else { return Ok(stored) };
        let answers = self.ask_for_ancestry(transport, contacts).await;
        let told = answers.into_iter().filter(|it| it.cluster == identity.cluster).find_map(|it| it.fork);
        if let Some(record) = told.clone() {
            let noting = self.on_disk(move |disk, path| fork::note(&*disk, path, &record.replaces));
            noting.await.map_err(StartError::Storage)?;
        }
        Ok(told)
    }

    /// Retires the directory if a node at one of these addresses replaces the cluster `own`. The error says so.
    pub(super) async fn retire_if_replaced(
        &self,
        transport: &dyn Transport,
        own: ClusterId,
        addresses: &[String],
    ) -> Result<(), String> {
        let answers = self.ask_for_ancestry(transport, addresses).await;
        let mut records = answers.into_iter().filter(|it| it.cluster != own).filter_map(|it| it.fork);
        if !records.any(|record| record.replaces.contains(&own)) {
            return Ok(());
        }
        if let Err(error) = self.on_disk(|disk, path| fork::retire(&*disk, path)).await {
            tracing::warn!(%error, "cannot mark the data directory as retired, so do not start this node on it again");
        }
        Err(fork::retirement(&self.config.data_dir))
    }

    /// Whether this cluster replaces `other`, whose nodes will then retire. They are not asked, because they may just have done so.
    pub(super) async fn replaces(&self, other: ClusterId) -> bool {
        let record = self.on_disk(|disk, path| fork::read(&*disk, path)).await;
        record.is_some_and(|record| record.replaces.contains(&other))
    }

    /// Starts the task that stops `node` when it meets the cluster that replaces its own. A follower leaves the search to its leader, and
    /// searches itself once that leader has retired and is silent.
    pub(super) fn watch_for_successor(&self, node: &AnyNode, own: ClusterId) {
        let host = self.clone();
        let watched = node.access();
        node.attach(runtime::spawn(async move {
            let transport = host.platform.transport();
            loop {
                runtime::sleep(INTERVAL).await;
                let addresses = watched.silent_members(INTERVAL);
                if let Err(reason) = host.retire_if_replaced(&*transport, own, &addresses).await {
                    return watched.fail(reason);
                }
            }
        }));
    }

    /// The answers of the nodes whose cluster has this one's name.
    async fn ask_for_ancestry(&self, transport: &dyn Transport, addresses: &[String]) -> Vec<Ancestry> {
        let asked = BTreeSet::from_iter(addresses).into_iter().map(|address| async move {
            let endpoint = transport.endpoint(address);
            runtime::timeout(INTERVAL, calls::ancestry(&*endpoint, FIRST_GROUP)).await.ok()?.ok()
        });
        join_all(asked).await.into_iter().flatten().filter(|it| it.name == self.config.cluster).collect()
    }
}
