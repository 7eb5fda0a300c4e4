//! Starts, stops and erases the replicas of a node, as the directory says.
//!
//! The node's metadata lists its replicas. That list decides what the data on disk means:
//!
//! - The node lists a new replica before it starts it.
//! - The node removes a replica from the list before it erases it. After a crash, it erases all data that is not listed.
//! - The list has the index of its directory. After a restart, the node's replica of the directory may be older. The node then waits.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use tokio::sync::{Semaphore, oneshot};

use super::directory::{DirectoryMachine, LocalDirectory};
use super::hosted::{Hosted, NewReplica, SharedParts, damage_subject};
use super::sleep::Founding;
use super::{Group, GroupDefinition, deletion, open_files};
use crate::collections::{CollectMap, SmallMap};
use crate::error::{StartError, Stopped};
use crate::format::directory::{DIRECTORY_GROUP, Directory, Name, Placement};
use crate::format::identity::{GroupId, RaftId};
use crate::history::MakeService;
use crate::instance::{Servers, spawn_critical};
use crate::monitoring::metrics;
use crate::ports::medium::ADVICE;
use crate::ports::runtime::{self, Task, lock};
use crate::ports::transport::refusal_wire::STARTING;
use crate::repair::Mend;
use crate::replica::stop::Stop;
use crate::service::panics::contain;
use crate::write::door::{Door, NameQuota};

/// Number of groups that a node starts, stops or hands over at the same time.
const GROUPS_AT_ONCE: usize = 32;

/// A node that shuts down waits this long for the state machines of its further groups.
const END_TIMEOUT: Duration = Duration::from_secs(3);

/// A replica that waits for free files looks at this interval.
const FILES_PAUSE: Duration = Duration::from_millis(500);

/// The subject of the alarm for the replicas whose files do not fit, and what their callers are told.
const FILES_ALARM: &str = "open files";
const LACKS_FILES: &str =
    "this node's replica is closed, because the node may open too few files: raise its `ulimit -n`";

/// The replicas of a node's further groups.
pub(crate) struct Replicas {
    parts: SharedParts,
    definitions: Arc<SmallMap<String, GroupDefinition>>,
    local: Arc<LocalDirectory>,
    pub(super) directory: Arc<Hosted>,
    /// The replicas of the groups that have a name.
    named: Mutex<State>,
}

#[derive(Default)]
struct State {
    slots: SmallMap<GroupId, Slot>,
    quotas: SmallMap<String, Arc<NameQuota>>,
    is_closed: bool,
    /// The stopped replicas that should open again.
    repairs: BTreeMap<GroupId, Mend>,
    /// The listed groups that do not open, because another node has shown that they are deleted.
    skipped: BTreeSet<GroupId>,
}

#[derive(Default)]
struct Slot {
    /// The task that opens the replica.
    opening: Option<Task>,
    /// `None` while the replica opens. The error is a sentence for callers.
    opened: Option<Result<Arc<Hosted>, String>>,
    /// The replica's part of the [budget](open_files::budget) for open files.
    files: u64,
    /// Whether the replica stays closed until that budget has room for it.
    lacks_files: bool,
}

impl Replicas {
    /// Opens the replica of the directory. [`Replicas::follow_directory`] opens the others.
    pub(super) async fn open_directory(
        parts: &SharedParts,
        local: &Arc<LocalDirectory>,
    ) -> Result<Arc<Hosted>, StartError> {
        erase_leftovers(parts).await.map_err(StartError::Storage)?;
        parts.open_directory(DirectoryMachine::new(local.clone())).await
    }

    pub(super) fn new(
        parts: SharedParts,
        definitions: Arc<SmallMap<String, GroupDefinition>>,
        local: Arc<LocalDirectory>,
        directory: Arc<Hosted>,
    ) -> Self {
        Replicas { parts, definitions, local, directory, named: Mutex::default() }
    }

    /// The replica of a group, or the reason why there is none.
    pub(super) fn get(&self, group: GroupId) -> Result<Arc<Hosted>, String> {
        match lock(&self.named).slots.get(&group) {
            Some(slot) => slot.opened.clone().unwrap_or_else(|| Err(STARTING.to_owned())),
            None => Err(format!("this node does not host group {group}")),
        }
    }

    pub(super) fn started(&self) -> Vec<Arc<Hosted>> {
        lock(&self.named).slots.values().filter_map(|slot| slot.opened.clone()?.ok()).collect()
    }

    /// The groups whose replica is still opening, or could not open.
    pub(super) fn unopened(&self) -> Vec<(GroupId, Option<String>)> {
        let reason = |(group, slot): (&GroupId, &Slot)| match &slot.opened {
            Some(Ok(_)) => None,
            Some(Err(reason)) => Some((*group, Some(reason.clone()))),
            None => Some((*group, None)),
        };
        lock(&self.named).slots.iter().filter_map(reason).collect()
    }

    pub(super) fn quota(&self, name: &str) -> Option<Arc<NameQuota>> {
        lock(&self.named).quotas.get(name).cloned()
    }

    /// All replicas that have started, the directory's first.
    pub(super) fn all(&self) -> Vec<Arc<Hosted>> {
        [self.directory.clone()].into_iter().chain(self.started()).collect()
    }

    pub(crate) fn servers(&self) -> Vec<Arc<Servers>> {
        self.all().iter().map(|hosted| hosted.life.servers.clone()).collect()
    }

    /// The servers of a further group, or the reason why this node has none.
    pub(crate) fn servers_of(&self, group: GroupId) -> Result<Arc<Servers>, String> {
        match group {
            DIRECTORY_GROUP => Ok(self.directory.life.servers.clone()),
            _ => self.get(group).map(|hosted| hosted.life.servers.clone()),
        }
    }

    /// Hands over all groups that this node leads, before it shuts down. Gives up after a few seconds.
    pub(crate) async fn hand_over_all(&self) {
        // The pulses tell the other nodes not to hand these groups back.
        self.parts.not_running.changes.raise();
        let led =
            self.all().into_iter().map(|hosted| hosted.instance.clone()).filter(|instance| instance.leads());
        let handing_over = stream::iter(led).for_each_concurrent(GROUPS_AT_ONCE, |instance| async move {
            if let Err(refusal) = instance.changer.hand_over.run_briefly().await {
                tracing::debug!(
                    group = instance.group,
                    reason = refusal.reason,
                    "could not hand leadership over"
                );
            }
        });
        // The other nodes elect leaders for the remaining groups.
        let _ =
            runtime::timeout(self.parts.config.election * 10, Box::pin(handing_over) as BoxFuture<'_, ()>)
                .await;
    }

    /// Opens no more replicas, and halts those that have started.
    pub(super) fn close(&self) {
        let mut state = lock(&self.named);
        state.is_closed = true;
        state.slots.values().filter_map(|slot| slot.opening.as_ref()).for_each(Task::abort);
        drop(state);
        self.all().iter().for_each(|hosted| hosted.life.halt());
    }

    /// Waits until all replicas have ended. Call [`Replicas::close`] first.
    pub(crate) async fn end(&self) {
        let ending = stream::iter(self.all())
            .for_each_concurrent(GROUPS_AT_ONCE, |hosted| async move { hosted.life.end().await });
        if runtime::timeout(END_TIMEOUT, Box::pin(ending) as BoxFuture<'_, ()>).await.is_err() {
            tracing::warn!("the node shuts down while the state machines of some groups are still busy");
        }
        self.forget();
    }

    /// Frees the memory of the replicas, even if somebody still holds the node's endpoint.
    pub(crate) fn forget(&self) {
        let slots = std::mem::take(&mut lock(&self.named).slots);
        drop(slots);
    }

    /// Keeps the replicas closed that are deleted in the directory of another node.
    pub(super) fn skip_deleted(&self, newer: &Directory) {
        let listed = self.parts.metadata.get().replicas.clone().into_keys();
        lock(&self.named).skipped = listed.filter(|group| newer.deleted_name_of(*group).is_some()).collect();
    }

    /// Keeps the replicas in line with the directory, until the node stops.
    pub(super) async fn follow_directory(self: Arc<Self>) {
        let turns = Arc::new(Semaphore::new(GROUPS_AT_ONCE));
        let mut released_names = 0;
        loop {
            let changes = self.local.changes.count();
            if let Some(directory) = self.local.of_cluster(self.parts.first.identity.cluster) {
                if let Err(error) = self.update_list(&directory).await {
                    return self.parts.first.stop.set(Stopped::Storage(error.to_string()));
                }
                let deleted_names = directory.deleted_names().count();
                if std::mem::replace(&mut released_names, deleted_names) != deleted_names {
                    lock(&self.named).quotas.retain(|name, _| !directory.is_deleted(name));
                    deletion::release(&self.parts, directory).await;
                }
            }
            let repairs = lock(&self.named).repairs.clone();
            for group in repairs.keys() {
                self.end_replica(*group).await;
                // This fails only after the node has ended.
                drop(self.parts.stores.close(*group).await);
            }
            self.open_listed(&self.local.get(), &turns, &repairs);
            self.local.changes.after(changes).await;
        }
    }

    /// Opens a stopped replica again, after a repair. Returns when it has opened. The error is a sentence.
    pub(crate) async fn reopen(&self, group: GroupId, mend: Mend) -> Result<(), String> {
        lock(&self.named).repairs.insert(group, mend);
        self.local.changes.raise();
        loop {
            runtime::sleep(self.parts.config.heartbeat).await;
            let state = lock(&self.named);
            let is_opening = state.repairs.contains_key(&group)
                || state.slots.get(&group).is_some_and(|slot| slot.opened.is_none());
            if state.is_closed || !is_opening {
                drop(state);
                return self.get(group).map(drop);
            }
        }
    }

    /// The groups that have stopped because of their files.
    pub(crate) fn damaged(&self) -> BTreeSet<GroupId> {
        lock(&self.parts.not_running.damaged).clone()
    }

    /// Takes the list of replicas from the directory. Erases the replicas that are not in it.
    async fn update_list(&self, directory: &Directory) -> io::Result<()> {
        let own = |(group, placement): (&GroupId, &Placement)| {
            Some((*group, placement.replica_on(self.parts.first.identity.id)?.incarnation))
        };
        let wanted: BTreeMap<GroupId, u64> = directory.placements.iter().filter_map(own).collect_map();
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
            // End the replicas, remove them from the list, and only then erase their data.
            for group in &gone {
                self.end_replica(*group).await;
                self.parts.not_running.remove(*group);
                self.parts.first.history.node.migrations.forget(*group);
                self.parts.first.replica.telemetry().end_alarm(&damage_subject(*group));
            }
            let unlisted = gone.clone();
            let unlist = metadata.change(move |metadata| {
                metadata.replicas.retain(|group, _| !unlisted.contains(group));
                metadata.directory_index = index;
            });
            unlist.await?;
            self.parts.stores.erase(gone).await?;
        }
        // A new replica starts only after it is on the list.
        metadata.change(move |metadata| (metadata.replicas, metadata.directory_index) = (wanted, index)).await
    }

    async fn end_replica(&self, group: GroupId) {
        let opening = lock(&self.named).slots.get_mut(&group).and_then(|slot| slot.opening.take());
        if let Some(opening) = opening {
            opening.abort();
            opening.ended().await;
        }
        let slot = lock(&self.named).slots.remove(&group);
        if let Some(Ok(hosted)) = slot.and_then(|slot| slot.opened) {
            // The tasks end at once, so that a busy service does not hold up the next group.
            hosted.life.halt();
            hosted.life.end().await;
        }
        lock(&self.parts.not_running.damaged).remove(&group);
    }

    /// Begins to open all listed replicas that are not open yet, whose name the directory knows, and whose files fit.
    ///
    /// The oldest groups come first. So nodes with the same groups and the same limit open the same ones, which then have a majority.
    fn open_listed(
        self: &Arc<Self>,
        directory: &Arc<Directory>,
        turns: &Arc<Semaphore>,
        repairs: &BTreeMap<GroupId, Mend>,
    ) {
        let listed = self.parts.metadata.get().replicas.clone();
        let mut state = lock(&self.named);
        state.repairs.retain(|group, _| !repairs.contains_key(group));
        // A replica that has left may have made room for those that lacked files.
        let lacked: BTreeSet<GroupId> =
            state.slots.iter().filter(|(_, slot)| slot.lacks_files).map(|(group, _)| *group).collect();
        state.slots.retain(|_, slot| !slot.lacks_files);
        let budget = self.parts.config.file_limit.map_or(u64::MAX, open_files::budget_for_existing);
        let mut used_files: u64 = state.slots.values().map(|slot| slot.files).sum();
        let mut missing_files = 0;
        let mut lacking = Vec::new();
        for (group, incarnation) in listed {
            if state.is_closed || state.slots.contains_key(&group) || state.skipped.contains(&group) {
                continue;
            }
            let Some((text, name)) = directory.name_of(group) else { continue };
            let files = open_files::files_of(&self.definitions, &name.machine);
            if used_files + files > budget {
                let opened = Some(Err(LACKS_FILES.to_owned()));
                state.slots.insert(group, Slot { opening: None, opened, files: 0, lacks_files: true });
                missing_files += files;
                lacking.push(group);
                continue;
            }
            used_files += files;
            let quota = state.quotas.entry(text.clone()).or_insert_with(|| self.new_quota(text, name));
            let (id, door) = (
                RaftId::new(self.parts.first.identity.id.node, incarnation),
                Arc::new(Door::new(quota.clone())),
            );
            let founding = directory.placements.get(&group).and_then(|placement| Founding::of(placement, id));
            let first_voters = founding.and_then(Founding::early_entry);
            let (label, shares) = (directory.label(group), self.parts.shares.of_name(text));
            let mend = repairs.get(&group).copied().unwrap_or(Mend::Nothing);
            let new = NewReplica { group, id, label, door: Some(door), shares, first_voters, mend };
            let (this, directory, turns) = (self.clone(), directory.clone(), turns.clone());
            let opening = spawn_critical(&self.parts.first.stop, async move {
                let turn = turns.acquire().await;
                let mut opening = pin!(this.open_replica(new, &directory));
                // A slow group gives up its turn, so that it does not hold up the others.
                if runtime::timeout(this.parts.config.election, &mut opening).await.is_err() {
                    drop(turn);
                    opening.await;
                }
            });
            state
                .slots
                .insert(group, Slot { opening: Some(opening), opened: None, files, lacks_files: false });
        }
        drop(state);
        // Such a replica counts as one that has failed to open. So nothing waits for it, and its node goes on.
        for group in lacking.iter().filter(|group| !lacked.contains(*group)) {
            self.parts.not_running.fail(*group);
            self.parts.first.history.node.migrations.note_opened(*group);
        }
        self.report_lacking(directory, &lacking, used_files + missing_files);
    }

    /// Raises an alarm while all replicas together need more files than they may have, which is `needed_files`. `lacking` stay closed.
    fn report_lacking(&self, directory: &Directory, lacking: &[GroupId], needed_files: u64) {
        let telemetry = self.parts.first.replica.telemetry();
        let limit = self.parts.config.file_limit.filter(|limit| needed_files > open_files::budget(*limit));
        let Some(limit) = limit else { return telemetry.end_alarm(FILES_ALARM) };
        let shortage = open_files::shortage(self.parts.first.identity.id.node, limit, needed_files);
        let text = match lacking.first() {
            Some(first) => format!(
                "shards stay closed on this node ({} in all, from {} on), because {shortage}",
                lacking.len(),
                directory.label(*first)
            ),
            None => format!("under load, this node may run out of open files, because {shortage}"),
        };
        telemetry.raise_alarm(FILES_ALARM, text, Duration::MAX);
    }

    fn new_quota(&self, text: &str, name: &Name) -> Arc<NameQuota> {
        let refusals = self
            .parts
            .first
            .replica
            .telemetry()
            .labels
            .and("name", text)
            .rare_counter(metrics::LIMITED_COMMANDS);
        let quota = NameQuota::new(text.to_owned(), refusals);
        quota.set(name.limits, 1.0 / f64::from(name.count));
        Arc::new(quota)
    }

    async fn open_replica(&self, new: NewReplica, directory: &Directory) {
        let (group, id, label) = (new.group, new.id, new.label.clone());
        let opened = self.make_and_open(new, directory).await.map_err(|error| {
            let (reason, is_damage) = match error {
                StartError::Stopped(reason) => (reason, false),
                // The disk is fine, but the data needs another program.
                StartError::Storage(error) if error.kind() == io::ErrorKind::Unsupported => {
                    (Stopped::Refused(format!("in the group {label}: {error}")), false)
                }
                StartError::Storage(error) => {
                    let is_damage =
                        matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof);
                    // That advice is for a node that does not run.
                    (Stopped::Storage(error.to_string().replace(&format!(". {ADVICE}"), "")), is_damage)
                }
                error => (Stopped::Internal(error.to_string()), false),
            };
            // The advice for damage comes from `on_stop`.
            let text = match &reason {
                Stopped::Storage(cause) if is_damage => cause.clone(),
                reason => reason.to_string(),
            };
            tracing::error!(target: "lovebird", group = label, reason = %text, "a group cannot start on this node");
            let summary = Stop::of_group(label.clone()).summary(&reason);
            self.parts.on_stop(group, &label, reason, is_damage);
            summary
        });
        self.parts.first.history.node.migrations.note_opened(group);
        let hosted = {
            let mut state = lock(&self.named);
            let is_closed = state.is_closed;
            let Some(slot) = state.slots.get_mut(&group).filter(|_| !is_closed) else { return };
            slot.opened.insert(opened).clone()
        };
        if let Ok(hosted) = hosted {
            let founding = directory.placements.get(&group).and_then(|placement| Founding::of(placement, id));
            hosted.take_part(&self.parts, founding).await;
        }
    }

    /// Connections may have taken the files that the budget has set aside. A store that fails to open would stop the node.
    async fn until_files_are_free(&self, files: u64) {
        let Some(open_max) =
            self.parts.config.file_limit.and_then(|limit| open_files::open_max(limit, files))
        else {
            return;
        };
        while self.parts.stores.open_files() > open_max {
            let text = "a shard waits to open, because connections take this node's open files: close some, or raise the limit \
                        (`ulimit -n`, or `LimitNOFILE` for systemd)";
            self.parts.first.replica.telemetry().raise_alarm("free files", text.to_owned(), FILES_PAUSE * 10);
            runtime::sleep(FILES_PAUSE).await;
        }
    }

    async fn make_and_open(&self, new: NewReplica, directory: &Directory) -> Result<Arc<Hosted>, StartError> {
        let (text, name) = directory.name_of(new.group).expect("only groups with a name are opened");
        let definition =
            self.definitions.get(&name.machine).filter(|definition| definition.model == name.model);
        let definition = definition
            .ok_or_else(|| {
                Stopped::Outdated(format!(
                    "the program does not define the groups of {} in the {} model",
                    name.machine, name.model
                ))
            })
            .map_err(StartError::Stopped)?;
        self.until_files_are_free(definition.open_files).await;
        let group = Group { name: text.clone(), number: new.group - name.first, count: name.count };
        let (make_for_replay, replayed) = (definition.make_for_replay.clone(), group.clone());
        let for_replays: MakeService = Arc::new(move || make_for_replay(&replayed));
        // The user's function may be slow, so it must not run on the async runtime.
        let ((done, made), make) = (oneshot::channel(), definition.make.clone());
        let make: MakeService = Arc::new(move || make(&group));
        let make_again = make.clone();
        self.parts.workers.worker().submit(move || drop(done.send(contain(|| make()))));
        let made = made
            .await
            .map_err(|_| StartError::Internal("a state machine could not be created".to_owned()))?;
        let machine = made.map_err(|panic| StartError::Stopped(Stopped::StateMachine { index: 0, panic }))?;
        let opened = self.parts.open(new, machine, Some(make_again), definition.retention).await;
        opened.inspect(|hosted| hosted.instance.history.replay_with(for_replays))
    }
}

/// Erases the data of all groups that the metadata does not list.
async fn erase_leftovers(parts: &SharedParts) -> io::Result<()> {
    let mut leftovers = parts.stores.stored().await?;
    let has_list = {
        let metadata = parts.metadata.get();
        leftovers.retain(|group| *group != DIRECTORY_GROUP && !metadata.replicas.contains_key(group));
        metadata.directory_index > 0 || !metadata.replicas.is_empty()
    };
    if !has_list && !leftovers.is_empty() {
        return Err(io::Error::other(format!(
            "the data directory holds {} groups, but the file `metadata`, which lists them, is lost. {ADVICE}",
            leftovers.len()
        )));
    }
    crate::sometimes!(!leftovers.is_empty(), "a starting node erases a group that has moved away");
    parts.stores.erase(leftovers).await
}
