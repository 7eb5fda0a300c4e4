//! Slow worlds, with the default timeouts. A seed chooses slow syncs, long round trips, narrow links, little processor time, or two of them.
//!
//! # Invariants
//!
//! 1. The cluster forms, and serves each client's writes and both kinds of fresh reads. It does so again after its leader is killed.
//! 2. If only the disks are slow, a new leader takes at most 20 syncs.
//! 3. When the world is fast again, so is a failover.
//! 4. Log time follows a jump of all clocks, in each group.
//! 5. No acknowledged command is lost or repeated.
//!
//! A starved process is paused most of the time, but its work takes no time. So the simulator cannot show overload, or a lack of files.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::ports::runtime::{self, Clocks, Instant, Task};
use lovebird_core::ports::transport::{Read, Role, Status};
use madsim::runtime::Handle;

use super::Broken;
use super::clients::{self, CLIENTS};
use super::list::List;
use super::machine::{State, StoryMachine};
use super::world::{NODES, StoryWorld};
use crate::cluster::sync_latency::Latency;
use crate::cluster::{OPERATOR, address};
use crate::lock;
use crate::plan::Rng;

/// Each step must succeed within this time.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// After this time in a fast world, all timeouts are as usual again.
const SETTLING_TIME: Duration = Duration::from_secs(25);

/// Allows for a few split votes.
const FAST_FAILOVER_MAX: Duration = Duration::from_secs(4);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
enum Slowness {
    /// On the first `nodes` nodes.
    Syncs {
        latency: Latency,
        nodes: usize,
    },
    RoundTrips(Duration),
    BytesPerSecond(u32),
    /// Each process runs for a tenth of each period.
    Starved {
        period: Duration,
    },
}

pub(super) async fn play(world: &Arc<StoryWorld>) -> Result<(), Broken> {
    let mut rng = Rng::new(world.seed, 2);
    let drawn: Vec<_> = (0..*rng.one_of(&[1, 1, 2])).map(|_| Slowness::draw(&mut rng)).collect();
    world.machines.iter().for_each(|machine| machine.start(world));
    let clients = clients::start_all(world);
    if rng.coin_flip() {
        serves(world).await?;
    }
    let starvers: Vec<Task> = drawn.iter().flat_map(|slowness| slowness.begin(world)).collect();
    serves(world).await?;
    let failover_max = match drawn[..] {
        [Slowness::Syncs { latency, .. }] => FAST_FAILOVER_MAX.max((latency.base + latency.jitter) * 20),
        _ => STEP_TIMEOUT,
    };
    fail_over(world, failover_max).await?;

    world.journal.note("the world is fast again");
    starvers.iter().for_each(Task::abort);
    world.links.heal_all();
    for machine in &world.machines {
        machine.syncs.set(Latency::default());
        machine.process().into_iter().for_each(|process| Handle::current().resume(process));
    }
    runtime::sleep(SETTLING_TIME).await;
    fail_over(world, FAST_FAILOVER_MAX).await?;
    jump_clocks(world, Duration::from_secs(rng.between(10, 20 * 3600))).await?;

    clients.iter().for_each(Task::abort);
    for group in world.lists() {
        let list = reader(world, group).query((), Read::Linearizable).await?.answer;
        lock(&world.oracle).check(group, &list)?;
    }
    Ok(())
}

impl Slowness {
    fn draw(rng: &mut Rng) -> Slowness {
        let time = Duration::from_millis(*rng.one_of(&[150, 300, 600, 1000, 2000]));
        match rng.below(6) {
            0..=2 => {
                let jitter = time / *rng.one_of(&[1, 100]);
                Slowness::Syncs {
                    latency: Latency { base: time - jitter, jitter },
                    nodes: *rng.one_of(&[1, 2, 3, 3]),
                }
            }
            3 => Slowness::RoundTrips(time),
            4 => Slowness::BytesPerSecond(*rng.one_of(&[4_000, 32_000])),
            _ => Slowness::Starved { period: time / 2 },
        }
    }

    fn begin(self, world: &Arc<StoryWorld>) -> Vec<Task> {
        let text = format!("{self:?}");
        world.journal.record(text.split([' ', '(']).next().unwrap_or_default(), &text);
        let pairs = NODES.into_iter().flat_map(|from| NODES.map(|to| (from, to)));
        match self {
            Slowness::Syncs { latency, nodes } => {
                world.machines[..nodes].iter().for_each(|machine| machine.syncs.set(latency))
            }
            Slowness::RoundTrips(time) => {
                pairs.for_each(|(from, to)| world.links.set_slow(from, to, time / 2))
            }
            Slowness::BytesPerSecond(rate) => {
                pairs.for_each(|(from, to)| world.links.set_rate(from, to, rate))
            }
            Slowness::Starved { period } => {
                return world.machines.clone().map(|machine| runtime::spawn(starve(machine, period))).into();
            }
        }
        Vec::new()
    }
}

async fn starve(machine: Arc<StoryMachine>, period: Duration) {
    loop {
        let process = machine.process();
        process.into_iter().for_each(|process| Handle::current().pause(process));
        runtime::sleep(period * (80 + runtime::random_u64() as u32 % 20) / 100).await;
        process.into_iter().for_each(|process| Handle::current().resume(process));
        runtime::sleep(period / 10).await;
    }
}

/// Waits for a condition. Returns its value, and the time that it took.
async fn until<T>(
    world: &StoryWorld,
    what: &str,
    condition: impl Fn() -> Option<T>,
) -> Result<(T, Duration), Broken> {
    let begun = Instant::now();
    loop {
        let waited = begun.until(Instant::now());
        if let Some(value) = condition() {
            let terms: Vec<_> = statuses(world).map(|status| status.term).collect();
            world.journal.note(format!("{what} after {waited:.1?}, in the terms {terms:?}"));
            return Ok((value, waited));
        }
        if waited > STEP_TIMEOUT {
            let nodes: Vec<_> =
                statuses(world).map(|node| (node.id, node.role, node.term, node.applied)).collect();
            return Err(format!("waited in vain until {what}: {nodes:?}").into());
        }
        runtime::sleep(POLL_INTERVAL).await;
    }
}

fn statuses(world: &StoryWorld) -> impl Iterator<Item = Status> {
    world.machines.iter().filter_map(|machine| match machine.state() {
        State::Running(node) => Some(node.status()),
        _ => None,
    })
}

fn leader(world: &StoryWorld) -> Option<NodeId> {
    statuses(world)
        .filter(|status| status.role == Role::Leader)
        .max_by_key(|status| status.term)
        .map(|status| status.id)
}

fn reader(world: &StoryWorld, group: GroupId) -> Client<List> {
    let options = ClientOptions { group, ..ClientOptions::default() };
    Client::over_with(&world.transport(OPERATOR), NODES.map(address), options).with_timeout(STEP_TIMEOUT)
}

async fn serves(world: &StoryWorld) -> Result<(), Broken> {
    // A client's first reply may have been on its way already.
    for _ in 0..2 {
        let replies = lock(&world.oracle).replies();
        let is_served = |client: &u64| lock(&world.oracle).has_served(*client, replies);
        until(world, "all clients are served", || CLIENTS.iter().all(is_served).then_some(())).await?;
    }
    for group in world.lists() {
        for read in [Read::Linearizable, Read::Lease] {
            let known = lock(&world.oracle).clone();
            let answered = reader(world, group).query((), read).await;
            let list = answered
                .map_err(|error| format!("a read ({read:?}) of group {group} fails: {error}"))?
                .answer;
            known.check_acknowledged(group, &list)?;
        }
    }
    Ok(())
}

/// Kills the leader, and starts it again when the others serve.
async fn fail_over(world: &Arc<StoryWorld>, time_max: Duration) -> Result<(), Broken> {
    let (old, _) = until(world, "a node leads", || leader(world)).await?;
    world.journal.record("kills", format!("node {old}"));
    world.machine(old).kill();
    let (_, took) = until(world, "another node leads", || leader(world)).await?;
    if took > time_max {
        return Err(format!("a failover took {took:?}, but may take only {time_max:?}").into());
    }
    serves(world).await?;
    world.machine(old).start(world);
    let applied = statuses(world).map(|status| status.applied).max();
    let has_caught_up = |status: &Status| status.id == old && Some(status.applied) >= applied;
    until(world, "the node has caught up", || statuses(world).find(has_caught_up)).await.map(drop)
}

async fn jump_clocks(world: &StoryWorld, jump: Duration) -> Result<(), Broken> {
    world.journal.record("jumps of all clocks", format!("{jump:?}"));
    for process in world.machines.iter().filter_map(|machine| machine.process()) {
        Clocks::current().set_wall_error(process, jump.as_nanos() as i64);
    }
    runtime::sleep(Duration::from_secs(5)).await;
    serves(world).await?;
    for group in world.lists() {
        for (node, status) in world.operator(&NODES).for_group(group).statuses().await {
            if let Some(ms) = status?.clock.and_then(|clock| clock.ahead_ms()).filter(|ms| ms.abs() > 5000) {
                return Err(format!("the log time of group {group} on {node} is {ms} ms behind").into());
            }
        }
    }
    Ok(())
}
