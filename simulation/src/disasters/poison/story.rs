//! The episodes of a run, and the checks after each.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::{Cause, Client, ClientOptions, Event, GroupId, NodeId, OnceKey, ProposeError, Read};
use lovebird_core::format::versions::SURVIVAL_VERSION;
use lovebird_core::ports::runtime::{self, Instant, Task};

use super::service::{Poison, Setup};
use crate::cluster::{OPERATOR, address};
use crate::disasters::list::List;
use crate::disasters::machine::{Arguments, State};
use crate::disasters::world::{NODES, StoryWorld};
use crate::disasters::{Broken, clients, members};
use crate::lock;
use crate::plan::Rng;

/// The client that sends the poisoned commands.
const POISONER: u64 = 104;

/// Each step must succeed within this time.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// After the faults have ended, the operator gives the cluster this long before each step.
const PATIENCE: Duration = Duration::from_secs(4);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Stands for a restart's time until the node has its proofs again.
const SETTLING_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill,
    KillAll,
    Isolate,
    /// Cuts off the node that applies the record, at that moment.
    IsolateWinner,
    PowerLoss,
    PowerLossOfAll,
    LoseDisk,
}

struct Story<'a> {
    world: &'a Arc<StoryWorld>,
    setup: &'a Setup,
    rng: Rng,
    /// The commands whose caller has heard that they were skipped.
    skipped: BTreeSet<u64>,
    /// The commands that any query or subscriber has seen.
    seen: Arc<Mutex<BTreeSet<u64>>>,
}

pub(in crate::disasters) async fn play(world: &Arc<StoryWorld>, setup: &Setup) -> Result<(), Broken> {
    let mut story =
        Story { world, setup, rng: Rng::new(world.seed, 2), skipped: BTreeSet::new(), seen: Arc::default() };
    world.machines.iter().for_each(|machine| machine.start(world));
    story.recover().await?;
    let mut tasks = clients::start_all(world);
    for _ in 0..story.rng.between(1, 4) {
        let group = *story.rng.one_of(&Vec::from_iter(world.lists()));
        tasks.push(runtime::spawn(subscribe(client(world, group, &NODES), story.seen.clone())));
        story.episode(group).await?;
    }
    // A replica that could apply the skipped records must skip them, too.
    lock(&setup.poisons).clear();
    let machine = world.machine(*story.rng.one_of(&NODES));
    if story.rng.coin_flip() {
        machine.wipe(Arguments::Replace);
    }
    machine.start(world);
    story.recover().await?;
    tasks.iter().for_each(Task::abort);
    Ok(())
}

impl Story<'_> {
    async fn episode(&mut self, group: GroupId) -> Result<(), Broken> {
        let world = self.world;
        let command = lock(&world.oracle).next_command(POISONER, group);
        let poison = self.draw_poison();
        let is_fatal_for_all = poison.fails_on.len() == NODES.len();
        let kind = format!("records that fail on {} of 3 nodes", poison.fails_on.len());
        world.journal.record(&kind, format!("command {command} of group {group}: {poison:?}"));
        let winner = NODES.into_iter().find(|id| !poison.fails_on.contains(id));
        lock(&self.setup.poisons).insert(command, poison);
        let outcome = Arc::new(Mutex::new(None));
        runtime::spawn(propose(client(world, group, &NODES), command, outcome.clone()));

        let mut has_lost_proof = false;
        for turn in 0..self.rng.below(3) {
            use Fault::*;
            let fault = *self.rng.one_of(&[
                Kill,
                Kill,
                KillAll,
                Isolate,
                IsolateWinner,
                IsolateWinner,
                PowerLoss,
                PowerLossOfAll,
                LoseDisk,
            ]);
            // The only copy of an effect must not go, and neither must a second disk.
            if fault != LoseDisk || (is_fatal_for_all && turn == 0) {
                has_lost_proof |= matches!(fault, PowerLoss | PowerLossOfAll | LoseDisk);
                self.strike(fault, command, winner).await;
                let lasts = Duration::from_millis(*self.rng.one_of(&[100, 500, 6000]));
                self.watch(group, lasts).await?;
            }
        }
        world.heal();

        let deadline = Instant::now() + STEP_TIMEOUT;
        let mut next_step = Instant::now() + PATIENCE;
        while lock(&outcome).is_none() || self.check().await.is_err() {
            self.start_the_dead();
            self.watch(group, POLL_INTERVAL * 3).await?;
            if Instant::now() > deadline {
                let problem = self.check().await.err();
                return Err(format!(
                    "the group is stuck at command {command}: {problem:?}; {:#?}",
                    self.troubles().await
                )
                .into());
            }
            if Instant::now() > next_step {
                self.operate(group, command, has_lost_proof).await;
                next_step = Instant::now() + PATIENCE;
            }
        }
        let outcome = lock(&outcome).take();
        match outcome.expect("the loop has waited for it") {
            Ok(position) => {
                world.journal.count("poisoned commands that took effect");
                lock(&world.oracle).acknowledge(command, position);
            }
            Err(ProposeError::NotCommitted { cause: Cause::Skipped, .. }) => {
                world.journal.count("skipped commands");
                self.skipped.insert(command);
            }
            Err(error) => return Err(format!("command {command} gets a final error: {error}").into()),
        }
        lock(&self.setup.poisons).remove(&command);
        self.recover().await
    }

    fn draw_poison(&mut self) -> Poison {
        let count = *self.rng.one_of(&[1, 2, 2, 3, 3]);
        let fails_on = NODES.into_iter().cycle().skip(self.rng.below(3) as usize).take(count).collect();
        let aborts = self.rng.once_in(4);
        Poison { fails_on, aborts, passes_once: !aborts && self.rng.once_in(3), has_passed: false }
    }

    fn has_passed(&self, command: u64) -> bool {
        lock(&self.setup.poisons).get(&command).is_none_or(|poison| poison.has_passed)
    }

    async fn strike(&mut self, fault: Fault, command: u64, winner: Option<NodeId>) {
        let world = self.world;
        let victim = world.machine(*self.rng.one_of(&NODES));
        // The fault should meet the record, or one of the messages of the agreement.
        let delay_ms = if fault == Fault::IsolateWinner { 200 } else { self.rng.below(120) };
        for _ in (0..delay_ms).take_while(|_| fault != Fault::IsolateWinner || !self.has_passed(command)) {
            runtime::sleep(Duration::from_millis(1)).await;
        }
        world.journal.record(&format!("{fault:?}"), format!("node {}", victim.id));
        match fault {
            Fault::Kill => victim.kill(),
            Fault::KillAll => world.kill_all(),
            Fault::Isolate => world.isolate(victim.id),
            Fault::IsolateWinner => world.isolate(winner.unwrap_or(victim.id)),
            Fault::PowerLoss => {
                victim.lose_power_at(world, self.rng.between(1, 12), Rng::new(self.rng.any(), 3))
            }
            Fault::PowerLossOfAll => world.cut_all_power(&mut self.rng),
            Fault::LoseDisk => victim.wipe(Arguments::Replace),
        }
    }

    /// Lets time pass. Restarts each process that a record ends, and notes what stale reads show.
    async fn watch(&self, group: GroupId, time: Duration) -> Result<(), Broken> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            runtime::sleep(POLL_INTERVAL).await;
            for machine in &self.world.machines {
                if machine.is_up() && machine.has_lost_power() {
                    self.world.journal.count("ended processes");
                    machine.start(self.world);
                }
                if let State::Ended(message) = machine.state() {
                    return Err(format!("node {} has ended: {message}", machine.id).into());
                }
            }
        }
        for id in NODES {
            let read =
                client(self.world, group, &[id]).with_timeout(POLL_INTERVAL).query((), Read::Stale).await;
            lock(&self.seen).extend(read.into_iter().flat_map(|read| read.answer));
        }
        self.world.journal.check()
    }

    fn start_the_dead(&self) {
        self.world
            .machines
            .iter()
            .filter(|machine| !machine.is_up())
            .for_each(|machine| machine.start(self.world));
    }

    /// One step of an operator, who accepts a risk only if no node can ever apply the command.
    async fn operate(&mut self, group: GroupId, command: u64, has_lost_proof: bool) {
        let world = self.world;
        let operator = world.operator(&NODES).for_group(group).with_timeout(PATIENCE * 2);
        let answers = operator.failed_records().await;
        let mut records = answers.into_iter().flat_map(|(_, records)| records.unwrap_or_default());
        let Some(parked) = records.find(|record| !record.is_skipped) else { return };
        let Some(poison) = lock(&self.setup.poisons).get(&command).cloned() else { return };
        let is_fatal_for_all = poison.fails_on.len() == NODES.len();
        if !self.setup.skips_by_itself {
            world.journal.record(
                "skips that an operator asked for",
                format!("{:?}", operator.skip(parked.index).await),
            );
        }
        if poison.passes_once && poison.has_passed {
            world.journal.record("corrected builds", format!("for command {command}"));
            lock(&self.setup.poisons).remove(&command);
            world.kill_all();
        } else if is_fatal_for_all && has_lost_proof {
            world
                .journal
                .record("skips at risk", format!("{:?}", operator.skip_accepting_risk(parked.index).await));
        }
    }

    /// Waits until the cluster is whole and passes all checks.
    async fn recover(&self) -> Result<(), Broken> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while let Err(problem) = self.check().await {
            if Instant::now() > deadline {
                return Err(format!("{problem}; {:#?}", self.troubles().await).into());
            }
            self.start_the_dead();
            self.watch(0, POLL_INTERVAL * 3).await?;
        }
        runtime::sleep(SETTLING_TIME).await;
        self.world.journal.check()
    }

    /// Fails if the cluster is not whole yet. A broken invariant goes into the journal.
    async fn check(&self) -> Result<(), Broken> {
        let world = self.world;
        if let Some(command) = self.skipped.intersection(&lock(&self.seen)).next() {
            world
                .journal
                .fail(format!("a reader has seen command {command}, whose caller heard that it was skipped"));
        }
        if let Some(trouble) = self.troubles().await.iter().find(|trouble| trouble.contains("differ")) {
            world.journal.fail(format!("the audit has found a difference: {trouble}"));
        }
        members::check(world, world.named_groups > 0, None).await?;
        for group in world.lists() {
            let oracle = lock(&world.oracle).clone();
            let mut earlier = Vec::new();
            for id in NODES {
                if world.node(id)?.endpoint().status(group).await?.versions.library < SURVIVAL_VERSION {
                    return Err("the version for skips is not in force".into());
                }
                let list = client(world, group, &[id])
                    .with_timeout(SETTLING_TIME)
                    .query((), Read::Linearizable)
                    .await?
                    .answer;
                if let Err(broken) = oracle.check_acknowledged(group, &list) {
                    world.journal.fail(broken);
                }
                if !list.starts_with(&earlier) || list.iter().any(|command| self.skipped.contains(command)) {
                    let skipped = &self.skipped;
                    world.journal.fail(format!(
                        "node {id} has {list:?}, another node had {earlier:?}, and {skipped:?} are skipped"
                    ));
                }
                earlier = list;
            }
        }
        Ok(())
    }

    async fn troubles(&self) -> Vec<String> {
        let mut troubles = Vec::new();
        for node in NODES.into_iter().filter_map(|id| self.world.node(id).ok()) {
            troubles.extend(node.endpoint().report(0).await.into_iter().flat_map(|report| report.troubles));
        }
        troubles
    }
}

fn client(world: &StoryWorld, group: GroupId, nodes: &[NodeId]) -> Client<List> {
    let options = ClientOptions { group, ..ClientOptions::default() };
    Client::over_with(&world.transport(OPERATOR), nodes.iter().copied().map(address), options)
}

async fn propose(
    client: Client<List>,
    command: u64,
    outcome: Arc<Mutex<Option<Result<usize, ProposeError>>>>,
) {
    let key = OnceKey::plain(format!("command-{command}"));
    loop {
        match client.propose_once(&key, command).await {
            Err(error) if error.is_retryable() => runtime::sleep(POLL_INTERVAL).await,
            result => {
                *lock(&outcome) = Some(result.map(|committed| committed.reply));
                return;
            }
        }
    }
}

/// Follows the log until its next record is purged.
async fn subscribe(client: Client<List>, seen: Arc<Mutex<BTreeSet<u64>>>) {
    let mut subscription = client.subscribe_from_oldest();
    while let Ok(Event::Record(record)) = subscription.next().await {
        lock(&seen).insert(record.command);
    }
}
