//! Failovers after a leader's death, and after resets that only look like one.
//!
//! In each round, one client writes through a follower, and another one reads by lease from the leader. Then the leader is
//! killed, or its connections are reset while it keeps serving that reader, or a follower restarts within its lease.
//! Fast failover is on for all nodes, some or none. In some rounds, the reader begins only after the others have replaced the leader.
//!
//! # Invariants
//!
//! 1. A lease read sees every write that was acknowledged before it began.
//! 2. If all nodes have fast failover, writes continue before the whole lease of a killed leader has ended. Otherwise they
//!    continue before the election timer runs out. Only the quickest failover counts, because any message can be late.
//! 3. If nobody has read by lease, writes continue before the whole lease has ended, even without fast failover.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join;
use lovebird::shards::GroupId;
use lovebird::{NodeId, Read};
use lovebird_core::node::Config;
use lovebird_core::ports::runtime;
use lovebird_core::ports::runtime::Instant;
use lovebird_core::ports::transport::Role;

use super::{Kind, VISITOR};
use crate::cluster::features::is_fast_in_drill;
use crate::mixed::cast::Visitor;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Feature, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "failover drill",
    weight: 1,
    fits: |plan| {
        plan.has(Feature::DefaultTimeouts)
            && plan.nodes == 3
            && plan.steps.is_empty()
            && plan.at_marks.is_empty()
    },
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// A run has this many rounds with a kill, and as many with resets. It has as many again in which the leader has no lease.
const KILLS: usize = 4;

/// In this many further rounds, a follower restarts.
const RESTARTS: usize = 4;

/// Each step must succeed within this time.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

const MS: Duration = Duration::from_millis(1);

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    scene.begin(&KIND, &[], "in rounds");
    let group = scene.cast().groups().pop().unwrap_or(0);
    let mut quickest = Duration::MAX;
    let mut quickest_without_lease = Duration::MAX;
    for _ in 0..KILLS {
        // Each of these two rounds ends a term, and only the last one has a lease read.
        let round = Round::begin(scene, group, &mut rng).await?.without_reader();
        quickest_without_lease = quickest_without_lease.min(round.beside_clients(round.kill()).await?);
        let round = Round::begin(scene, group, &mut rng).await?.without_reader();
        round.beside_clients(round.read_after_replacement()).await?;

        let round = Round::begin(scene, group, &mut rng).await?;
        round.beside_clients(round.reset(&mut rng)).await?;
        let round = Round::begin(scene, group, &mut rng).await?;
        quickest = quickest.min(round.beside_clients(round.kill()).await?);
    }
    for _ in 0..RESTARTS {
        let round = Round::begin(scene, group, &mut rng).await?;
        round.beside_clients(round.restart_within_lease(&mut rng)).await?;
    }
    let election = Config::default().election;
    let are_all_fast = scene.cluster.ids().iter().all(|node| is_fast_in_drill(scene.plan.seed, *node));
    let allowed = election.mul_f64(if are_all_fast { 0.7 } else { 1.4 });
    for (quickest, allowed) in [(quickest, allowed), (quickest_without_lease, election.mul_f64(0.7))] {
        if quickest > allowed {
            let text = format!("the quickest failover took {quickest:?}, but may take only {allowed:?}");
            return Err(text.into());
        }
    }
    Ok(())
}

struct Round<'a> {
    scene: &'a Scene,
    group: GroupId,
    leader: NodeId,
    /// The follower through which the client writes.
    entrance: NodeId,
    bystander: NodeId,
    /// The number of acknowledged writes.
    acknowledged: Cell<u64>,
    has_reader: Cell<bool>,
}

impl<'a> Round<'a> {
    /// Waits until all nodes follow one leader.
    async fn begin(scene: &'a Scene, group: GroupId, rng: &mut Rng) -> Result<Round<'a>, Broken> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            runtime::sleep(1000 * MS).await;
            let answers = scene.operator().for_group(group).statuses().await;
            let statuses: Vec<_> = answers.into_iter().filter_map(|(_, status)| status.ok()).collect();
            let Some(leader) = statuses.iter().find(|status| status.role == Role::Leader) else { continue };
            let following = statuses.iter().filter(|it| it.role == Role::Follower && it.term == leader.term);
            let mut followers: Vec<NodeId> = following.map(|status| status.id).collect();
            if rng.coin_flip() {
                followers.reverse();
            }
            if let [entrance, bystander] = followers[..] {
                return Ok(Round {
                    scene,
                    group,
                    leader: leader.id,
                    entrance,
                    bystander,
                    acknowledged: Cell::new(0),
                    has_reader: Cell::new(true),
                });
            }
        }
        Err("the nodes do not agree on a leader".into())
    }

    fn without_reader(self) -> Self {
        self.has_reader.set(false);
        self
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

    /// A client that knows only this node.
    fn visitor(&self, address: u64, node: NodeId) -> Box<dyn Visitor> {
        self.scene.cast().visitor(address, Some(&[node]))
    }

    async fn keep_writing(&self) -> Result<Infallible, Broken> {
        let caller = self.visitor(VISITOR, self.entrance);
        loop {
            runtime::timeout(STEP_TIMEOUT, caller.insist(self.group))
                .await
                .map_err(|_| "writes do not continue")?;
            self.acknowledged.set(self.acknowledged.get() + 1);
            runtime::sleep(50 * MS).await;
        }
    }

    async fn keep_reading(&self) -> Result<Infallible, Broken> {
        let reader = self.visitor(VISITOR + 1, self.leader);
        loop {
            if self.has_reader.get() {
                reader.read(self.group, Read::Lease, STEP_TIMEOUT).await?;
            }
            runtime::sleep(5 * MS).await;
        }
    }

    /// Returns during the writer's pause, so no write is in flight.
    async fn until_written(&self) {
        let before = self.acknowledged.get();
        while self.acknowledged.get() == before {
            runtime::sleep(5 * MS).await;
        }
    }

    /// Returns the time until the next write was acknowledged.
    async fn kill(&self) -> Duration {
        let killed = Instant::now();
        self.scene.cluster.keep_down(self.leader);
        self.until_written().await;
        let took = killed.until(Instant::now());
        self.scene.checker.record("kills", format!("node {}; writes continue after {took:.0?}", self.leader));
        self.scene.cluster.let_start(self.leader);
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

    /// The followers replace a leader that still runs. Then it gets its first lease read.
    async fn read_after_replacement(&self) {
        let reading = async {
            self.until_written().await;
            self.has_reader.set(true);
        };
        join(self.reset_for(800 * MS, &[self.entrance, self.bystander]), reading).await;
    }

    /// One follower has lost the leader, and keeps asking for votes. The lease rests on the other one, which restarts.
    async fn restart_within_lease(&self, rng: &mut Rng) {
        self.begin_resets(self.entrance);
        runtime::sleep(Duration::from_millis(rng.between(200, 1500))).await;
        self.scene.checker.record("restarts within a lease", format!("node {}", self.bystander));
        self.scene.cluster.keep_down(self.bystander);
        self.scene.cluster.let_start(self.bystander);
        self.reset_for(1000 * MS, &[self.bystander]).await;
    }

    fn begin_resets(&self, follower: NodeId) {
        self.scene.cluster.links().set_resets(self.leader, follower, 1000);
        self.scene.cluster.links().set_resets(follower, self.leader, 1000);
    }

    async fn reset_for(&self, length: Duration, followers: &[NodeId]) {
        self.scene.checker.record("resets", format!("node {} to {followers:?}, for {length:?}", self.leader));
        followers.iter().for_each(|follower| self.begin_resets(*follower));
        runtime::sleep(length).await;
        self.scene.cluster.links().heal_all();
    }
}
