//! The process of a story's node: its settings and its program. The host starts and repairs the node.

use std::sync::Arc;
use std::time::Duration;

use lovebird::host::{AnyNode, Config, Program};
use lovebird_core::error::StartError;
use lovebird_core::node::Options;
use lovebird_core::node::groups::{Group, GroupDefinition};
use lovebird_storage::LogOptions;

use super::Kind;
use super::list::List;
use super::machine::{Arguments, State, StoryMachine};
use super::world::{NODES, StoryWorld};
use crate::cluster::groups::NAME;
use crate::lock;
use crate::world::address;

pub(super) async fn run_process(world: Arc<StoryWorld>, machine: Arc<StoryMachine>) {
    let (kind, message) = match start(&world, &machine).await {
        Ok(node) => {
            machine.set(State::Running(node.clone()));
            ("stops", node.stopped().await.to_string())
        }
        Err(error) => ("refused starts", error.to_string()),
    };
    // A machine without power prints nothing.
    if !machine.has_lost_power() {
        machine.close_port();
        world.journal.record(kind, format!("node {}: {message}", machine.id));
        machine.set(State::Ended(message));
    }
}

async fn start(world: &StoryWorld, machine: &Arc<StoryMachine>) -> Result<AnyNode, StartError> {
    loop {
        let log = LogOptions { segment_bytes: 16 << 10, cache_bytes: 1 << 10, ..LogOptions::default() };
        match machine
            .base
            .host(config(world, machine), program(world, machine), log, machine.clone())
            .start()
            .await
        {
            // A node with an empty disk needs an answer from another node. Only in a disaster does an operator read
            // this error. In the other stories, a supervisor keeps trying.
            Err(StartError::NoContact { .. }) if world.kind != Kind::Disasters => {}
            started => return started,
        }
    }
}

fn config(world: &StoryWorld, machine: &StoryMachine) -> Config {
    let follows_clock_jumps = matches!(world.kind, Kind::Slow | Kind::Jobs);
    let has_small_log = world.kind == Kind::Slow && world.seed.is_multiple_of(3);
    let mut config = Config {
        options: options(world),
        repairs: world.is_automatic,
        failed_records: world.poison.as_ref().map(|setup| setup.settings()),
        clock_jump_max: Duration::from_hours(if follows_clock_jumps { 24 } else { 0 }),
        log_bytes: has_small_log.then_some(8 << 10),
        has_fast_failover: super::failover::is_fast(world.seed, machine.id),
        ..machine.config()
    };
    let with_address = |id: &u64| (*id, address(*id));
    match &*lock(&machine.arguments) {
        Arguments::Peers(peers) => config.members.extend(peers.iter().map(with_address)),
        Arguments::Join(contact) => config.join.push(address(*contact)),
        Arguments::Replace => {
            config.members.extend(NODES.iter().map(with_address));
            config.replaces = true;
        }
    }
    config
}

/// Small limits, so that a few dozen commands cause snapshots and purges.
fn options(world: &StoryWorld) -> Options {
    let options = Options { snapshot_records: 12, keep_records: 4, ..Options::default() };
    let options = world.stores.as_ref().map_or(options, |setup| setup.options(options));
    let options = world.jobs.as_ref().map_or(options, |setup| setup.options(options));
    let options = world.archives.as_ref().map_or(options, |setup| setup.options(options));
    match world.kind {
        Kind::Disasters | Kind::Stores | Kind::Jobs | Kind::Archives => {
            Options { heartbeat: Duration::from_millis(150), election: Duration::from_millis(600), ..options }
        }
        Kind::Slow => options,
        Kind::Failover => Options::default(),
        // With a long log, a new member meets the skipped records.
        Kind::Poison if world.seed.is_multiple_of(2) => {
            Options { applies_in_place: true, ..Options::default() }
        }
        Kind::Poison => options,
    }
}

fn program(world: &StoryWorld, machine: &StoryMachine) -> Program {
    if let Some(setup) = &world.poison {
        return setup.program(machine, world.named_groups);
    }
    if let Some(setup) = &world.archives {
        return setup.program(machine.id);
    }
    if let Some(setup) = &world.stores {
        return setup.program();
    }
    let mut program = Program::of(List::default);
    if let Some(setup) = &world.jobs {
        (program.groups, program.feeds) = setup.program();
    } else if world.named_groups > 0 {
        program.groups.push(GroupDefinition::new(NAME, world.named_groups, |_: &Group| List::default()));
    }
    program
}
