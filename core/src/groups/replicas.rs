//! Starts, stops and erases the replicas of a node, as the directory says.
//!
//! The node's metadata lists its replicas. That list decides what the data on disk means:
//!
//! - The node lists a new replica before it starts it.
//! - The node removes a replica from the list before it erases it. After a crash, it erases all data that is not listed.
//! - The list has the index of its directory. After a restart, the node's replica of the directory may be older. The node then waits.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use tokio::sync::{Semaphore, oneshot};

use super::hosted::{Hosted, NewReplica, SharedParts};
use super::sleep::Founding;
use super::{GROUPS_AT_ONCE, Group, Groups};
use crate::error::{StartError, Stopped};
use crate::format::directory::{DIRECTORY_GROUP, Directory, Name, Placement};
use crate::format::identity::{GroupId, RaftId};
use crate::history::MakeService;
use crate::instance::wiring::spawn_critical;
use crate::monitoring::metrics;
use crate::ports::runtime::{self, Task, lock};
use crate::replica::stop::Stop;
use crate::service::panics::contain;
use crate::write::door::{Door, NameQuota};

/// The replicas of the groups that have a name.
#[derive(Default)]
pub(super) struct Replicas(Mutex<State>);

#[derive(Default)]
struct State {
    slots: BTreeMap<GroupId, Slot>,
    quotas: BTreeMap<String, Arc<NameQuota>>,
    is_closed: bool,
}

#[derive(Default)]
struct Slot {
    /// The task that opens the replica.
    opening: Option<Task>,
    /// `None` while the replica opens. The error is a sentence for callers.
    opened: Option<Result<Arc<Hosted>, String>>,
}

impl Replicas {
    /// The replica of a group, or the reason why there is none.
    pub(super) fn get(&self, group: GroupId) -> Result<Arc<Hosted>, String> {
        match lock(&self.0).slots.get(&group) {
            Some(slot) => slot.opened.clone().unwrap_or_else(|| Err(STARTING.to_owned())),
            None => Err(format!("this node does not host group {group}")),
        }
    }

    pub(super) fn started(&self) -> Vec<Arc<Hosted>> {
        lock(&self.0).slots.values().filter_map(|slot| slot.opened.clone()?.ok()).collect()
    }

    /// The groups whose replica is still opening, or could not open.
    pub(super) fn unopened(&self) -> Vec<(GroupId, Option<String>)> {
        let reason = |(group, slot): (&GroupId, &Slot)| match &slot.opened {
            Some(Ok(_)) => None,
            Some(Err(reason)) => Some((*group, Some(reason.clone()))),
            None => Some((*group, None)),
        };
        lock(&self.0).slots.iter().filter_map(reason).collect()
    }

    pub(super) fn quota(&self, name: &str) -> Option<Arc<NameQuota>> {
        lock(&self.0).quotas.get(name).cloned()
    }

    /// Opens no more replicas.
    pub(super) fn close(&self) {
        let mut state = lock(&self.0);
        state.is_closed = true;
        state.slots.values().filter_map(|slot| slot.opening.as_ref()).for_each(Task::abort);
    }

    pub(super) fn clear(&self) {
        let slots = std::mem::take(&mut lock(&self.0).slots);
        drop(slots);
    }
}

pub(super) const STARTING: &str = "the group is still starting on this node";

/// Erases the data of all groups that the metadata does not list.
pub(super) async fn erase_leftovers(parts: &SharedParts) -> io::Result<()> {
    let mut leftovers = parts.stores.stored().await?;
    let has_list = {
        let metadata = parts.metadata.get();
        leftovers.retain(|group| *group != DIRECTORY_GROUP && !metadata.replicas.contains_key(group));
        metadata.directory_index > 0 || !metadata.replicas.is_empty()
    };
    if !has_list && !leftovers.is_empty() {
        return Err(io::Error::other(format!(
            "the data directory holds {} groups, but the file `metadata`, which lists them, is lost: replace this member",
            leftovers.len()
        )));
    }
    crate::sometimes!(!leftovers.is_empty(), "a starting node erases a group that has moved away");
    parts.stores.erase(leftovers).await
}

impl Groups {
    /// Keeps the replicas in line with the directory, until the node stops.
    pub(super) async fn follow_directory(self: Arc<Self>) {
        let turns = Arc::new(Semaphore::new(GROUPS_AT_ONCE));
        loop {
            let changes = self.local.changes.count();
            if let Some(directory) = self.directory()
                && let Err(error) = self.update_list(&directory).await
            {
                return self.first().stop.set(Stopped::Storage(error.to_string()));
            }
            self.open_listed(&self.local.get(), &turns);
            self.local.changes.after(changes).await;
        }
    }

    /// Takes the list of replicas from the directory. Erases the replicas that are not in it.
    async fn update_list(&self, directory: &Directory) -> io::Result<()> {
        let own = |(group, placement): (&GroupId, &Placement)| {
            Some((*group, placement.replica_on(self.disk())?.incarnation))
        };
        let wanted: BTreeMap<GroupId, u64> = directory.placements.iter().filter_map(own).collect();
        let (index, metadata) = (directory.index, &self.parts.metadata);
        let gone: Vec<GroupId> = {
            let listed = metadata.get();
            if index < listed.directory_index || (wanted == listed.replicas && listed.directory_index > 0) {
                return Ok(());
            }
            listed
                .replicas
                .iter()
                .filter(|(group, id)| wanted.get(group) != Some(id))
                .map(|(group, _)| *group)
                .collect()
        };
        if !gone.is_empty() {
            crate::sometimes!("a node erases a group that has moved away");
            for group in &gone {
                self.end_replica(*group).await;
            }
            let unlisted = gone.clone();
            let unlist = metadata.change(move |metadata| {
                metadata.replicas.retain(|group, _| !unlisted.contains(group));
                metadata.directory_index = index;
            });
            unlist.await?;
            self.parts.stores.erase(gone).await?;
        }
        metadata.change(move |metadata| (metadata.replicas, metadata.directory_index) = (wanted, index)).await
    }

    async fn end_replica(&self, group: GroupId) {
        let opening = lock(&self.replicas.0).slots.get_mut(&group).and_then(|slot| slot.opening.take());
        if let Some(opening) = opening {
            opening.abort();
            opening.ended().await;
        }
        let slot = lock(&self.replicas.0).slots.remove(&group);
        if let Some(Ok(hosted)) = slot.and_then(|slot| slot.opened) {
            hosted.end().await;
        }
        self.parts.not_running.remove(group);
    }

    /// Begins to open all listed replicas that are not open yet, and whose name the directory knows.
    fn open_listed(self: &Arc<Self>, directory: &Arc<Directory>, turns: &Arc<Semaphore>) {
        let listed = self.parts.metadata.get().replicas.clone();
        let mut state = lock(&self.replicas.0);
        for (group, incarnation) in listed {
            if state.is_closed || state.slots.contains_key(&group) {
                continue;
            }
            let Some((text, name)) = directory.name_of(group) else { continue };
            let quota = state.quotas.entry(text.clone()).or_insert_with(|| self.new_quota(text, name));
            let (id, door) = (RaftId::new(self.disk().node, incarnation), Arc::new(Door::new(quota.clone())));
            let founding = directory.placements.get(&group).and_then(|placement| Founding::of(placement, id));
            let first_voters = founding.and_then(Founding::early_entry);
            let (label, shares) = (directory.label(group), self.parts.shares.of_name(text));
            let new = NewReplica { group, id, label, door: Some(door), shares, first_voters };
            let (groups, directory, turns) = (self.clone(), directory.clone(), turns.clone());
            let opening = spawn_critical(&self.first().stop, async move {
                let turn = turns.acquire().await;
                let mut opening = pin!(groups.open_replica(new, &directory));
                // A slow group gives up its turn, so that it does not hold up the others.
                if runtime::timeout(groups.parts.options.election, &mut opening).await.is_err() {
                    drop(turn);
                    opening.await;
                }
            });
            state.slots.insert(group, Slot { opening: Some(opening), opened: None });
        }
    }

    fn new_quota(&self, text: &str, name: &Name) -> Arc<NameQuota> {
        let refusals =
            self.first().replica.telemetry().labels.and("name", text).counter(metrics::LIMITED_COMMANDS);
        refusals.increment(0);
        let quota = NameQuota::new(text.to_owned(), refusals);
        quota.set(name.limits, 1.0 / f64::from(name.count));
        Arc::new(quota)
    }

    async fn open_replica(&self, new: NewReplica, directory: &Directory) {
        let (group, id, label) = (new.group, new.id, new.label.clone());
        let opened = self.make_and_open(new, directory).await.map_err(|reason| {
            tracing::error!(target: "lovebird", group = label, %reason, "a group cannot start on this node");
            let summary = Stop::of_group(label.clone()).summary(&reason);
            self.parts.on_stop(group, &label, reason);
            summary
        });
        let hosted = {
            let mut state = lock(&self.replicas.0);
            let is_closed = state.is_closed;
            let Some(slot) = state.slots.get_mut(&group).filter(|_| !is_closed) else { return };
            slot.opened.insert(opened).clone()
        };
        if let Ok(hosted) = hosted {
            let founding = directory.placements.get(&group).and_then(|placement| Founding::of(placement, id));
            hosted.take_part(&self.parts, founding).await;
        }
    }

    async fn make_and_open(&self, new: NewReplica, directory: &Directory) -> Result<Arc<Hosted>, Stopped> {
        let (text, name) = directory.name_of(new.group).expect("only groups with a name are opened");
        let definition =
            self.definitions.get(&name.machine).filter(|definition| definition.model == name.model);
        let definition = definition.ok_or_else(|| {
            Stopped::Outdated(format!(
                "the program does not define the groups of {} in the {} model",
                name.machine, name.model
            ))
        })?;
        let group = Group { name: text.clone(), number: new.group - name.first, count: name.count };
        let (make_for_replay, replayed) = (definition.make_for_replay.clone(), group.clone());
        let for_replays: MakeService = Arc::new(move || make_for_replay(&replayed));
        // The user's function may be slow, so it must not run on the async runtime.
        let ((done, made), make) = (oneshot::channel(), definition.make.clone());
        self.parts.workers.worker().submit(move || drop(done.send(contain(|| make(&group)))));
        let made =
            made.await.map_err(|_| Stopped::Internal("a state machine could not be created".to_owned()))?;
        let machine = made.map_err(|panic| Stopped::StateMachine { index: 0, panic })?;
        let opened = self.parts.open(new, machine).await;
        opened.inspect(|hosted| hosted.instance.history.replay_with(for_replays)).map_err(|error| match error
        {
            StartError::Stopped(reason) => reason,
            StartError::Storage(error) => Stopped::Storage(error.to_string()),
            error => Stopped::Internal(error.to_string()),
        })
    }
}
