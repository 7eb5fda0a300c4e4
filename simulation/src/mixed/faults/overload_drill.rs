//! A storm on one group of a sound cluster, whose commands take time. In two runs of three, a follower is far or congested all the while.
//!
//! # Invariants
//!
//! While a majority is well, callers within the capacity are served:
//!
//! 1. Before the storm, writes at half the capacity and reads take their normal time.
//! 2. In the storm, the group acknowledges at least half its capacity, and each other caller gets an error.
//! 3. Meanwhile, the group answers reads, the nodes stay ready, and another group serves in normal time.
//! 4. Two seconds after the storm's last call, 1 holds again.
//! 5. No leader of these groups changes.

use std::time::Duration;

use futures_util::future::{join, join4};
use lovebird::NodeId;
use lovebird::shards::GroupId;
use lovebird_core::client::ClientOptions;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Health;

use super::far_member::{self, Trouble};
use super::storm::{FACTORS, draw_command_time};
use super::{Kind, VISITOR};
use crate::mixed::check::recovery::check_serving;
use crate::mixed::load::{Call, Callers, Load, PATIENCE, Way};
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Feature, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "overload drill",
    weight: 1,
    fits: |plan| {
        plan.has(Feature::DefaultTimeouts)
            && plan.has(Feature::SlowCommands)
            && plan.nodes == 3
            && plan.groups.is_none_or(|groups| groups.replicas.is_none())
            && plan.clients.is_empty()
            && plan.steps.is_empty()
            && plan.at_marks.is_empty()
    },
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// After this time, each group of a new cluster has its assigned leader.
const SETTLING_TIME: Duration = Duration::from_secs(5);

const CALM_LENGTH: Duration = Duration::from_millis(1500);

/// Longer than a client's timeout. Until that has passed, even a leader that refuses nothing answers some callers in time.
const STORM_LENGTH: Duration = Duration::from_secs(8);

const RECOVERY_TIME: Duration = Duration::from_secs(2);

/// The time between two calls that only watch the cluster.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// What a normal call may take beyond its own command and one other. All that is less than the round trip to a far member.
const OVERHEAD_MAX: Duration = Duration::from_millis(100);

/// Any message can be late by a quarter of a second. So only the median call must take a normal time, and the slowest may take this long.
const SLOWEST_MAX: Duration = Duration::from_secs(1);

struct Drill<'a> {
    scene: &'a Scene,
    command_time: Duration,
    /// All nodes but one that is far or congested.
    near: Vec<NodeId>,
    callers: Callers,
    /// The callers of another group that a near node leads, if there is one.
    bystanders: Option<Callers>,
}

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    // Any three seeds in a row meet each kind of member, and any nine meet each with each factor.
    let seed = scene.plan.seed;
    let trouble = [None, Some(Trouble::Far), Some(Trouble::Congested)][(seed % 3) as usize];
    let factor = FACTORS[(seed / 3 % 3) as usize];
    let command_time = draw_command_time(&mut rng);
    scene.begin(&KIND, &[], format_args!("{factor} times the capacity, with commands of {command_time:?}"));
    check_serving(scene).await?;
    runtime::sleep(SETTLING_TIME).await;

    let groups = scene.cast().groups();
    let group = *rng.one_of(&groups);
    let leader = scene.cluster.leader_of(group).ok_or("no node leads")?.id;
    let mut near = scene.cluster.ids();
    let followers = Vec::from_iter(near.iter().copied().filter(|node| *node != leader));
    let far = trouble.map(|trouble| (*rng.one_of(&followers), trouble));
    near.retain(|node| far.is_none_or(|(far_node, _)| far_node != *node));

    // A client that finds the nodes itself may choose the far one.
    let mut ways = Vec::from_iter(near.iter().map(|node| Way::Through(*node)));
    if far.is_none() {
        ways.extend([Way::ByItself; 3]);
    }
    let is_led_nearby = |group| scene.cluster.leader_of(group).is_some_and(|it| near.contains(&it.id));
    let other = groups.iter().copied().rfind(|other| *other != group && is_led_nearby(*other));
    let callers = Callers::draw(scene, group, VISITOR, &ways, &mut rng);
    let bystanders = other.map(|other| Callers::draw(scene, other, VISITOR, &ways, &mut rng));
    let drill = Drill { scene, command_time, near, callers, bystanders };
    for callers in drill.all_callers() {
        callers.connect().await;
    }

    let leaders = drill.leaders();
    if let Some((node, trouble)) = far {
        far_member::begin(scene, node, trouble, &mut rng);
    }
    scene.cast().set_command_time(command_time);
    drill.calm(&drill.callers, "before the storm", command_time * 2, CALM_LENGTH).await?;
    drill.storm(factor).await?;
    runtime::sleep(RECOVERY_TIME).await;
    drill.calm(&drill.callers, "after the storm", command_time * 2, CALM_LENGTH).await?;
    let later = drill.leaders();
    if later != leaders {
        return Err(format!("the leaders and their terms have changed from {leaders:?} to {later:?}").into());
    }

    scene.cast().set_command_time(Duration::ZERO);
    if let Some((node, _)) = far {
        far_member::end(scene, node);
    }
    Ok(())
}

impl Drill<'_> {
    fn all_callers(&self) -> impl Iterator<Item = &Callers> {
        std::iter::once(&self.callers).chain(&self.bystanders)
    }

    /// Each group that has callers, with its leader and its term.
    fn leaders(&self) -> Vec<(GroupId, Option<(NodeId, u64)>)> {
        let leader_of = |group| self.scene.cluster.leader_of(group).map(|status| (status.id, status.term));
        self.all_callers().map(|callers| (callers.group, leader_of(callers.group))).collect()
    }

    /// Writes at this interval, and reads. Both must take their normal time.
    async fn calm(
        &self,
        callers: &Callers,
        when: &str,
        interval: Duration,
        length: Duration,
    ) -> Result<(), Broken> {
        let writes = callers.write(Load::new(interval, length));
        let reads = callers.read(Load::new(WATCH_INTERVAL, length));
        let (writes, reads) = join(writes, reads).await;
        let normal = self.command_time * 2 + OVERHEAD_MAX;
        let group = callers.group;
        check_normal(&writes, normal)
            .map_err(|lack| format!("{when}, of the writes to group {group}, {lack}"))?;
        check_normal(&reads, normal)
            .map_err(|lack| format!("{when}, of the reads of group {group}, {lack}"))?;
        Ok(())
    }

    async fn storm(&self, factor: u32) -> Result<(), Broken> {
        let watch = Load::new(WATCH_INTERVAL, STORM_LENGTH);
        let writes = self.callers.write(Load::new(self.command_time / factor, STORM_LENGTH));
        let reads = self.callers.read(watch);
        let looks = watch.offer(async |_| self.check_ready());
        let beside = async {
            let Some(bystanders) = &self.bystanders else { return Ok(()) };
            self.scene.checker.tally("groups beside a storm");
            self.calm(bystanders, "beside the storm", WATCH_INTERVAL, STORM_LENGTH).await
        };
        let (writes, reads, looks, beside) = join4(writes, reads, looks, beside).await;

        let in_storm = |lack: String| format!("in a storm on group {}, {lack}", self.callers.group);
        let percent = check_share(&writes, self.command_time).map_err(in_storm)?;
        self.scene.checker.note(format_args!("the storm has got {percent} % of the capacity"));
        check_served(&reads).map_err(|lack| in_storm(format!("of the reads, {lack}")))?;
        check_served(&looks).map_err(|lack| in_storm(format!("of the looks at the nodes, {lack}")))?;
        beside
    }

    fn check_ready(&self) -> Result<(), String> {
        // A far node may lead other groups. They may then have to elect another leader, and their nodes are not ready meanwhile.
        if self.scene.plan.groups.is_some() && self.near != self.scene.cluster.ids() {
            return Ok(());
        }
        for node in &self.near {
            let health = self.scene.cluster.node(*node)?.health();
            if health != Health::Ready {
                return Err(format!("node {node} is not ready: {health}"));
            }
        }
        Ok(())
    }
}

fn check_served(calls: &[Call]) -> Result<(), String> {
    for Call { took, result, .. } in calls {
        match result {
            Some(Ok(())) => {}
            Some(Err(error)) => return Err(format!("one has failed after {took:.0?}: {error}")),
            None => return Err(format!("one has no result after {took:.0?}")),
        }
    }
    Ok(())
}

fn check_normal(calls: &[Call], normal: Duration) -> Result<(), String> {
    check_served(calls)?;
    let mut times = Vec::from_iter(calls.iter().map(|call| call.took));
    times.sort();
    let median = times[times.len() / 2];
    let slowest = times[times.len() - 1];
    if median > normal || slowest > SLOWEST_MAX {
        return Err(format!(
            "the median took {median:.0?} and the slowest {slowest:.0?}, but they may take only {normal:?} and {SLOWEST_MAX:?}"
        ));
    }
    Ok(())
}

/// Returns the percentage of the capacity that was acknowledged between the storm's first timeout and its last new call.
fn check_share(writes: &[Call], command_time: Duration) -> Result<u128, String> {
    if writes.iter().any(|call| call.result.is_none()) {
        return Err(format!("a write has no result after {PATIENCE:?}"));
    }
    let steady = ClientOptions::default().timeout..STORM_LENGTH;
    let served = writes.iter().filter(|call| steady.contains(&call.ended) && call.result == Some(Ok(())));
    let useful = command_time * served.count() as u32;
    let percent = useful.as_millis() * 100 / (steady.end - steady.start).as_millis();
    if percent < 50 {
        return Err(format!("only {percent} % of the capacity was acknowledged in {steady:?}"));
    }
    Ok(percent)
}
