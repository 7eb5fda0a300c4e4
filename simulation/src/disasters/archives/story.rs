//! The order of a run. Each cluster is archived under faults, vanishes, and gives way to a restored one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::runtime;

use super::archiver::Archiver;
use super::clients::Clients;
use super::points::Past;
use super::setup::{Setup, true_time};
use crate::disasters::backup::{empty_folder, end_cluster, import_on};
use crate::disasters::faults::Faults;
use crate::disasters::supervision::{pause, supervise, until};
use crate::disasters::world::{NODES, StoryWorld};
use crate::disasters::{Broken, members};
use crate::lock;
use crate::plan::Rng;

const RESTORES: u32 = 2;

/// A group without work falls asleep within this time.
const QUIET_TIME: Duration = Duration::from_secs(8);

const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);

struct Story<'a> {
    world: &'a Arc<StoryWorld>,
    setup: &'a Setup,
    clients: &'a Clients<'a>,
    archiver: &'a Archiver<'a>,
    faults: Faults<'a>,
    past: Past,
    /// The nodes on which restored clusters have begun.
    founders: BTreeSet<NodeId>,
    rng: Rng,
}

pub(in crate::disasters) async fn play(world: &Arc<StoryWorld>, setup: &Setup) -> Result<(), Broken> {
    let mut story = Story {
        world,
        setup,
        clients: &Clients::new(world, setup),
        archiver: &Archiver::new(world)?,
        faults: Faults::new(world),
        past: Past::default(),
        founders: BTreeSet::new(),
        rng: Rng::new(world.seed, 2),
    };
    world.machines.iter().for_each(|machine| machine.start(world));
    for _ in 0..RESTORES {
        beside(supervise(world), story.archive()).await?;
        Box::pin(story.restore()).await?;
    }
    beside(supervise(world), story.finish()).await?;
    // Two runs that differ anywhere almost certainly differ here.
    world.journal.note(format!("the next random number is {:x}", runtime::random_u64()));
    Ok(())
}

/// Does `work`, while `background` runs. That ends only if it finds a broken invariant.
fn beside(
    background: impl Future<Output = Result<(), Broken>>,
    work: impl Future<Output = Result<(), Broken>>,
) -> impl Future<Output = Result<(), Broken>> {
    Box::pin(async {
        tokio::select! {
            biased;
            broken = background => broken,
            done = work => done,
        }
    })
}

impl Story<'_> {
    fn new_rng(&mut self) -> Rng {
        Rng::new(self.rng.any(), 0)
    }

    /// The life of one cluster. Its archiver begins while the groups are still created or moved.
    async fn archive(&mut self) -> Result<(), Broken> {
        let archiver = self.archiver.run(self.new_rng());
        let life = async {
            self.wait_for_members().await?;
            self.write_under_faults().await?;
            self.heal();
            self.wait_for_archive().await?;
            if self.rng.once_in(3) {
                until(async || self.clients.check_replicas().await).await?;
                runtime::sleep(QUIET_TIME).await;
            }
            self.write_under_faults().await?;
            self.archiver.kill();
            Ok(())
        };
        beside(async { match archiver.await {} }, life).await
    }

    async fn write_under_faults(&mut self) -> Result<(), Broken> {
        let clients = self.clients.write(self.new_rng());
        let faults = async {
            self.slow_down_links();
            pause(&mut self.rng, 2000).await;
            // The cluster survives the loss of a disk only while each group has three voters.
            if self.rng.once_in(6)
                && self.setup.shape.replicas.is_none()
                && self.check_members().await.is_ok()
            {
                self.faults.replace_disk();
            }
            let of_archiver = self.archiver.disturb(self.new_rng());
            let of_leaders = move_leaders(self.world, self.new_rng());
            join3(self.faults.disturb(), of_archiver, of_leaders).await;
            Ok(())
        };
        beside(clients, faults).await
    }

    /// The nodes then answer a round of a cut at different times, and know different parts of the logs.
    fn slow_down_links(&mut self) {
        for _ in 0..self.rng.below(4) {
            let from = *self.rng.one_of(&NODES);
            let to = *self.rng.one_of(&NODES);
            self.world.links.set_slow(from, to, Duration::from_millis(self.rng.between(10, 60)));
        }
    }

    fn heal(&self) {
        self.faults.heal();
        self.archiver.heal();
    }

    async fn check_members(&self) -> Result<(), Broken> {
        members::check(self.world, self.world.named_groups > 0, self.setup.shape.replicas).await
    }

    async fn wait_for_members(&self) -> Result<(), Broken> {
        until(async || self.check_members().await).await
    }

    async fn wait_for_archive(&self) -> Result<(), Broken> {
        let now = true_time();
        until(async || {
            let present = lock(&self.setup.oracle).clone();
            self.past.check_caught_up(self.archiver.durable_archive(), present, now).await
        })
        .await
    }

    /// Ends the cluster, and begins a new one at a point of the archive.
    async fn restore(&mut self) -> Result<(), Broken> {
        end_cluster(self.world).await;
        self.heal();
        let place = self.archiver.durable_archive();
        let ended = lock(&self.setup.oracle).clone();
        let points = self.past.add(place, ended).await?;
        let (point, mut oracle) = self.past.choose(self.world, self.archiver, &points, &mut self.rng).await?;
        let founder = *self.rng.one_of(&NODES);
        // The seed of a cluster's random numbers follows from its name and its first members.
        if !self.founders.insert(founder) {
            oracle.allow_old_seed();
        }
        *lock(&self.setup.oracle) = oracle;

        let (disk, folder) = empty_folder()?;
        let files = point.fetch(&folder).await?;
        import_on(self.world, founder, &disk, &files).await
    }

    /// The last cluster must serve, and keep all its rows through a power loss.
    async fn finish(&mut self) -> Result<(), Broken> {
        self.wait_for_members().await?;
        let clients = self.clients.write(self.new_rng());
        let a_while = async {
            pause(&mut self.rng, 1000).await;
            Ok(())
        };
        beside(clients, a_while).await?;
        self.world.cut_all_power(&mut self.rng);
        self.wait_for_members().await?;
        until(async || self.clients.check_replicas().await).await
    }
}

async fn move_leaders(world: &StoryWorld, mut rng: Rng) {
    for _ in 0..rng.below(3) {
        pause(&mut rng, 1000).await;
        let group = rng.below(world.groups().end.into()) as u32;
        let operator = world.operator(&NODES).for_group(group);
        if let Ok(Ok(leader)) = runtime::timeout(HAND_OVER_TIMEOUT, operator.hand_over(None)).await {
            world.journal.record("hand-overs", format!("group {group} to node {leader}"));
        }
    }
}
