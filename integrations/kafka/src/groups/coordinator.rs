//! Holds all consumer groups during one term. It decides in memory, and queues each change for its [`Writer`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird_core::client::Client;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::group::{Group, SESSION_MIN};
use super::roster::{self, Roster};
use super::writer::{Change, Write, Writer};
use super::{election, fence};
use crate::broker::{Broker, REQUEST_TIMEOUT};
use crate::offsets::{ByPartition, Offsets};
use crate::wire::Code;
use crate::wire::groups::Membership;

/// The memory for the members of all groups.
const BYTES_MAX: usize = 64 << 20;

/// A waiting request looks at its group at least this often, which also keeps its member alive.
const POLL_INTERVAL: Duration = Duration::from_millis(SESSION_MIN.as_millis() as u64 / 8);

/// So many groups without members or offsets keep their generation. Beyond that, all of them are forgotten.
const UNUSED_MAX: usize = 1000;

const LOADS_AT_ONCE: usize = 64;

pub(crate) struct Coordinator {
    pub(super) term: u64,
    /// Changes are queued under this lock, so that the log has them in the order of the decisions.
    groups: Mutex<BTreeMap<String, Entry>>,
    queue: mpsc::UnboundedSender<Write>,
    /// Notified when a group has a new revision.
    changes: Notify,
}

#[derive(Default)]
struct Entry {
    group: Group,
    /// The encoded roster that was last queued or loaded, and the group's revision at that time.
    roster: Arc<str>,
    revision: u64,
    /// Whether the group has stored an offset. The room for offsets limits the number of such groups.
    has_offsets: bool,
}

impl Entry {
    fn is_unused(&self) -> bool {
        self.group.members.is_empty() && !self.has_offsets
    }
}

impl Coordinator {
    /// Takes over the groups of the previous coordinator.
    pub(super) async fn start(node: &NodeAccess, writer: Writer) -> Result<Coordinator, Code> {
        let (queue, writes) = mpsc::unbounded_channel();
        let coordinator =
            Coordinator { term: writer.fence.term, groups: Mutex::default(), queue, changes: Notify::new() };
        writer.fence.raise().await?;
        let log = writer.fence.confirm().await?;
        let mut ids =
            Offsets::ids(&writer.fence.client, Read::Linearizable).await.ok_or(Code::NotCoordinator)?;
        ids.retain(|id| !fence::is_claim(id));
        for ids in ids.chunks(LOADS_AT_ONCE) {
            let loads: Vec<_> = ids.iter().map(|id| writer.stored(id)).collect();
            for (id, stored) in ids.iter().zip(try_join_all(loads).await?) {
                coordinator.adopt(id, &stored, log);
            }
        }
        node.attach(runtime::spawn(writer.run(writes)));
        Ok(coordinator)
    }

    fn adopt(&self, id: &str, stored: &ByPartition, log: u64) {
        let text = roster::text_in(stored);
        if let Some(roster) = Roster::load(stored, log) {
            let group = Group::from_roster(roster, Instant::now());
            let has_offsets = roster::has_offsets(stored);
            let entry = Entry { revision: group.revision, group, roster: text.into(), has_offsets };
            self.groups().insert(id.to_owned(), entry);
        } else if !text.is_empty() || !roster::has_offsets(stored) {
            // Frees the room of an outdated roster.
            drop(self.write(id, &Entry::default(), ByPartition::new()));
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.queue.is_closed()
    }

    /// Runs `step` on a group. An unknown one has no members. Tell a member the result only after [`Coordinator::confirm`].
    pub(super) fn with<T>(&self, id: &str, step: impl FnOnce(&mut Group, Instant) -> T) -> T {
        self.with_entry(id, |entry, now| step(&mut entry.group, now))
    }

    /// Waits until all decisions so far are in the log or refused, and a majority has confirmed the term.
    /// Refusals need this, too: a member that a deposed coordinator calls unknown gives up its partitions.
    pub(super) async fn confirm(&self) -> Result<(), Code> {
        outcome(self.enqueue(None)).await.map(drop)
    }

    /// Stores offsets, unless the member has lost its partitions. Returns whether they had room.
    pub(crate) async fn commit(&self, from: Membership<'_>, offsets: ByPartition) -> Result<bool, Code> {
        let admitted = self.with_entry(from.group, |entry, now| {
            entry.group.admit_commit(from, now).map(|()| self.write(from.group, entry, offsets))
        });
        let had_room = match admitted {
            Ok(done) => outcome(done).await?,
            Err(code) => return self.confirm().await.and(Err(code)),
        };
        if let Some(entry) = self.groups().get_mut(from.group) {
            entry.has_offsets |= had_room;
        }
        Ok(had_room)
    }

    /// Repeats `step` until it is ready, or until this coordinator has ended. Confirms the result.
    pub(super) async fn wait<T>(
        self: &Arc<Self>,
        broker: &Broker,
        offsets: &Client<Offsets>,
        id: &str,
        mut step: impl FnMut(&mut Group, Instant) -> Poll<Result<T, Code>>,
    ) -> Result<T, Code> {
        loop {
            let changed = self.changes.notified();
            if let Poll::Ready(result) = self.with(id, &mut step) {
                return self.confirm().await.and(result);
            }
            let _ = timeout(POLL_INTERVAL, changed).await;
            // Even a successor on this node does not know the request, so the member must send it again.
            if !Arc::ptr_eq(self, &election::coordinator(broker, offsets).await?) {
                return Err(Code::NotCoordinator);
            }
        }
    }

    /// The id and the protocol type of each group that has members.
    pub(super) fn active(&self) -> BTreeMap<String, String> {
        self.sweep();
        let groups = self.groups();
        let active = groups.iter().filter(|(_, entry)| !entry.group.members.is_empty());
        active.map(|(id, entry)| (id.clone(), entry.group.protocol_type.clone())).collect()
    }

    /// Deletes the offsets and the generation of a group, unless it has members.
    pub(crate) async fn delete(&self, id: &str) -> Result<(), Code> {
        let deletion = Change { id: id.to_owned(), deletes: true, ..Change::default() };
        let queued = self.with_entry(id, |entry, _| {
            entry.group.members.is_empty().then(|| {
                *entry = Entry::default();
                self.enqueue(Some(deletion))
            })
        });
        match queued {
            Some(done) => outcome(done).await.map(drop),
            None => self.confirm().await.and(Err(Code::NonEmptyGroup)),
        }
    }

    pub(super) fn check_room(&self, bytes: usize) -> Result<(), Code> {
        self.sweep();
        if self.groups().values().map(|entry| entry.group.bytes()).sum::<usize>() + bytes > BYTES_MAX {
            lovebird_core::throttled!(
                warn,
                "the members of Kafka's consumer groups take all of their {} MiB",
                BYTES_MAX >> 20
            );
            return Err(Code::GroupMaxSizeReached);
        }
        Ok(())
    }

    /// Removes the members whose time is up, also from groups that get no requests any more.
    pub(super) fn sweep(&self) {
        let now = Instant::now();
        let mut groups = self.groups();
        for (id, entry) in groups.iter_mut() {
            entry.group.tick(now);
            self.save(id, entry);
        }
        // Some clients make up a new group id for each run.
        if groups.values().filter(|entry| entry.is_unused()).count() > UNUSED_MAX {
            groups.retain(|_, entry| !entry.is_unused());
        }
    }

    fn with_entry<T>(&self, id: &str, step: impl FnOnce(&mut Entry, Instant) -> T) -> T {
        let mut groups = self.groups();
        let entry = groups.entry(id.to_owned()).or_default();
        let now = Instant::now();
        entry.group.tick(now);
        self.save(id, entry);
        let result = step(entry, now);
        self.save(id, entry);
        if entry.group.members.is_empty() && entry.group.generation == 0 {
            groups.remove(id);
        }
        result
    }

    /// Queues the group's roster if it has changed.
    fn save(&self, id: &str, entry: &mut Entry) {
        if entry.revision == entry.group.revision {
            return;
        }
        entry.revision = entry.group.revision;
        self.changes.notify_waiters();
        let encoded = entry.group.to_roster().map(|roster| roster.encode());
        if encoded == Some(None) {
            roster::warn_of_no_room(id);
        }
        let text = encoded.flatten().unwrap_or_default();
        if *text != *entry.roster {
            entry.roster = text.into();
            drop(self.write(id, entry, ByPartition::new()));
        }
    }

    fn write(&self, id: &str, entry: &Entry, offsets: ByPartition) -> oneshot::Receiver<bool> {
        self.enqueue(Some(Change {
            id: id.to_owned(),
            deletes: false,
            offsets,
            roster: entry.roster.clone(),
        }))
    }

    fn enqueue(&self, change: Option<Change>) -> oneshot::Receiver<bool> {
        let (done, outcome) = oneshot::channel();
        // If the writer has ended, this drops `done`.
        let _ = self.queue.send(Write { change, done });
        outcome
    }

    fn groups(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn outcome(done: oneshot::Receiver<bool>) -> Result<bool, Code> {
    timeout(REQUEST_TIMEOUT, done).await.ok().and_then(Result::ok).ok_or(Code::NotCoordinator)
}
