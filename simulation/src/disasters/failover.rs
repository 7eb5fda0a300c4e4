//! Failovers after a leader's death, and after resets that only look like one.
//!
//! In each round, one client writes through a follower, and another one reads by lease from the leader. Then the leader is
//! killed, or its connections are reset while it keeps serving that reader, or a follower restarts within its lease.
//! Fast failover is on for all nodes, some or none.
//!
//! # Invariants
//!
//! 1. A lease read sees every write that was acknowledged before it began.
//! 2. If all nodes have fast failover, writes continue before the whole lease of a killed leader has ended. Otherwise they
//!    continue before the election timer runs out. Only the quickest failover counts, because any message can be late.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::node::Options;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::{Read, Role};

use super::Broken;
use super::list::List;
use super::world::{NODES, StoryWorld};
use crate::cluster::address;
use crate::plan::Rng;

const WRITER: u64 = 101;
const READER: u64 = 102;

/// A run has this many rounds with a kill, and as many with resets.
const KILLS: usize = 4;

/// In this many further rounds, a follower restarts.
const RESTARTS: usize = 4;

/// Each step must succeed within this time.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

const MS: Duration = Duration::from_millis(1);

/// Whether a node has fast failover. All stories use this.
pub(super) fn is_fast(seed: u64, node: NodeId) -> bool {
    match seed % 4 {
        0 => false,
        1 => Rng::new(seed, 40 + node).coin_flip(),
        _ => true,
    }
}

pub(super) async fn play(world: &Arc<StoryWorld>) -> Result<(), Broken> {
    let mut rng = Rng::new(world.seed, 2);
    world.machines.iter().for_each(|machine| machine.start(world));
    let group = world.lists().last().unwrap_or(0);
    let mut quickest = Duration::MAX;
    for _ in 0..KILLS {
        let round = Round::begin(world, group, &mut rng).await?;
        round.beside_clients(round.reset(&mut rng)).await?;
        let round = Round::begin(world, group, &mut rng).await?;
        quickest = quickest.min(round.beside_clients(round.kill()).await?);
    }
    for _ in 0..RESTARTS {
        let round = Round::begin(world, group, &mut rng).await?;
        round.beside_clients(round.restart_within_lease(&mut rng)).await?;
    }
    let election = Options::default().election;
    let are_all_fast = NODES.iter().all(|node| is_fast(world.seed, *node));
    let allowed = election.mul_f64(if are_all_fast { 0.7 } else { 1.4 });
    if quickest > allowed {
        return Err(format!("the quickest failover took {quickest:?}, but may take only {allowed:?}").into());
    }
    Ok(())
}

struct Round<'a> {
    world: &'a Arc<StoryWorld>,
    group: GroupId,
    leader: NodeId,
    /// The follower through which the client writes.
    entrance: NodeId,
    bystander: NodeId,
    /// The length of the list after the last acknowledged write.
    acknowledged: AtomicUsize,
}

impl<'a> Round<'a> {
    /// Waits until all nodes follow one leader.
    async fn begin(world: &'a Arc<StoryWorld>, group: GroupId, rng: &mut Rng) -> Result<Round<'a>, Broken> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            runtime::sleep(1000 * MS).await;
            let answers = world.operator(&NODES).for_group(group).statuses().await;
            let statuses: Vec<_> = answers.into_iter().filter_map(|(_, status)| status.ok()).collect();
            let Some(leader) = statuses.iter().find(|status| status.role == Role::Leader) else { continue };
            let following = statuses.iter().filter(|it| it.role == Role::Follower && it.term == leader.term);
            let mut followers: Vec<NodeId> = following.map(|status| status.id).collect();
            if rng.coin_flip() {
                followers.reverse();
            }
            if let [entrance, bystander] = followers[..] {
                let acknowledged = AtomicUsize::new(0);
                return Ok(Round { world, group, leader: leader.id, entrance, bystander, acknowledged });
            }
        }
        Err("the nodes do not agree on a leader".into())
    }

    fn client(&self, id: u64, node: NodeId) -> Client<List> {
        let options = ClientOptions { group: self.group, ..ClientOptions::default() };
        Client::over_with(&self.world.transport(id), [address(node)], options).with_timeout(STEP_TIMEOUT)
    }

    async fn beside_clients<T>(&self, faults: impl Future<Output = T>) -> Result<T, Broken> {
        let faults = async {
            self.until_written().await;
            faults.await
        };
        tokio::select! {
            biased;
            Err(broken) = self.keep_writing() => Err(broken),
            Err(broken) = self.keep_reading() => Err(broken),
            outcome = faults => Ok(outcome),
        }
    }

    async fn keep_writing(&self) -> Result<Infallible, Broken> {
        let client = self.client(WRITER, self.entrance);
        loop {
            let position = client.propose(0).await?.reply;
            self.acknowledged.store(position + 1, Ordering::Relaxed);
            self.world.journal.count("acknowledged commands");
            runtime::sleep(50 * MS).await;
        }
    }

    async fn keep_reading(&self) -> Result<Infallible, Broken> {
        let client = self.client(READER, self.leader);
        loop {
            let known = self.acknowledged.load(Ordering::Relaxed);
            let found = client.query((), Read::Lease).await?.answer.len();
            if found < known {
                return Err(format!("a lease read sees {found} of {known} acknowledged commands").into());
            }
            self.world.journal.count("lease reads");
            runtime::sleep(5 * MS).await;
        }
    }

    /// Returns during the writer's pause, so no write is in flight.
    async fn until_written(&self) {
        let before = self.acknowledged.load(Ordering::Relaxed);
        while self.acknowledged.load(Ordering::Relaxed) == before {
            runtime::sleep(5 * MS).await;
        }
    }

    /// Returns the time until the next write was acknowledged.
    async fn kill(&self) -> Duration {
        let machine = self.world.machine(self.leader);
        let killed = Instant::now();
        machine.kill();
        self.until_written().await;
        let took = killed.until(Instant::now());
        self.world.journal.record("kills", format!("node {}; writes continue after {took:.0?}", self.leader));
        machine.start(self.world);
        took
    }

    async fn reset(&self, rng: &mut Rng) {
        let length = Duration::from_millis(rng.between(50, 800));
        if rng.coin_flip() {
            return self.reset_for(length, &[self.entrance, self.bystander]).await;
        }
        // One follower gives the leader up, and finds it again. Then the other one asks for its vote.
        self.reset_for(length, &[self.bystander]).await;
        runtime::sleep(400 * MS).await;
        self.until_written().await;
        self.reset_for(1000 * MS, &[self.entrance]).await;
    }

    /// One follower has lost the leader, and keeps asking for votes. The lease rests on the other one, which restarts.
    async fn restart_within_lease(&self, rng: &mut Rng) {
        self.begin_resets(self.entrance);
        runtime::sleep(Duration::from_millis(rng.between(200, 1500))).await;
        self.world.journal.record("restarts within a lease", format!("node {}", self.bystander));
        let machine = self.world.machine(self.bystander);
        machine.kill();
        machine.start(self.world);
        self.reset_for(1000 * MS, &[self.bystander]).await;
    }

    fn begin_resets(&self, follower: NodeId) {
        self.world.links.set_resets(self.leader, follower, 1000);
        self.world.links.set_resets(follower, self.leader, 1000);
    }

    async fn reset_for(&self, length: Duration, followers: &[NodeId]) {
        self.world.journal.record("resets", format!("node {} to {followers:?}, for {length:?}", self.leader));
        followers.iter().for_each(|follower| self.begin_resets(*follower));
        runtime::sleep(length).await;
        self.world.links.heal_all();
    }
}
