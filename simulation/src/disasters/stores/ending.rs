//! The end of a run: compares the stores with each other, with what the clients were told, and with the sink.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use lovebird_core::format::identity::{ClusterId, GroupId, NodeId};
use lovebird_core::ports::runtime;
use lovebird_storage::rescue::Join;

use super::damage::folders;
use super::history::events_of;
use super::ledger::{Effect, Row, Tables};
use super::supervisor::Supervisor;
use crate::disasters::Broken;
use crate::disasters::backup::Backup;
use crate::disasters::rescue::grow_from;
use crate::disasters::world::{NODES, StoryWorld};
use crate::lock;
use crate::plan::Rng;

pub(super) async fn check(supervisor: &mut Supervisor<'_>, rng: &mut Rng) -> Result<(), Broken> {
    let (world, setup) = (supervisor.world, supervisor.setup);
    supervisor.clients.iter().for_each(|clients| clients.should_end.store(true, Ordering::Relaxed));
    let ledgers = supervisor.until(final_ledgers).await?;
    for (clients, rows) in supervisor.clients.iter().zip(&ledgers) {
        world.journal.note(format!("group {} ends with {rows:?}", clients.group));
        lock(&clients.history).check(rows).map_err(|wrong| format!("group {}: {wrong}", clients.group))?;
    }
    if setup.sink.is_some() || setup.replicas.is_some() {
        return Ok(());
    }
    let node = *rng.one_of(&NODES);
    match rng.below(6) {
        0 => Backup::take(world, &NODES).await?.restore(world, node).await?,
        1 if supervisor.damaged != Some(node) => rescue(world, node).await?,
        _ => return Ok(()),
    }
    match supervisor.until(final_ledgers).await? {
        new if new == ledgers => Ok(()),
        new => Err(format!("the new cluster has other ledgers: {new:?}").into()),
    }
}

/// Begins a new cluster from the directory of one node.
async fn rescue(world: &Arc<StoryWorld>, node: NodeId) -> Result<(), Broken> {
    world.journal.record("rescues", format!("of node {node}"));
    world.kill_all();
    let machine = world.machine(node);
    Join::lock(&machine.disk, std::slice::from_ref(&machine.path))?
        .rescue(Arc::new(machine.disk.clone()), ClusterId(runtime::random_u64()))?;
    grow_from(world, node).await
}

/// Fails until the whole cluster has come to rest.
async fn final_ledgers(supervisor: &Supervisor<'_>) -> Result<Vec<Vec<Row>>, Broken> {
    if !supervisor.clients.iter().all(|clients| clients.have_ended.load(Ordering::Relaxed)) {
        return Err("a client still waits".into());
    }
    supervisor.check_members().await?;
    let mut ledgers = Vec::new();
    for group in supervisor.world.lists() {
        let Tables { rows, timers } = agreed_tables(supervisor, group).await?;
        if !timers.is_empty() {
            return Err(format!("group {group} still has the timers {timers:?}").into());
        }
        if rows.iter().all(|(_, effect)| *effect != Effect::Migration(2)) {
            return Err(format!("group {group} has not migrated").into());
        }
        if let Some(events) = supervisor.setup.delivered(group).filter(|events| *events != events_of(&rows)) {
            return Err(format!("the sink has {events:?}, but group {group} has {rows:?}").into());
        }
        ledgers.push(rows);
    }
    Ok(ledgers)
}

async fn agreed_tables(supervisor: &Supervisor<'_>, group: GroupId) -> Result<Tables, Broken> {
    let (holders, mut stores) = (supervisor.holders(group)?, Vec::new());
    for machine in &supervisor.world.machines {
        let folders = folders(machine, group);
        if folders.len() != usize::from(holders.contains(&machine.id)) {
            return Err(
                format!("group {group} is on {holders:?}, but node {} has {folders:?}", machine.id).into()
            );
        }
    }
    for id in holders {
        let (index, text) = supervisor.world.node(id)?.describe_store(group).await?;
        stores.push((index, String::from_utf8(text)?));
    }
    stores.dedup();
    match &stores[..] {
        [(_, text)] => Ok(serde_json::from_str(text)?),
        _ => Err(format!("the stores of group {group} differ: {stores:?}").into()),
    }
}
