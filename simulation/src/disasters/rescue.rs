//! The steps of `lovebird rescue`, and the steps that it tells the operator to take next.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird_core::format::identity::{ClusterId, NodeId};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Change, Standing};
use lovebird_storage::repair;
use lovebird_storage::rescue::{Join, compare, survey};

use super::Broken;
use super::all_disks::AllDisks;
use super::machine::{Arguments, State, StoryMachine};
use super::world::StoryWorld;
use crate::cluster::address;
use crate::lock;

const START_TIMEOUT: Duration = Duration::from_secs(20);
const START_INTERVAL: Duration = Duration::from_millis(100);

/// Stops all nodes, and joins their directories, unless the sound ones are a majority.
pub(super) async fn rescue(world: &Arc<StoryWorld>) -> Result<(), Broken> {
    world.kill_all();
    let disk = Arc::new(AllDisks(world.machines.clone()));
    let mut paths: Vec<_> = world.machines.iter().map(|machine| machine.path.clone()).collect();
    let surveys: Vec<_> = paths.iter().filter_map(|path| survey(&*disk, path).ok()).collect();
    if let Ok(comparison) = compare(&surveys) {
        let has_majority = |group| comparison.groups.get(&group).is_some_and(|group| group.is_majority);
        if comparison.is_majority && world.groups().skip(1).all(has_majority) {
            world.journal.record("needless rescues", &comparison);
            paths.retain(|path| {
                !surveys.iter().any(|it| it.directory == *path && it.is_usable() && it.metadata.is_some())
            });
            return Ok(paths.iter().try_for_each(|damaged| repair::request(&*disk, damaged))?);
        }
        paths.sort_by_key(|path| *path != comparison.directory);
    }
    let join = Join::lock(&*disk, &paths).map_err(|error| format!("the join fails: {error}"))?;
    world.journal.record("rescues", format!("{join:?}"));
    if join.groups().values().any(|group| group.has_hole) {
        return Err(format!("each record has a good copy, but the join has a hole: {join:?}").into());
    }
    let report = join
        .rescue(disk, ClusterId(runtime::random_u64()))
        .map_err(|error| format!("the rescue fails: {error}"))?;
    grow_from(world, report.identity.id.node).await
}

/// Starts the only member of a new cluster. Then starts the other nodes with empty directories, and adds them.
pub(super) async fn grow_from(world: &Arc<StoryWorld>, first: NodeId) -> Result<(), Broken> {
    world.new_clusters.fetch_add(1, Ordering::Relaxed);
    start(world, world.machine(first)).await?;
    for machine in world.machines.iter().filter(|machine| machine.id != first) {
        machine.disk.wipe();
        *lock(&machine.arguments) = Arguments::Join(first);
        start(world, machine).await?;
        let add = Change::Add { node: machine.id, address: address(machine.id), standing: Standing::Voter };
        let added = world.operator(&[first]).change(add, None, |_| {}).await;
        added.map_err(|error| format!("node {} cannot be added: {error}", machine.id))?;
    }
    Ok(())
}

async fn start(world: &Arc<StoryWorld>, machine: &Arc<StoryMachine>) -> Result<(), Broken> {
    machine.start(world);
    let started = async {
        loop {
            match machine.state() {
                State::Running(_) => return Ok(()),
                State::Ended(message) => return Err(message),
                State::Down | State::Starting => runtime::sleep(START_INTERVAL).await,
            }
        }
    };
    let started = runtime::timeout(START_TIMEOUT, started).await.unwrap_or(Err("it hangs".to_owned()));
    started
        .map_err(|reason| format!("node {} of the new cluster does not start: {reason}", machine.id).into())
}
