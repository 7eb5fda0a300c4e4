//! Chooses the disasters of a seed, and compares all replicas after them.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::Read;

use super::backup::Backup;
use super::clients::{self, QUICK_COMMANDS};
use super::list::List;
use super::operator::{INTERVAL, Operator};
use super::world::{NODES, StoryWorld};
use super::{Broken, damage, short_file, tight_disks};
use crate::cluster::{OPERATOR, address};
use crate::lock;
use crate::plan::Rng;

/// After the clients have stopped, the replicas must agree within this time.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(30);

struct Story<'a> {
    world: &'a Arc<StoryWorld>,
    operator: Operator,
    rng: Rng,
}

pub(super) async fn play(world: &Arc<StoryWorld>) -> Result<(), Broken> {
    let mut story = Story { world, operator: Operator::new(world.clone()), rng: Rng::new(world.seed, 2) };
    let clients = clients::start_all(world);
    story.operator.recover().await?;
    story.pause(40 * QUICK_COMMANDS as u64).await;
    // These two come first, because they need a cluster without hidden damage.
    let mut rng = Rng::new(world.seed, 3);
    if rng.once_in(5) {
        short_file::play(world, &mut rng).await?;
        story.operator.recover().await?;
    } else if rng.once_in(4) {
        tight_disks::play(world, &mut story.operator, &mut rng).await?;
        story.operator.recover().await?;
    }
    for _ in 0..*story.rng.one_of(&[1, 1, 2]) {
        if story.rng.once_in(5) {
            story.restore().await?
        } else {
            story.damage().await?
        }
        story.operator.recover().await?;
    }
    // This shows damage that no node has noticed yet, and repairs that are not durable.
    if story.rng.coin_flip() {
        world.journal.record("power losses", "all nodes");
        world.kill_all();
        world.machines.iter().for_each(|machine| machine.disk.crash());
        story.operator.recover().await?;
    }
    clients.iter().for_each(|client| client.abort());
    for group in world.lists() {
        let list = story.agreed_list(group).await?;
        world.journal.note(format!("group {group} ends with {list:?}"));
        lock(&world.oracle).check(group, &list)?;
    }
    Ok(())
}

impl Story<'_> {
    async fn pause(&mut self, below_ms: u64) {
        runtime::sleep(Duration::from_millis(self.rng.below(below_ms))).await;
    }

    /// All nodes, beginning with a random one.
    fn nodes(&mut self) -> [NodeId; 3] {
        let mut nodes = NODES;
        nodes.rotate_left(self.rng.below(3) as usize);
        nodes
    }

    /// Sometimes lets a node fall behind the others.
    async fn maybe_isolate(&mut self, node: NodeId) {
        if self.rng.once_in(3) {
            self.world.isolate(node);
            self.pause(2500).await;
        }
    }

    async fn damage(&mut self) -> Result<(), Broken> {
        let (world, nodes, behind) = (self.world, self.nodes(), self.nodes()[0]);
        self.maybe_isolate(behind).await;
        let victims = &nodes[..self.rng.between(1, 4) as usize];
        world.journal.record(&format!("disasters on {} of 3 nodes", victims.len()), format!("{victims:?}"));
        victims.iter().filter(|_| self.rng.coin_flip()).for_each(|id| world.machine(*id).kill());
        damage::inflict(world, victims, &mut self.rng)?;
        // Further faults meet the repairs.
        for _ in 0..self.rng.between(1, 9) {
            self.operator.look().await?;
            self.disturb(victims).await;
            runtime::sleep(INTERVAL).await;
        }
        world.journal.note("the faults end");
        world.links.heal_all();
        // A new plan replaces a power loss that has not happened yet.
        world.machines.iter().for_each(|machine| machine.disk.crash_at(u64::MAX, || false, || ()));
        Ok(())
    }

    async fn disturb(&mut self, victims: &[NodeId]) {
        let (world, victim, any) = (self.world, *self.rng.one_of(victims), *self.rng.one_of(&NODES));
        match self.rng.below(10) {
            0 | 1 => world.machine(victim).lose_power_at(
                world,
                self.rng.between(1, 30),
                Rng::new(self.rng.any(), 0),
            ),
            2 => {
                self.pause(50).await;
                world.journal.record("kills", format!("node {any}"));
                world.machine(any).kill();
            }
            3 => world.isolate(any),
            4 => world.links.heal_all(),
            _ => {}
        }
    }

    async fn restore(&mut self) -> Result<(), Broken> {
        // A node that is behind is asked first. It must not deliver its old state.
        let sources = self.nodes();
        self.maybe_isolate(sources[0]).await;
        let backup = Backup::take(self.world, &sources).await;
        self.world.links.heal_all();
        let backup = match backup {
            Ok(backup) => backup,
            Err(_) => {
                self.operator.recover().await?;
                Backup::take(self.world, &sources).await?
            }
        };
        self.pause(1000).await;
        backup.restore(self.world, self.nodes()[0]).await
    }

    /// Waits until all replicas of a group have the same list.
    async fn agreed_list(&mut self, group: GroupId) -> Result<Vec<u64>, Broken> {
        let (deadline, options) =
            (Instant::now() + AGREEMENT_TIMEOUT, ClientOptions { group, ..ClientOptions::default() });
        loop {
            let mut lists = Vec::new();
            for (id, read) in [(1, Read::Linearizable)].into_iter().chain(NODES.map(|id| (id, Read::Stale))) {
                let client =
                    Client::<List>::over_with(&self.world.transport(OPERATOR), [address(id)], options);
                lists.push(client.query((), read).await.map(|answered| answered.answer));
            }
            if lists.iter().all(|list| list.is_ok() && *list == lists[0]) {
                return Ok(lists.swap_remove(0)?);
            }
            if Instant::now() >= deadline {
                return Err(format!("the replicas of group {group} do not agree: {lists:?}").into());
            }
            self.operator.look().await?;
            runtime::sleep(INTERVAL).await;
        }
    }
}
