//! Remembers which shards are down, so that requests do not wait for them again and again.
//!
//! One request names many partitions, and a connection answers one request at a time. So each wait for a shard also stops the
//! client's other partitions. After the first such wait, only a task in the background waits for that shard.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;
use lovebird_core::service::NoService;
use tokio::time::sleep;

const PROBE_PAUSE: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub(crate) struct Outages {
    node: NodeAccess,
    down: Arc<Mutex<BTreeSet<GroupId>>>,
}

impl Outages {
    pub(crate) fn new(node: NodeAccess) -> Outages {
        Outages { node, down: Arc::default() }
    }

    pub(crate) fn is_down(&self, group: GroupId) -> bool {
        self.down().contains(&group)
    }

    /// Counts a group as down until a majority of its replicas answers.
    pub(crate) fn report(&self, group: GroupId, client: &Client<NoService>) {
        if self.down().insert(group) {
            self.node.attach(runtime::spawn(self.clone().probe(group, client.clone())));
        }
    }

    async fn probe(self, group: GroupId, client: Client<NoService>) {
        while self.exists(group) && client.backlog(0, true).await.is_err() {
            sleep(PROBE_PAUSE).await;
        }
        self.down().remove(&group);
    }

    fn exists(&self, group: GroupId) -> bool {
        let Some(directory) = self.node.directory() else { return group == 0 };
        group == 0 || directory.live_names().any(|(_, name)| name.groups().contains(&group))
    }

    fn down(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.down.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
