//! The order of a run.

use std::cell::Cell;
use std::sync::Arc;

use futures_util::future::{try_join, try_join3};
use lovebird_core::ports::runtime;

use super::clients::{Clients, Phase};
use super::setup::{Build, Setup};
use super::{ending, operators};
use crate::disasters::faults::Faults;
use crate::disasters::supervision::{pause, supervise, until};
use crate::disasters::world::StoryWorld;
use crate::disasters::{Broken, members};
use crate::lock;
use crate::plan::Rng;

const EPISODES: u64 = 3;

pub(in crate::disasters) async fn play(world: &Arc<StoryWorld>, setup: &Setup) -> Result<(), Broken> {
    world.machines.iter().for_each(|machine| machine.start(world));
    tokio::select! {
        biased;
        broken = supervise(world) => broken?,
        told = Box::pin(tell(world, setup)) => told?,
    }
    // Two runs that differ anywhere almost certainly differ here.
    world.journal.note(format!("the next random number is {:x}", runtime::random_u64()));
    Ok(())
}

async fn tell(world: &Arc<StoryWorld>, setup: &Setup) -> Result<(), Broken> {
    let (mut faults, mut rng) = (Faults::new(world), Rng::new(world.seed, 2));
    if rng.once_in(4) {
        faults.disturb().await;
        faults.heal();
    }
    let clients = &until(async || Clients::connect(world, setup).await).await?;
    let story = async {
        let live = Cell::new(1);
        let operate = |number| operators::operate(clients, number, &live);
        let under_load = async {
            tokio::select! {
                biased;
                broken = try_join(operate(0), operate(1)) => drop(broken?),
                ended = episodes(clients, &mut faults, &mut rng) => ended?,
            }
            setup.outside.heal();
            operators::finish(clients).await?;
            clients.phase.set(Phase::Ending);
            Ok(())
        };
        try_join(under_load, clients.write()).await?;
        ending::check(clients).await?;

        // This shows what is not durable. In this phase, each writer writes once.
        *lock(&setup.build) = Build::Third;
        world.cut_all_power(&mut rng);
        clients.write().await?;
        ending::check(clients).await?.into_iter().for_each(|kind| world.journal.count(kind));
        Ok(())
    };
    tokio::select! {
        biased;
        broken = try_join3(clients.read(0), clients.read(1), try_join(clients.follow(0), clients.follow(1))) => broken.map(drop),
        ended = story => ended,
    }
}

async fn episodes(clients: &Clients<'_>, faults: &mut Faults<'_>, rng: &mut Rng) -> Result<(), Broken> {
    let (world, deployment) = (clients.world, rng.below(EPISODES - 1));
    for episode in 0..EPISODES {
        // The cluster survives the loss of a disk only while each group has three voters.
        until(async || members::check(world, true, None).await).await?;
        clients.phase.set(Phase::Episode(episode));
        pause(rng, 2000).await;
        if episode == deployment {
            *lock(&clients.setup.build) = Build::Second;
            faults.restart_in_turn().await;
        } else if rng.once_in(3) {
            faults.replace_disk();
        }
        faults.disturb().await;
        clients.phase.set(Phase::Recovery);
        if rng.once_in(10) {
            faults.outlast_a_stop().await;
        }
        faults.heal();
    }
    Ok(())
}
