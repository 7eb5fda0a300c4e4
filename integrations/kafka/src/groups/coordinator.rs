//! Finds the node that coordinates all consumer groups, and keeps them in its memory.
//!
//! That node is the leader of the group with the offsets. If the leader has no port, it is the first node that has one.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::format::identity::NodeId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::group::{Group, SESSION_MIN};
use crate::broker::Broker;
use crate::offsets::Offsets;
use crate::wire::Code;

/// The memory for the members of all groups.
const BYTES_MAX: usize = 64 << 20;

/// A waiting request looks at its group at least this often, which also keeps its member alive.
const POLL_INTERVAL: Duration = Duration::from_millis(SESSION_MIN.as_millis() as u64 / 8);

#[derive(Default)]
pub(crate) struct Groups {
    known: Mutex<Known>,
    /// Notified when a group changes its phase.
    changes: Notify,
}

#[derive(Default)]
struct Known {
    /// Another node may have coordinated in an earlier term, so the groups count only in this one.
    term: u64,
    by_id: BTreeMap<String, Group>,
}

/// This node, as the coordinator in one term.
pub(crate) struct Coordinator<'a> {
    groups: &'a Groups,
    term: u64,
}

/// The coordinator and its term, as far as this node knows.
pub(crate) async fn find(broker: &Broker, offsets: &Client<Offsets>) -> Option<(NodeId, u64)> {
    broker.has_leader().then_some(())?;
    let status = offsets.replica_status().await.ok()?;
    let leader = status.leader?;
    if leader == broker.node.id() {
        return Some((leader, status.term));
    }
    let serving = broker.peers().await.serving;
    let node = if serving.contains(&leader) { leader } else { *serving.first()? };
    Some((node, status.term))
}

impl<'a> Coordinator<'a> {
    /// Fails unless this node coordinates.
    pub(crate) async fn here(broker: &'a Broker, offsets: &Client<Offsets>) -> Result<Self, Code> {
        let groups = &broker.consumer_groups;
        match find(broker, offsets).await {
            Some((node, term)) if node == broker.node.id() => Ok(Coordinator { groups, term }),
            _ => {
                groups.known().by_id.clear();
                Err(Code::NotCoordinator)
            }
        }
    }

    /// Runs `step` on a group. An unknown one has no members.
    pub(super) fn with<T>(&self, id: &str, step: impl FnOnce(&mut Group, Instant) -> T) -> T {
        let mut known = self.known();
        let group = known.by_id.entry(id.to_owned()).or_default();
        let phase = group.phase;
        let now = Instant::now();
        group.tick(now);
        let result = step(group, now);
        if group.phase != phase {
            self.groups.changes.notify_waiters();
        }
        if group.members.is_empty() {
            known.by_id.remove(id);
        }
        result
    }

    /// The id and the protocol type of each group that has members.
    pub(super) fn active(&self) -> BTreeMap<String, String> {
        self.swept().by_id.iter().map(|(id, group)| (id.clone(), group.protocol_type.clone())).collect()
    }

    pub(crate) fn has_members(&self, id: &str) -> bool {
        self.with(id, |group, _| !group.members.is_empty())
    }

    pub(super) fn check_room(&self, bytes: usize) -> Result<(), Code> {
        if self.swept().by_id.values().map(Group::bytes).sum::<usize>() + bytes > BYTES_MAX {
            lovebird_core::throttled!(
                warn,
                "the members of Kafka's consumer groups take all of their {} MiB",
                BYTES_MAX >> 20
            );
            return Err(Code::GroupMaxSizeReached);
        }
        Ok(())
    }

    fn swept(&self) -> MutexGuard<'_, Known> {
        let mut known = self.known();
        let now = Instant::now();
        known.by_id.retain(|_, group| {
            group.tick(now);
            !group.members.is_empty()
        });
        known
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        let mut known = self.groups.known();
        if known.term < self.term {
            *known = Known { term: self.term, by_id: BTreeMap::new() };
        }
        known
    }
}

impl Groups {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Repeats `step` until it is ready, or until this node no longer coordinates.
pub(super) async fn wait<T>(
    broker: &Broker,
    offsets: &Client<Offsets>,
    id: &str,
    mut step: impl FnMut(&mut Group, Instant) -> Poll<Result<T, Code>>,
) -> Result<T, Code> {
    loop {
        let changed = broker.consumer_groups.changes.notified();
        if let Poll::Ready(result) = Coordinator::here(broker, offsets).await?.with(id, &mut step) {
            return result;
        }
        let _ = timeout(POLL_INTERVAL, changed).await;
    }
}
