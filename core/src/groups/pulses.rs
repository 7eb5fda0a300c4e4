//! Nodes watch nodes. Each node reads a stream of pulses from each other node, whatever the number of groups.
//!
//! A node counts as down as soon as its stream has ended and cannot be opened again. That takes a moment after `kill -9`. A silent node
//! counts as down after one and a half election timeouts, which is when the first group would begin an election.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::oneshot;

use super::Groups;
use crate::error::Stopped;
use crate::format::identity::RaftId;
use crate::ports::runtime::{self, Task, join_all, lock};
use crate::ports::transport::{GroupsRequest, Pulse, Replies, TransportError};

/// Number of pulses in one election timeout.
const PULSES_PER_ELECTION: u32 = 3;

/// Longest time between two pulses. The reader judges the silence by its own election timeout, which may be much shorter.
const INTERVAL_MAX: Duration = Duration::from_millis(350);

/// Shortest time between two pulses, and between two attempts to open a stream.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// Release 0.2.4 deletes its first name only if all members list this text among their state machines. It is no valid name.
const CAN_DELETE: &str = "(can delete)";

/// The way in which a stream of pulses has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// The node has sent pulses until the stream broke, or it answers other calls. It may still run.
    Interrupted,
    /// Something has answered, but not with pulses.
    Refused,
    Silent,
}

/// The task that watches one node. Dropping this value ends the task.
struct Watcher(Task);

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Groups {
    /// The stream of this node's pulses. It ends when the node stops.
    pub(crate) fn pulses(self: &Arc<Self>) -> Replies<Pulse> {
        let pulses = stream::unfold((self.clone(), None), async |(groups, seen)| {
            let changes = &groups.parts.not_running.changes;
            if let Some(seen) = seen {
                let interval = INTERVAL_MAX.min(groups.parts.config.election / PULSES_PER_ELECTION);
                if runtime::timeout(interval, changes.after(seen)).await.is_ok() {
                    runtime::sleep(PAUSE_MIN).await;
                }
            }
            let seen = Some(changes.count());
            Some((Ok(groups.pulse()), (groups, seen)))
        });
        let stop = self.first().stop.clone();
        pulses.take_until(async move { stop.wait().await }).boxed()
    }

    fn pulse(&self) -> Pulse {
        let first = &self.first().consensus;
        // The order matters: the steward relies on a `has_directory` that is newer than the term and the membership.
        let (term, members_at) = (
            first.leadership().term,
            first.membership_and_version().0.map_or(0, |version| version.raft_index),
        );
        let knows_directory = self.knows_directory();
        let has_directory = self.is_founding.load(Ordering::SeqCst)
            || self.replicas.directory.instance.formation.is_formed()
            || knows_directory;
        Pulse {
            run: self.parts.metadata.get().runs.last().map_or(0, |run| run.token),
            term,
            members_at,
            has_directory,
            takes_leaders: self.are_ready.load(Ordering::Relaxed)
                && first.membership().is_majority(|disk| self.parts.liveness.is_node_up(disk))
                && !self.first().peers.departure.is_leaving(),
            machines: self.definitions.keys().cloned().chain([CAN_DELETE.to_owned()]).collect(),
            stopped: self.parts.not_running.list(),
            declined: lock(&self.declined).clone(),
            failed: self.parts.not_running.failed(),
            knows_directory,
        }
    }

    /// Begins to watch the members of the first group, including those that join later. Returns when each present member has sent a pulse
    /// or has failed to.
    pub(super) async fn watch_nodes(self: &Arc<Self>) {
        let mut watchers = BTreeMap::new();
        let mut members = self.first().consensus.watch();
        let tried = self.update_watchers(&mut watchers);
        let groups = self.clone();
        self.spawn(async move {
            while members.changed().await {
                groups.update_watchers(&mut watchers);
            }
        });
        join_all(tried).await;
    }

    /// Returns a receiver for each new watcher. It completes after the watcher's first attempt.
    fn update_watchers(
        self: &Arc<Self>,
        watchers: &mut BTreeMap<RaftId, Watcher>,
    ) -> Vec<oneshot::Receiver<()>> {
        let members = self.first().consensus.membership().members;
        for (disk, watcher) in watchers.extract_if(.., |disk, _| !members.contains_key(disk)) {
            drop(watcher);
            self.parts.liveness.forget(disk);
            lock(&self.silent).remove(&disk);
        }
        let mut tried = Vec::new();
        for disk in members.into_keys().filter(|disk| *disk != self.disk()) {
            watchers.entry(disk).or_insert_with(|| {
                let (first_attempt, ended) = oneshot::channel();
                tried.push(ended);
                Watcher(runtime::spawn(self.clone().watch_node(disk, first_attempt)))
            });
        }
        tried
    }

    async fn watch_node(self: Arc<Self>, disk: RaftId, first_attempt: oneshot::Sender<()>) {
        let mut first_attempt = Some(first_attempt);
        loop {
            let end = self.read_pulses(disk, &mut first_attempt).await;
            if end == End::Interrupted {
                runtime::sleep(PAUSE_MIN).await;
                continue;
            }
            if self.parts.liveness.lose(disk) {
                crate::sometimes!("a node misses the pulses of another node");
                tracing::debug!(peer = disk.node, "a node sends no pulses: its groups elect new leaders");
            }
            let has_no_groups = end == End::Refused && self.has_no_groups(disk).await;
            // The node may have gone back to an older program. Its last pulse is then no longer true.
            if has_no_groups && self.parts.liveness.with_pulse(disk, |_| ()).is_some() {
                self.parts.liveness.forget(disk);
            }
            lock(&self.silent).insert(disk, has_no_groups);
            first_attempt = None;
            self.first().peers.report_failure(disk);
            runtime::sleep(self.parts.config.election / PULSES_PER_ELECTION).await;
        }
    }

    /// Opens a stream and reads it to its end.
    async fn read_pulses(&self, disk: RaftId, first_attempt: &mut Option<oneshot::Sender<()>>) -> End {
        let first = self.first();
        let election = self.parts.config.election;
        let endpoint = first.peers.endpoint_of(disk, &first.consensus.membership());
        let link = first.peers.pace.link(disk.node);
        let after_timeout = || if link.has_replied_within(election) { End::Interrupted } else { End::Silent };
        let mut pulses =
            match first.peers.in_time(disk, election * 3 / 2, endpoint.pulses(first.peers.route(disk))).await
            {
                Ok(Ok(pulses)) => pulses,
                Ok(Err(TransportError::Refused(_) | TransportError::Broken { .. })) => return End::Refused,
                Ok(Err(_)) => return End::Silent,
                Err(_) => return after_timeout(),
            };
        let mut end = End::Silent;
        loop {
            let next = match first.peers.in_time(disk, election * 5 / 4, pulses.next()).await {
                // Perhaps this process was paused, and the pulses wait in its socket.
                Err(_) => first.peers.in_time(disk, election / 4, pulses.next()).await,
                next => next,
            };
            match next {
                Ok(Some(Ok(pulse))) => self.hear(disk, pulse).await,
                Ok(_) => return end,
                Err(_) => return after_timeout(),
            }
            (end, *first_attempt) = (End::Interrupted, None);
        }
    }

    async fn hear(&self, disk: RaftId, pulse: Pulse) {
        let is_news = pulse.knows_directory && !self.knows_directory();
        self.parts.liveness.hear(disk, pulse);
        if is_news {
            let noted = self
                .parts
                .metadata
                .change(|metadata| metadata.directory_index = metadata.directory_index.max(1));
            if let Err(error) = noted.await {
                self.first().stop.set(Stopped::Storage(error.to_string()));
            }
        }
    }

    /// Whether this node knows that the cluster's directory has committed a record. The node need not have a copy of it.
    pub(crate) fn knows_directory(&self) -> bool {
        self.parts.metadata.get().directory_index > 0
    }

    /// Whether a call to this member is worth the wait. Before there is a directory, a member's program may have no groups and no pulses.
    pub(crate) fn may_answer(&self, disk: RaftId) -> bool {
        disk == self.disk() || self.parts.liveness.is_node_up(disk) || self.directory().is_none()
    }

    /// Whether a node says that its program has no groups. A refusal of pulses does not prove this: a node that has stopped refuses, too.
    async fn has_no_groups(&self, disk: RaftId) -> bool {
        let first = self.first();
        let election = self.parts.config.election;
        let endpoint = first.peers.endpoint_of(disk, &first.consensus.membership());
        let request = GroupsRequest { newer_than: u64::MAX, ..GroupsRequest::default() };
        let report = first.peers.in_time(disk, election, endpoint.groups(request)).await;
        matches!(report, Ok(Ok(report)) if report.machines.is_empty())
            && first.peers.status(disk, &first.consensus.membership(), election).await.is_some()
    }
}
