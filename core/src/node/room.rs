//! Watches the [room](crate::ports::room) on the node's disk. A node that lacks room tells its operator and the other
//! nodes, lets the holds on its logs yield, and hands its leaderships to nodes that have room.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;

use super::Node;
use super::handler::Handler;
use super::lifecycle::UntypedNode;
use crate::collections::SmallMap;
use crate::format::identity::{GroupId, NodeId, RaftId};
use crate::instance::{Instance, Servers};
use crate::monitoring::metrics;
use crate::monitoring::troubles::Trouble;
use crate::peers::shortage::Shortage;
use crate::ports::extension::Holder;
use crate::ports::room::{Measurement, Room};
use crate::ports::runtime::{self, join_all, lock};
use crate::ports::transport::{Route, TransportError, TransportResult, calls};
use crate::service::panics::contain;

/// The time between two looks at the disk.
const INTERVAL: Duration = Duration::from_secs(1);

/// The holds of all groups are decided again when the spare room has shrunk by one part in this many.
const REVIEW_DIVISOR: u64 = 8;

/// The number of groups that hand over their leadership at the same time.
const HAND_OVERS_AT_ONCE: usize = 32;

const COPIES_ALARM: &str = "room for copies";
const NO_ROOM_FOR_COPIES: &str = "the disk has no room for two copies of its largest store, so a backup or `lovebird repair` may fail, \
     and a store that is outdated or damaged may have to be deleted before it is replaced: enlarge the disk by three times that store's file";

impl<S> Node<S> {
    /// The ledger of this node's disk. Use it for large files of your own, such as uploads, so that they never
    /// take the room that the node needs.
    pub fn room(&self) -> Room {
        self.inner.first.room.clone()
    }

    /// The [available bytes](Room::available_bytes) that a majority of the voters has. Check this before a series of commands that needs
    /// much room on every node, such as an import. `None` if no majority answers.
    pub async fn available_bytes_of_majority(&self) -> Option<u64> {
        available_bytes_of_majority(&self.inner.first).boxed().await
    }
}

impl UntypedNode {
    /// Starts the tasks of this module, unless the disk does not tell its free space.
    pub(super) fn watch_room(&self) {
        if self.first.room.measure().is_some() {
            self.life.tasks.add(runtime::spawn(keep_reporting(self.first.clone(), self.servers())));
            self.life.tasks.add(runtime::spawn(keep_relieving(self.first.clone(), self.servers())));
        }
    }
}

impl Handler {
    pub(super) async fn holds(&self, _: GroupId) -> TransportResult<Vec<(String, u64)>> {
        self.running()?;
        let mut all = vec![self.servers.clone()];
        all.extend(self.groups.upgrade().iter().flat_map(|groups| groups.replicas.servers()));
        let holders = holders(&self.instance, &all);
        Ok(holders.into_iter().map(|(holder, bytes)| (holder.to_string(), bytes)).collect())
    }

    pub(super) async fn available_bytes(&self, _: Route) -> TransportResult<u64> {
        Ok(available_bytes(&self.instance).await)
    }

    pub(super) async fn report_shortage(&self, route: Route, shortage: u8) -> TransportResult<()> {
        let shortage = Shortage::ALL.get(usize::from(shortage)).copied().unwrap_or(Shortage::Full);
        if self.instance.consensus.membership().members.contains_key(&route.from) {
            self.instance.peers.shortages.hear(route.from.node, shortage);
        }
        Ok(())
    }

    pub(super) async fn report_refusal(&self, route: Route) -> TransportResult<()> {
        if self.instance.consensus.membership().members.contains_key(&route.from) {
            self.instance.peers.shortages.hear_of_refusal(route.from.node);
        }
        Ok(())
    }

    pub(super) async fn open_reserve(&self, _: Route) -> TransportResult<()> {
        self.instance.peers.shortages.open_reserve();
        // The operator's next command must find a leader that knows of the room.
        tell_others(&self.instance).await;
        match self.instance.peers.shortages.as_follower() {
            Shortage::None => Ok(()),
            _ => Err(TransportError::refusal("the reserve is spent")),
        }
    }

    pub(super) async fn use_reserve(&self, _: GroupId) -> TransportResult<Result<Vec<NodeId>, String>> {
        self.running()?;
        let peers = &self.instance.peers;
        let membership = &self.instance.consensus.membership();
        let asked = membership.members.keys().copied().map(|id| async move {
            if id == peers.local() {
                return self.open_reserve(peers.route(id)).await.ok().map(|()| id.node);
            }
            let endpoint = peers.endpoint_of(id, membership);
            let opened =
                peers.in_time(id, INTERVAL * 2, calls::open_reserve(&*endpoint, peers.route(id))).await;
            matches!(opened, Ok(Ok(()))).then_some(id.node)
        });
        let asked: Vec<_> = asked.collect();
        let opened: Vec<NodeId> = join_all(asked).await.into_iter().flatten().collect();
        Ok(match membership.is_majority(|id| opened.contains(&id.node)) {
            true => Ok(opened),
            false => Err("no majority of the nodes answers and has a reserve left: enlarge their disks, or remove other files".to_owned()),
        })
    }
}

async fn available_bytes(instance: &Instance) -> u64 {
    let room = instance.room.clone();
    runtime::blocking(move || room.available_bytes()).await
}

async fn available_bytes_of_majority(first: &Instance) -> Option<u64> {
    let peers = &first.peers;
    let membership = &first.consensus.membership();
    let asked = membership.members.keys().copied().map(|id| async move {
        if id == peers.local() {
            return Some((id, available_bytes(first).await));
        }
        let endpoint = peers.endpoint_of(id, membership);
        let asking = calls::available_bytes(&*endpoint, peers.route(id));
        Some((id, peers.in_time(id, INTERVAL * 2, asking).await.ok()?.ok()?))
    });
    let asked: Vec<_> = asked.collect();
    let answers: SmallMap<RaftId, u64> = join_all(asked).await.into_iter().flatten().collect();
    let majority_has = |bytes: &u64| membership.is_majority(|id| answers.get(&id) >= Some(bytes));
    answers.values().copied().filter(majority_has).max()
}

/// The room that each holder takes in these groups together. The usual holders are worth naming only if they help to fill the disk.
fn holders(first: &Instance, all: &[Arc<Servers>]) -> SmallMap<Holder, u64> {
    let mut sums: SmallMap<Holder, u64> = SmallMap::new();
    for (holder, bytes) in all.iter().flat_map(|servers| servers.instance.snapshots.holds.holders()) {
        *sums.entry(holder).or_default() += bytes;
    }
    let tight_disk = first.room.latest().filter(|_| first.peers.shortages.is_tight());
    sums.retain(|holder, bytes| !holder.is_usual() || tight_disk.is_some_and(|disk| *bytes > disk.floor()));
    sums
}

async fn keep_reporting(first: Arc<Instance>, all: impl Fn() -> Vec<Arc<Servers>>) {
    let shortages = &first.peers.shortages;
    let mut before = Shortage::None;
    while first.stop.get().is_none() {
        shortages.measure().await;
        let is_scarce = shortages.is_tight() || shortages.exist();
        let mut held = if is_scarce { holders(&first, &all()) } else { SmallMap::new() };
        held.retain(|_, bytes| *bytes > 0);
        *lock(&shortages.holders) = held.into_keys().collect();
        let shortage = shortages.own();
        // The program's exporter or subscriber may panic. The monitor reports that.
        let _ = contain(|| set_gauges(&first, shortage));
        let _ = contain(|| show_room_for_copies(&first, &all()));
        if shortage.max(before) > Shortage::None {
            tell_others(&first).await;
        }
        before = shortage;
        let _ = runtime::timeout(INTERVAL, shortages.changed.notified()).await;
    }
}

fn set_gauges(first: &Instance, shortage: Shortage) {
    let telemetry = first.replica.telemetry();
    telemetry.labels.gauge(metrics::DISK_SHORTAGE).set(shortage as u8);
    telemetry.labels.gauge(metrics::DISK_RESERVED_BYTES).set(first.room.job_bytes() as f64);
}

/// A repair needs room for an image and for the store that it becomes. A backup of a large database needs as much. Shards are
/// copied one at a time if room is short, so only the largest store counts.
fn show_room_for_copies(first: &Instance, all: &[Arc<Servers>]) {
    // A copy that is being made takes the very room that is kept for it.
    let Some(disk) = first.room.latest().filter(|_| first.room.job_bytes() == 0) else { return };
    // A copy also has the pages that deleted rows have left.
    let sizes = all.iter().map(|servers| {
        let Instance { replica, group, .. } = &*servers.instance;
        replica.telemetry().store_bytes.load(Ordering::Relaxed) + first.room.reusable_bytes_of(*group)
    });
    let needed = 2 * sizes.max().unwrap_or(0);
    let spare = disk.bytes_for_copies();
    let telemetry = first.replica.telemetry();
    if needed > spare {
        telemetry.raise(Trouble::NoRoomForCopies, COPIES_ALARM, NO_ROOM_FOR_COPIES.to_owned(), Duration::MAX);
    } else if needed + needed / 16 <= spare {
        // The margin keeps a log that grows and shrinks from raising the trouble again and again.
        telemetry.end_alarm(COPIES_ALARM);
    }
}

async fn tell_others(first: &Instance) {
    let peers = &first.peers;
    let shortage = peers.shortages.as_follower();
    let has_refused = peers.shortages.own() > shortage;
    let membership = &first.consensus.membership();
    let others = membership.members.keys().copied().filter(|id| *id != peers.local());
    let told = others.map(|id| async move {
        let endpoint = peers.endpoint_of(id, membership);
        // The next report makes up for a lost one.
        let _ =
            runtime::timeout(INTERVAL, calls::report_shortage(&*endpoint, peers.route(id), shortage as u8))
                .await;
        if has_refused {
            let _ = runtime::timeout(INTERVAL, calls::report_refusal(&*endpoint, peers.route(id))).await;
        }
    });
    let told: Vec<_> = told.collect();
    join_all(told).await;
}

async fn keep_relieving(first: Arc<Instance>, all: impl Fn() -> Vec<Arc<Servers>>) {
    // The most spare room since the holds of all groups were last decided. Each group watches its own writes meanwhile.
    let mut most_spare = 0;
    let mut before = Shortage::None;
    while first.stop.get().is_none() {
        let spare = first.room.latest().map_or(u64::MAX, Measurement::bytes_for_copies);
        let shortage = first.peers.shortages.own();
        most_spare = spare.max(most_spare);
        if spare < most_spare - most_spare / REVIEW_DIVISOR || shortage > before {
            most_spare = spare;
            all().iter().for_each(|servers| servers.instance.snapshots.holds.review());
        }
        before = shortage;
        if shortage > Shortage::None {
            for some in all().chunks(HAND_OVERS_AT_ONCE) {
                let handed: Vec<_> = some.iter().map(|servers| hand_over(&servers.instance)).collect();
                join_all(handed).await;
            }
        }
        runtime::sleep(INTERVAL).await;
    }
}

/// Hands over the leadership if this node lacks room, and a majority has room without it.
async fn hand_over(instance: &Instance) {
    let peers = &instance.peers;
    if !instance.leads() || peers.shortages.own() == Shortage::None {
        return;
    }
    let membership = instance.consensus.membership();
    let has_room = |id: RaftId| id != peers.local() && peers.shortages.may_lead(id.node);
    if membership.is_majority(has_room) {
        let successors: BTreeSet<_> = membership.members.keys().copied().filter(|id| has_room(*id)).collect();
        if let Err(refusal) = instance.changer.hand_over.run(Some(successors)).await {
            tracing::debug!(reason = refusal.reason, "a leader without room cannot hand over");
        }
    }
}
