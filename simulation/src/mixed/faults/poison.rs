//! A command or a timer fails on some or all nodes, after it has changed the state. The group must go on: by itself, after a skip,
//! or with a corrected build. An operator must accept a risk only if some node has lost its proof.
//!
//! A skip at a risk may undo an acknowledged command. So it happens only to a command that the workload has offered for that.
//!
//! A record takes no time here, so none exceeds a limit.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, LocalBoxFuture, select, try_join};
use lovebird::NodeId;
use lovebird::check::Need;
use lovebird::services::Model;
use lovebird::shards::GroupId;
use lovebird_core::format::versions::{SURVIVAL_VERSION, WAKES_VERSION};
use lovebird_core::ports::runtime;
use lovebird_core::ports::runtime::Instant;
use lovebird_core::ports::transport::Status;
use lovebird_core::sometimes;

use super::{Kind, VISITOR, some_of};
use crate::lock;
use crate::mixed::cast::{Errand, Sent, Turn};
use crate::mixed::poisons::Poison;
use crate::mixed::scene::{Broken, INTERVAL, Scene, pause, until};
use crate::plan::{Direction, Fault, Feature, Rng, Target, unsynced};

pub(crate) const KIND: Kind = Kind {
    name: "poison",
    weight: 3,
    fits: |plan| plan.has_all_incidents() && !plan.has(Feature::Stops),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// The operator gives the cluster this long before each step.
const PATIENCE: Duration = Duration::from_secs(3);

struct Episode<'a> {
    scene: &'a Scene,
    group: GroupId,
    number: u64,
    is_timer: bool,
}

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cast = scene.cast();
    let group = *rng.one_of(&cast.groups());
    let number = cast.next_poison();
    let is_timer = scene.plan.has(Feature::Leases) && rng.coin_flip();
    let episode = Episode { scene, group, number, is_timer };
    let Some(leader) = until(async || episode.leader()).await? else { return Ok(()) };
    // Such a command passes everywhere, and fails only after a restart, as with a new build.
    let is_latent = rng.once_in(4);
    let passes_on = match rng.below(5) {
        _ if is_latent => scene.cluster.ids(),
        0 => vec![leader.id],
        count => some_of(&Vec::from_iter(leader.voters()), count.saturating_sub(2), &mut rng),
    };
    let aborts = (!is_latent && rng.once_in(5)).then(|| Arc::downgrade(&scene.cluster));
    let poison = Poison {
        group,
        passes_on: passes_on.clone(),
        passes_once: is_latent || (aborts.is_none() && rng.once_in(3)),
        aborts,
        passed: BTreeMap::new(),
        index: None,
    };
    scene.begin(&KIND, &[], format_args!("command {number}: {poison:?}"));
    lock(&cast.poisons().active).insert(number, poison);
    if is_timer {
        episode.await_timer().await;
    }

    let has_result = Cell::new(false);
    // A small memory may refuse a key for good.
    let has_key = scene.plan.has(Feature::Keys) && !scene.plan.has(Feature::SmallKeyMemory);
    let send = async {
        if !is_timer {
            episode.send(has_key).await;
        }
        has_result.set(true);
        Ok(())
    };
    let operate = async {
        if is_latent {
            episode.undo_after_restart(&mut rng).await
        } else {
            episode.strike(&passes_on, &mut rng).await
        }
        let needed = if is_timer { WAKES_VERSION } else { SURVIVAL_VERSION };
        episode.resolve(&has_result, leader.versions.library >= needed).await
    };
    try_join(send, operate).await?;
    // A replica that could apply a skipped record must skip it, too.
    lock(&cast.poisons().active).remove(&number);
    Ok(())
}

/// Makes the command that `send` sends fail on all nodes, and acts as the operator if that is needed. Returns whether the command is
/// skipped for certain, so that nothing can give it an effect.
pub(super) async fn fail_everywhere(
    scene: &Scene,
    group: GroupId,
    number: u64,
    send: LocalBoxFuture<'_, Sent>,
) -> Result<bool, Broken> {
    let poisons = scene.cast().poisons();
    let episode = Episode { scene, group, number, is_timer: false };
    let Some(leader) = until(async || episode.leader()).await? else { return Ok(false) };
    let poison = Poison {
        group,
        passes_on: Vec::new(),
        passes_once: false,
        aborts: None,
        passed: BTreeMap::new(),
        index: None,
    };
    lock(&poisons.active).insert(number, poison);

    let has_result = Cell::new(false);
    let resolve = pin!(episode.resolve(&has_result, leader.versions.library >= SURVIVAL_VERSION));
    let is_certain = match select(send, resolve).await {
        // All members have promised not to apply the record. So the caller need not wait for them, and its repeat comes at once.
        Either::Left((Sent::Skipped, _)) if !lock(&poisons.risked).contains(&number) => true,
        Either::Left((_, resolve)) => {
            has_result.set(true);
            resolve.await?;
            false
        }
        Either::Right((resolved, _)) => resolved.map(|()| false)?,
    };
    let has_record = lock(&poisons.active).remove(&number).is_some_and(|poison| poison.index.is_some());
    if is_certain {
        sometimes!(!has_record, "a command is refused because an equal one has just been skipped");
        episode.record(if has_record { "skipped commands" } else { "refused repeats" });
    }
    Ok(is_certain)
}

impl Episode<'_> {
    fn poison(&self) -> Option<Poison> {
        lock(&self.scene.cast().poisons().active).get(&self.number).cloned()
    }

    /// `None` if a reshape or a restore has replaced the group.
    fn leader(&self) -> Result<Option<Status>, Broken> {
        if !self.scene.cast().groups().contains(&self.group) {
            return Ok(None);
        }
        Ok(Some(self.scene.cluster.leader_of(self.group).ok_or("no node leads")?))
    }

    /// Whether another poisoned command may hold up a majority. This one has then not failed on a majority, so only an operator can skip it.
    fn has_rival(&self) -> bool {
        let active = lock(&self.scene.cast().poisons().active);
        active.iter().any(|(number, other)| {
            *number != self.number && other.group == self.group && !other.passed.is_empty()
        })
    }

    fn may_risk(&self) -> bool {
        !self.is_timer && self.scene.cast().can_meet(self.group, Need::Undoable)
    }

    fn record(&self, kind: &str) {
        self.scene.checker.record(kind, format_args!("command {}", self.number));
    }

    /// Waits a while for a wake to meet the poison. The group may have no lease that falls due.
    async fn await_timer(&self) {
        self.scene.cast().poison_timer(self.group, self.number);
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            if self.poison().is_some_and(|poison| poison.index.is_some()) {
                return self.record("poisoned timers");
            }
            runtime::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn send(&self, has_key: bool) {
        let visitor = self.scene.cast().visitor(VISITOR, None);
        loop {
            match visitor.send(self.group, Errand::Poison { number: self.number, has_key }).await {
                Sent::Acknowledged => self.scene.checker.tally("poisoned commands that took effect"),
                Sent::Skipped => self.record("skipped commands"),
                // Before version 9, the key may expire if log time leaps.
                Sent::Failed(_) if has_key && self.scene.cluster.world().clocks.last_wrong().is_none() => {
                    runtime::sleep(INTERVAL).await;
                    continue;
                }
                Sent::Failed(_) => {}
            }
            return;
        }
    }

    /// Aims a fault at the record, or at one of the messages of the agreement.
    async fn strike(&self, winners: &[NodeId], rng: &mut Rng) {
        let cluster = &self.scene.cluster;
        let is_met =
            |poison: Poison| !poison.passed.is_empty() || (winners.is_empty() && poison.index.is_some());
        for _ in (0..500).take_while(|_| !self.poison().is_none_or(is_met)) {
            runtime::sleep(Duration::from_millis(1)).await;
        }
        let victim = self.scene.any_node(rng);
        match (rng.below(6), winners) {
            (0..4, &[winner]) => {
                // Clients and archivers still reach the only node that has the effect.
                cluster.inject(&Fault::Isolate { target: Target::Node(winner), direction: Direction::Both });
                runtime::sleep(PATIENCE).await;
                if rng.coin_flip() {
                    self.skip(true).await
                } else {
                    runtime::sleep(PATIENCE).await
                }
                cluster.inject(&Fault::HealPartitions);
            }
            (choice @ 0..4, _) => {
                pause(rng, 120).await;
                let nodes = if choice < 2 { vec![victim] } else { cluster.ids() };
                if choice % 2 == 0 {
                    nodes
                        .into_iter()
                        .for_each(|node| cluster.inject(&Fault::Kill { target: Target::Node(node) }));
                } else {
                    cluster.inject(&Fault::PowerLoss { nodes, unsynced: unsynced(rng) });
                }
                pause(rng, 500).await;
                cluster.inject(&Fault::RestartAll);
            }
            _ => {}
        }
    }

    /// Clients and archivers may have the record by now. The operator skips it all the same.
    async fn undo_after_restart(&self, rng: &mut Rng) {
        let cluster = &self.scene.cluster;
        pause(rng, 1500).await;
        cluster.inject(&Fault::PowerLoss { nodes: cluster.ids(), unsynced: unsynced(rng) });
        cluster.inject(&Fault::RestartAll);
        runtime::sleep(PATIENCE).await;
        self.skip(true).await;
    }

    /// Acts as the operator until all replicas are past the record.
    async fn resolve(&self, has_result: &Cell<bool>, was_protected: bool) -> Result<(), Broken> {
        let Scene { cluster, plan, .. } = self.scene;
        let next_step = Cell::new(Instant::now() + PATIENCE);
        let index_at_fix = Cell::new(None);
        until(async || {
            let Some(poison) = self.poison() else {
                // A member that has promised to skip the record does not run it, even with a corrected build.
                if let Some(index) = index_at_fix.get().filter(|index| self.is_advised_to_risk(*index)) {
                    self.skip_record(index, true).await;
                }
                return self.wait_for_replicas(has_result, None);
            };
            let waiting = self.wait_for_replicas(has_result, poison.index);
            if poison.aborts.is_some() {
                cluster
                    .ids()
                    .into_iter()
                    .filter(|node| !cluster.machine(*node).is_up())
                    .for_each(|node| cluster.restart(node));
            }
            if waiting.is_err() && Instant::now() > next_step.get() && poison.index.is_some() {
                let has_proofs = was_protected
                    && !cluster.has_lost_writes()
                    && (self.is_timer || self.scene.cast().model(self.group) != Model::PrimaryBackup)
                    && !plan.has_changes();
                let has_passed = !poison.passed.is_empty();
                if (has_passed && poison.passes_once) || (!has_proofs && (has_passed || !self.may_risk())) {
                    self.scene
                        .checker
                        .record("corrected builds", format_args!("for command {}", self.number));
                    lock(&self.scene.cast().poisons().active).remove(&self.number);
                    index_at_fix.set(poison.index);
                    cluster.ids().into_iter().for_each(|node| {
                        cluster.inject(&Fault::RestartInProcess { target: Target::Node(node) })
                    });
                } else if !has_proofs || plan.has(Feature::Parks) || self.has_rival() {
                    self.skip(!has_proofs).await;
                }
                next_step.set(Instant::now() + PATIENCE);
            }
            waiting
        })
        .await
    }

    fn wait_for_replicas(&self, has_result: &Cell<bool>, index: Option<u64>) -> Result<(), Broken> {
        let Some(leader) = self.leader()? else { return Ok(()) };
        let statuses = self.scene.cluster.statuses_of(self.group);
        let is_past = |node| statuses.iter().any(|status| status.id == node && Some(status.applied) >= index);
        match has_result.get() && leader.members.iter().all(|member| is_past(member.id)) {
            true => Ok(()),
            false => {
                Err(format!("group {} is stuck at command {}: {:?}", self.group, self.number, self.poison())
                    .into())
            }
        }
    }

    /// Whether a node still asks for `--accept-risk`, although the timed faults have ended.
    fn is_advised_to_risk(&self, index: u64) -> bool {
        let mut troubles = self.scene.cluster.ids().into_iter().flat_map(|node| self.scene.troubles(node));
        let is_advice = |text: String| {
            text.contains(&format!("before record {index},")) && text.contains("add --accept-risk")
        };
        self.scene.is_attended() && troubles.any(is_advice)
    }

    async fn skip(&self, accepts_risk: bool) {
        if let Some(index) = self.poison().and_then(|poison| poison.index) {
            self.skip_record(index, accepts_risk).await;
        }
    }

    async fn skip_record(&self, index: u64, accepts_risk: bool) {
        if accepts_risk && !self.may_risk() {
            return;
        }
        let operator = self.scene.operator().for_group(self.group).with_timeout(PATIENCE);
        if accepts_risk {
            self.scene.cast().on_turn(self.number, Turn::Risked);
            self.scene.checker.on_risked_skip(self.group, index);
            lock(&self.scene.cast().poisons().risked).insert(self.number);
        }
        let skipped =
            if accepts_risk { operator.skip_accepting_risk(index).await } else { operator.skip(index).await };
        match skipped {
            Ok(()) => {
                self.record(if accepts_risk { "skips at a risk" } else { "skips by an operator" });
                self.scene.cast().on_turn(self.number, Turn::Skipped);
            }
            Err(error) => self.scene.checker.note(format_args!("record {index} is not skipped: {error}")),
        }
    }
}
