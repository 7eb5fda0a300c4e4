//! Clients that append to the lists during the whole run. Each repeats its command with the same plain key until it has a reply.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird_core::client::{Client, ClientOptions, GroupClient, OnceKey};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;
use lovebird_core::service::Service;

use super::list::List;
use super::world::{NODES, StoryWorld};
use crate::cluster::{address, groups};
use crate::lock;
use crate::plan::Rng;

pub(super) const CLIENTS: [u64; 3] = [101, 102, 103];

/// A client sends this many commands quickly, so that there are files to damage. After that it slows down, which keeps a run cheap.
pub(super) const QUICK_COMMANDS: usize = 14;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// Spreads the clients over the lists.
pub(super) fn start_all(world: &Arc<StoryWorld>) -> Vec<runtime::Task> {
    let lists: Vec<_> = world.lists().collect();
    let start = |(id, group): (u64, &GroupId)| runtime::spawn(run(world.clone(), id, *group));
    CLIENTS.into_iter().zip(lists.iter().cycle()).map(start).collect()
}

async fn run(world: Arc<StoryWorld>, id: u64, group: GroupId) {
    let mut rng = Rng::new(world.seed, id);
    let (mut cluster, mut handles) = (0, connect::<List>(&world, id, group).await);
    for sent in 0.. {
        let command = lock(&world.oracle).next_command(id, group);
        let key = OnceKey::plain(format!("command-{command}"));
        let position = loop {
            match handles.0.propose_once(&key, command).await {
                Ok(committed) => break committed.reply,
                Err(error) if error.is_retryable() => world.journal.note(format!("client {id}: {error}")),
                Err(error) => {
                    let current = world.new_clusters.load(Ordering::Relaxed);
                    if current == cluster {
                        return world.journal.fail(format!("client {id} gets a final error: {error}"));
                    }
                    world.journal.record("reconnected clients", format!("client {id}: {error}"));
                    (cluster, handles) = (current, connect(&world, id, group).await);
                }
            }
            runtime::sleep(RETRY_PAUSE).await;
        };
        lock(&world.oracle).acknowledge(command, position);
        world.journal.count("acknowledged commands");
        runtime::sleep(Duration::from_millis(rng.below(if sent < QUICK_COMMANDS { 30 } else { 1000 }))).await;
    }
}

/// The client of a named group follows the directory through its [`GroupClient`].
pub(super) async fn connect<S: Service>(
    world: &StoryWorld,
    id: u64,
    group: GroupId,
) -> (Client<S>, Option<GroupClient<S>>) {
    let options = ClientOptions { group, ..ClientOptions::default() };
    if group == 0 {
        return (Client::discovering(Arc::new(world.transport(id)), NODES.map(address), options), None);
    }
    loop {
        match groups::connect(world.transport(id), NODES.map(address).into(), options).await {
            Ok((all, one)) => return (one, Some(all)),
            Err(_) => runtime::sleep(RETRY_PAUSE).await,
        }
    }
}
