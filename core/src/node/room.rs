//! Watches the [room](crate::ports::room) on the node's disk. A node that lacks room tells its operator and the other
//! nodes, keeps nothing for backups, shortens its logs, and hands its leaderships to nodes that have room.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Node;
use super::handler::Handler;
use super::lifecycle::UntypedNode;
use crate::collections::SmallMap;
use crate::format::identity::{GroupId, NodeId, RaftId};
use crate::instance::{Instance, Servers};
use crate::monitoring::journal::Severity;
use crate::monitoring::metrics;
use crate::peers::shortage::{REPORT_LIFETIME, Shortage};
use crate::ports::extension::Holder;
use crate::ports::room::Room;
use crate::ports::runtime::{self, join_all, lock};
use crate::ports::transport::{Route, TransportError, TransportResult, calls};
use crate::service::panics::contain;

/// The time between two looks at the disk.
const INTERVAL: Duration = Duration::from_secs(1);

/// The number of groups that hand over their leadership at the same time.
const HAND_OVERS_AT_ONCE: usize = 32;

const ALARM: &str = "room";
const BACKUP_ALARM: &str = "room for backups";

impl<S> Node<S> {
    /// The ledger of this node's disk. Use it for large files of your own, such as uploads, so that they never
    /// take the room that the node needs.
    pub fn room(&self) -> Room {
        self.inner.first.room.clone()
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
        Ok(holders(&all).into_iter().map(|(holder, bytes)| (holder.to_string(), bytes)).collect())
    }

    pub(super) async fn report_shortage(&self, route: Route, shortage: u8) -> TransportResult<()> {
        let shortage = Shortage::ALL.get(usize::from(shortage)).copied().unwrap_or(Shortage::Full);
        if self.instance.consensus.membership().members.contains_key(&route.from) {
            self.instance.peers.shortages.hear(route.from.node, shortage);
        }
        Ok(())
    }

    pub(super) async fn open_reserve(&self, _: Route) -> TransportResult<()> {
        self.instance.peers.shortages.open_reserve();
        // The operator's next command must find a leader that knows of the room.
        let shortage = self.instance.peers.shortages.own();
        tell_others(&self.instance, shortage).await;
        match shortage {
            Shortage::None => Ok(()),
            _ => Err(TransportError::Refused("the reserve is spent".to_owned())),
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

/// The room that each holder takes in these groups together.
fn holders(all: &[Arc<Servers>]) -> SmallMap<Holder, u64> {
    let mut sums = SmallMap::new();
    for instance in all.iter().map(|servers| &servers.instance) {
        for (holder, bytes) in instance.history.keeper.holders(instance.snapshots.room.outdated()) {
            *sums.entry(holder).or_default() += bytes;
        }
        if let Some(bytes) = instance.snapshots.room.held_for_absent() {
            *sums.entry(Holder::AbsentMember).or_default() += bytes;
        }
    }
    sums
}

async fn keep_reporting(first: Arc<Instance>, all: impl Fn() -> Vec<Arc<Servers>>) {
    let shortages = &first.peers.shortages;
    let mut before = Shortage::None;
    while first.stop.get().is_none() {
        let is_tight = shortages.measure().await.is_some_and(|disk| disk.free < 4 * disk.floor());
        let mut held = if is_tight || shortages.exist() { holders(&all()) } else { SmallMap::new() };
        held.retain(|_, bytes| *bytes > 0);
        *lock(&shortages.holders) = held.into_keys().collect();
        let shortage = shortages.own();
        // The program's exporter or subscriber may panic. The monitor reports that.
        let _ = contain(|| tell_operator(&first, before, shortage));
        if shortage.max(before) > Shortage::None {
            tell_others(&first, shortage).await;
        }
        before = shortage;
        let _ = runtime::timeout(INTERVAL, shortages.changed.notified()).await;
    }
}

fn tell_operator(first: &Instance, before: Shortage, shortage: Shortage) {
    let telemetry = first.replica.telemetry();
    telemetry.labels.gauge(metrics::DISK_SHORTAGE).set(shortage as u8);
    telemetry.labels.gauge(metrics::DISK_RESERVED_BYTES).set(first.room.job_bytes() as f64);
    let advice = match shortage {
        Shortage::None if before == Shortage::None => return,
        Shortage::None => {
            telemetry.end_alarm(ALARM);
            return telemetry.announce(Severity::Info, "the disk has room for commands again".to_owned());
        }
        Shortage::OnlyReserve => ": free some space, or run `lovebird use-reserve` and delete data",
        Shortage::ReserveSpent => ", and its reserve is spent: free some space",
        Shortage::Full => ", so this node has paused its replication: free some space",
    };
    let mut text = format!("the disk has no room for commands{advice}");
    let holders: Vec<String> = lock(&first.peers.shortages.holders).iter().map(Holder::to_string).collect();
    if !holders.is_empty() {
        text += &format!(". Deleting data does not free the log that is held by {}", holders.join(", "));
    }
    telemetry.raise_alarm(ALARM, text, REPORT_LIFETIME);
}

async fn tell_others(first: &Instance, shortage: Shortage) {
    let peers = &first.peers;
    let membership = &first.consensus.membership();
    let others = membership.members.keys().copied().filter(|id| *id != peers.local());
    let told = others.map(|id| async move {
        let endpoint = peers.endpoint_of(id, membership);
        // The next report makes up for a lost one. A leader of an older release only sees a follower that lags.
        let _ =
            runtime::timeout(INTERVAL, calls::report_shortage(&*endpoint, peers.route(id), shortage as u8))
                .await;
    });
    let told: Vec<_> = told.collect();
    join_all(told).await;
}

async fn keep_relieving(first: Arc<Instance>, all: impl Fn() -> Vec<Arc<Servers>>) {
    while first.stop.get().is_none() {
        runtime::sleep(INTERVAL).await;
        let Some(disk) = first.room.latest() else { continue };
        let all = all();
        let spare_bytes = disk.free.saturating_sub(4 * disk.floor());
        limit_backups(&first, &all, spare_bytes);
        if spare_bytes > 0 {
            continue;
        }
        for servers in &all {
            shorten_log(&servers.instance, disk.floor() / all.len() as u64);
        }
        for some in all.chunks(HAND_OVERS_AT_ONCE) {
            let handed: Vec<_> = some.iter().map(|servers| hand_over(&servers.instance)).collect();
            join_all(handed).await;
        }
    }
}

/// Lets the holds of backups yield while they take more room than is still spare. So they are gone well before a command is refused.
fn limit_backups(first: &Instance, all: &[Arc<Servers>], spare_bytes: u64) {
    let held_by = |instance: &Instance| {
        instance.history.keeper.bytes_only_for_backups(instance.snapshots.room.outdated())
    };
    let held_bytes: u64 = all.iter().map(|servers| held_by(&servers.instance)).sum();
    let node = &first.history.node;
    node.backups.set_yielding(held_bytes >= spare_bytes);
    if let Some(extension) = node.extension.as_ref().filter(|_| spare_bytes == 0) {
        extension.end_backup_holds();
    }
    if held_bytes > spare_bytes {
        for servers in all {
            servers.instance.replica.snapshot_due().notify_one();
        }
        let text = "a backup or an archive has fallen behind, and the disk has no room to keep the log for it: check `lovebird export`";
        // The program's subscriber may panic. The monitor reports that.
        let _ =
            contain(|| first.replica.telemetry().raise_alarm(BACKUP_ALARM, text.to_owned(), REPORT_LIFETIME));
    }
}

/// Asks for an early snapshot and purge, if that frees more than it takes. History, topics and feeds keep their records.
fn shorten_log(instance: &Instance, bytes_max: u64) {
    let snapshot_bytes = instance.history.past.snapshots.list().last().map_or(0, |newest| newest.file_bytes);
    if instance.snapshots.room.bytes() > bytes_max.max(2 * snapshot_bytes) {
        instance.snapshots.room.shrink(bytes_max / 4);
    }
}

/// Hands over the leadership if this node lacks room, and a majority has room without it.
async fn hand_over(instance: &Instance) {
    let peers = &instance.peers;
    if !instance.leads() || peers.shortages.own() == Shortage::None {
        return;
    }
    let membership = instance.consensus.membership();
    let has_room = |id: RaftId| id != peers.local() && peers.shortages.of(id.node) == Shortage::None;
    if membership.is_majority(has_room) {
        let successors: BTreeSet<_> = membership.members.keys().copied().filter(|id| has_room(*id)).collect();
        if let Err(refusal) = instance.changer.hand_over.run(Some(successors)).await {
            tracing::debug!(reason = refusal.reason, "a leader without room cannot hand over");
        }
    }
}
