//! Disasters: damage on several nodes, restores under running clients, and an operator who follows the advice.
//!
//! Three nodes hold lists, in one group or in several. Clients append to these lists during the whole run. A seed then chooses one or
//! two disasters (`story`). The operator does not know what was damaged, and does only what the nodes' messages say.
//! Some seeds begin with a log that loses its end (`short_file`), or with nearly full disks (`tight_disks`).
//!
//! `slow` tells another story with the same nodes and clients: nothing is damaged, but everything is slow. `stores` gives the same nodes a
//! state on disk, and `jobs` a topic, a table and a job. `poison` sends them commands that fail. `archives`
//! restores them to points of an archive. `failover` kills leaders and resets their connections. These stories list their own invariants.
//!
//! # Invariants
//!
//! 1. Each acknowledged command is on all replicas in the end: once, and at the position that its reply named. A restore may lose only
//!    commands that were acknowledged after its backup began.
//! 2. Each message with which a node ends has advice. The advice leads to three voters that serve each group.
//! 3. Each client is served again. Only after a rescue or a restore may it get a final error, and then have to connect again.
//!
//! # What is missing
//!
//! Each group is on all nodes, so no group needs a revival. No fault interrupts a rescue or an import. Memory is never damaged.
//! `rescue` follows the steps of the tool, whose own code needs real files.

mod story;
mod slow;
mod stores;
mod jobs;
mod poison;
mod archives;
mod failover;
mod world;
mod faults;
mod supervision;
mod members;
mod machine;
mod process;
mod list;
mod clients;
mod damage;
mod short_file;
mod tight_disks;
mod copies;
mod operator;
mod rescue;
mod all_disks;
mod backup;
mod oracle;
mod journal;

use lovebird_core::planted::Bug;
use serde::{Deserialize, Serialize};

use crate::world::drive;
pub(crate) use journal::{Journal, Summary};

/// A broken invariant, as a text for the user.
type Broken = Box<dyn std::error::Error + Send + Sync>;

/// The kind of a run.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Disasters,
    Slow,
    Stores,
    Jobs,
    Poison,
    Archives,
    Failover,
}

impl Kind {
    /// The name of its command.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Disasters => "disasters",
            Kind::Slow => "slow",
            Kind::Stores => "stores",
            Kind::Jobs => "jobs",
            Kind::Poison => "poison",
            Kind::Archives => "archives",
            Kind::Failover => "failover",
        }
    }
}

/// Runs one seed, and writes the result into `journal`.
pub(crate) fn run(kind: Kind, seed: u64, bug: Option<Bug>, journal: Journal) {
    let of_run = journal.clone();
    if let Err(panic) = drive(seed, bug, Box::new(move || Box::pin(play(kind, seed, of_run)))) {
        journal.fail(format!("the run panicked: {panic}"));
    }
}

async fn play(kind: Kind, seed: u64, journal: Journal) {
    let world = world::StoryWorld::new(kind, seed, journal);
    let played = match (&world.stores, &world.jobs) {
        (Some(setup), _) => stores::play(&world, setup).await,
        (_, Some(setup)) => jobs::play(&world, setup).await,
        _ if let Some(setup) = &world.poison => poison::play(&world, setup).await,
        _ if let Some(setup) = &world.archives => archives::play(&world, setup).await,
        _ if kind == Kind::Slow => slow::play(&world).await,
        _ if kind == Kind::Failover => failover::play(&world).await,
        _ => story::play(&world).await,
    };
    if let Err(broken) = played {
        world.journal.fail(broken);
    }
    world.kill_all();
}
