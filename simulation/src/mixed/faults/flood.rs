//! More bytes pass through the nodes than their disks have room for, perhaps while the archive takes nothing. With the
//! feature `SmallDisks`, the bytes may be those of replies, and one member may be absent, slow or full meanwhile.
//!
//! The nodes must give up in time what they keep only for convenience. The [check of room](crate::cluster::room) sees to that.

use std::time::Duration;

use futures_util::future::join;
use lovebird::NodeId;
use lovebird::check::Need;
use lovebird::shards::GroupId;
use lovebird_core::ports::runtime::{self, Instant};
use tokio::sync::Notify;

use super::tight_disks::room_for_images;
use super::{Kind, VISITOR};
use crate::cluster::features::FLOOR_BYTES;
use crate::lock;
use crate::mixed::archive::Weather;
use crate::mixed::cast::{Errand, Sent};
use crate::mixed::scene::{Broken, INTERVAL, RECOVERY_TIMEOUT, Scene, pause, until};
use crate::plan::{Feature, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "flood",
    weight: 3,
    // The job's model needs the outcome of each write, which a full disk can leave unknown.
    fits: |plan| plan.has(Feature::SizedDisks) && !plan.has(Feature::Jobs),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// The operator frees the disks if a command has waited for this long, and no connected majority has room.
const OPERATOR_PATIENCE: Duration = Duration::from_secs(10);

/// Each node looks at its disk within this time.
const NOTICE_TIME: Duration = Duration::from_millis(1500);

/// A member's trouble ends after this time at the latest, because a group or an operator may need that member.
const TROUBLE_MAX: Duration = Duration::from_secs(45);

/// The commands of a flood, and the room that they meet.
#[derive(Clone, Copy, Debug)]
struct Flood {
    free_bytes: u64,
    commands: u64,
    need: Need,
    /// Commands follow each other within this time.
    pause_ms: u64,
}

const LARGE_COMMAND: Need = Need::LargeCommand(FLOOR_BYTES as usize / 16);

const PLAIN: Flood = Flood { free_bytes: 5 * FLOOR_BYTES, commands: 48, need: LARGE_COMMAND, pause_ms: 150 };

/// Enough to fill the disk of a leader, and then that of its successor.
const LONG: Flood = Flood { commands: 96, ..PLAIN };

/// A workload without large commands meets disks that are just above the mark at which a node refuses its ordinary ones.
const ORDINARY: Flood =
    Flood { free_bytes: 3 * FLOOR_BYTES + FLOOR_BYTES / 8, commands: 96, need: LARGE_COMMAND, pause_ms: 50 };

/// The log hardly grows, but each store keeps the replies, and each snapshot has the last ones of the session.
const LARGE_REPLIES: Flood = Flood {
    free_bytes: 6 * FLOOR_BYTES,
    commands: 64,
    need: Need::LargeReply(FLOOR_BYTES as usize / 8),
    pause_ms: 300,
};

#[derive(Clone, Copy, Debug)]
enum Trouble {
    Absent,
    /// The links to the member carry a fraction of the flood.
    Slow,
    Full,
}

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let group = *rng.one_of(&scene.cast().groups());
    // An incident that destroys data must not take the majority that the member in trouble leaves.
    let claim = match scene.plan.has(Feature::SmallDisks) {
        true => scene.claim(|cluster| cluster.whole_members().ok()).await,
        false => None,
    };
    let can_send = |flood: &Flood| scene.cast().can_meet(group, flood.need);
    let mut flood = if can_send(&PLAIN) { PLAIN } else { ORDINARY };
    let mut trouble = None;
    if claim.is_some() {
        let has_large_replies = rng.below(4) < if scene.cast().is_on_disk(group) { 3 } else { 1 };
        let wanted = if has_large_replies { [LARGE_REPLIES, LONG] } else { [LONG, LARGE_REPLIES] };
        // redb doubles its file as it grows, and a simulated disk has no holes. So the disk would stay full for good.
        let fits =
            |flood: &Flood| !(scene.plan.has(Feature::Redb) && matches!(flood.need, Need::LargeReply(_)));
        flood = wanted.into_iter().filter(fits).find(can_send).unwrap_or(flood);
        let voters = scene.cluster.leader_of(group).map(|leader| Vec::from_iter(leader.voters()));
        if let Some(voters) = voters.filter(|voters| voters.len() >= 3 && !rng.once_in(5)) {
            let kind = *rng.one_of(&[Trouble::Absent, Trouble::Slow, Trouble::Full, Trouble::Full]);
            trouble = Some((*rng.one_of(&voters), kind));
        }
    }
    scene.begin(&KIND, &[], format_args!("in group {group}: {flood:?}, {trouble:?}"));
    if let Some(archive) = scene.archive.as_ref().filter(|_| rng.coin_flip()) {
        *lock(&archive.weather) = Weather::Full;
    }
    leave_free(scene, flood.free_bytes);

    let ended = Notify::new();
    let sent = async {
        // No node can keep a flood from a disk that another program has filled a moment ago.
        if trouble.is_some() {
            runtime::sleep(NOTICE_TIME).await;
        }
        let sent = flood.send(scene, group, &mut rng).await;
        leave_free(scene, u64::MAX);
        ended.notify_one();
        sent
    };
    let troubled = async {
        match trouble {
            Some((node, trouble)) => trouble.last(scene, node, &ended).await,
            None => _ = runtime::timeout(TROUBLE_MAX, ended.notified()).await,
        }
        drop(claim);
    };
    join(sent, troubled).await.0
}

fn leave_free(scene: &Scene, bytes: u64) {
    scene.cluster.ids().into_iter().for_each(|node| scene.cluster.machine(node).leave_free(bytes));
}

impl Flood {
    async fn send(self, scene: &Scene, group: GroupId, rng: &mut Rng) -> Result<(), Broken> {
        let visitor = scene.cast().visitor(VISITOR, None);
        let errand = Errand::Needed(self.need);
        for _ in 0..self.commands {
            let began = Instant::now();
            until(async || {
                let sent = runtime::timeout(RECOVERY_TIMEOUT, visitor.send(group, errand)).await;
                // A feed, for example, keeps its log until the disks are full.
                if began.until(Instant::now()) > OPERATOR_PATIENCE && scene.cluster.room_of(group).is_none() {
                    scene.checker.tally("disks that the operator has freed");
                    leave_free(scene, u64::MAX);
                }
                match sent.map_err(|_| "a command has no result")? {
                    Sent::Failed(error) => Err(error.into()),
                    Sent::Acknowledged | Sent::Skipped => Ok(()),
                }
            })
            .await?;
            pause(rng, self.pause_ms).await;
        }
        Ok(())
    }
}

impl Trouble {
    async fn last(self, scene: &Scene, node: NodeId, ended: &Notify) {
        let cluster = &scene.cluster;
        let others = || cluster.ids().into_iter().filter(|other| *other != node);
        match self {
            Trouble::Absent => cluster.keep_down(node),
            Trouble::Slow => {}
            // A paused node cannot notice that its disk fills, and would then write all that has queued up.
            Trouble::Full if cluster.machine(node).is_paused() => {}
            Trouble::Full => {
                let machine = cluster.machine(node);
                machine.leave_free(FLOOR_BYTES / 2 + room_for_images(machine));
            }
        }
        scene.checker.tally(&format!("floods with a member that is {self:?}").to_lowercase());
        let deadline = Instant::now() + TROUBLE_MAX;
        while Instant::now() < deadline && runtime::timeout(INTERVAL, ended.notified()).await.is_err() {
            // The end of the timed faults heals all links.
            if matches!(self, Trouble::Slow) {
                for other in others().filter(|other| !cluster.links().is_narrow(*other, node)) {
                    cluster.links().set_rate(other, node, (FLOOR_BYTES / 8) as u32);
                }
            }
        }
        scene.checker.note(format_args!("the trouble of node {node} ends"));
        cluster.machine(node).leave_free(u64::MAX);
        match self {
            Trouble::Absent => cluster.let_start(node),
            Trouble::Slow => others().for_each(|other| cluster.links().widen(other, node)),
            Trouble::Full => {}
        }
    }
}
