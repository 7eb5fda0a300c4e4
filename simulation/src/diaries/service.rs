//! The service, in memory and on disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use lovebird::{Context, DiskStateMachine, Encoding, GroupId, Keyed, NodeId, StateMachine};
use lovebird_core::service::on_disk::Result;
use lovebird_core::service::primary_backup::PrimaryBackup;
use serde::{Deserialize, Serialize};

use super::Diaries;
use super::store::{Content, ModelStore, Transaction};
use crate::check::Invariant;
use crate::plan::Rng;
use crate::service::{Build, faults, nanos, panic_silently};
use crate::trace::EventKind;
use crate::workload::mix;
use crate::world::true_time;

/// Why a row was written. No two rows of a cluster have the same cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Cause {
    /// With the number of the command.
    Client(u64),
    /// With the digest of the row that has set the timer.
    Timer(u64),
    /// With the digest of the row that the link has read.
    Link(u64),
    /// A command that may fail. A skip at a risk can undo it after later rows were written, so its row is no part of
    /// their digests.
    Poison(u64),
}

/// What a command does after it has added its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Action {
    Nothing,
    SetTimer(Duration),
    /// Sends a command through the link, to a random shard.
    Forward,
    /// Takes the row back. A store does that with a rollback.
    Undo,
    /// Stands for a new field, which the older build decodes, but does not know.
    NeedVersion2,
    /// Comes from the task of the leader of this term.
    NeedTerm(u64),
    /// Adds so many bytes to the reply.
    Reply(u64),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Command {
    pub(crate) cause: Cause,
    pub(crate) action: Action,
    /// Chooses the shard for a link, or takes room in the log.
    pub(crate) text: String,
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// A row is also an event, and part of the reply to its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) cause: Cause,
    pub(crate) action: Action,
    pub(crate) index: u64,
    pub(crate) time: SystemTime,
    pub(crate) random: u64,
    /// The number of earlier rows, and their digest.
    pub(crate) position: usize,
    pub(crate) before: u64,
}

impl Row {
    /// The digest of the diary up to this row.
    pub(crate) fn digest(&self) -> u64 {
        let (Cause::Client(id) | Cause::Timer(id) | Cause::Link(id) | Cause::Poison(id)) = self.cause;
        [id, self.index, nanos(self.time), self.random].into_iter().fold(self.before, mix)
    }

    /// The cause of the row that must follow from this one.
    pub(crate) fn effect(&self) -> Option<Cause> {
        match self.action {
            Action::SetTimer(_) => Some(Cause::Timer(self.digest())),
            Action::Forward => Some(Cause::Link(self.digest())),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Reply {
    pub(crate) row: Row,
    /// Random bytes, so that no snapshot can compress them.
    filler: Bytes,
}

impl From<Row> for Reply {
    fn from(row: Row) -> Reply {
        let Action::Reply(bytes) = row.action else { return Reply { row, filler: Bytes::new() } };
        let mut rng = Rng::new(row.random, 0);
        Reply { row, filler: (0..bytes / 8).flat_map(|_| rng.any().to_le_bytes()).collect() }
    }
}

/// What a query sees.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) rows: usize,
    pub(crate) digest: u64,
    pub(crate) poisons: Vec<u64>,
    pub(crate) version: u32,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Pages {
    digests: Vec<u64>,
    /// When each timer is due, and the digest of its row.
    timers: BTreeSet<(SystemTime, u64)>,
    poisons: Vec<u64>,
    migrations: Vec<u32>,
}

impl Pages {
    /// The size that a store reports.
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.digests[..])
    }

    fn digest(&self) -> u64 {
        self.digests.last().copied().unwrap_or(0)
    }

    fn summary(&self, context: &Context) -> Summary {
        Summary {
            rows: self.digests.len(),
            digest: self.digest(),
            poisons: self.poisons.clone(),
            version: context.version(),
        }
    }

    fn next_row(&self, context: &Context, cause: Cause, action: Action) -> Row {
        let random = context.random().next_u64();
        Row {
            cause,
            action,
            index: context.index(),
            time: context.time(),
            random,
            position: self.digests.len(),
            before: self.digest(),
        }
    }
}

/// What a query would see in a state of either form.
pub(super) fn summary_of(state: &dyn std::any::Any, context: &Context) -> Summary {
    match state.downcast_ref::<InMemory>() {
        Some(in_memory) => in_memory.pages.summary(context),
        None => {
            state.downcast_ref::<Arc<Content>>().expect("any other diary is on disk").tables.summary(context)
        }
    }
}

/// The rules of the service, which are all that a service on disk needs.
#[derive(Clone)]
pub(super) struct Diary {
    /// `None` in the working copy of a primary, whose rows may never be committed.
    pub(super) witness: Option<Arc<Diaries>>,
    pub(super) node: NodeId,
    pub(super) run: u64,
    pub(super) group: GroupId,
}

impl Diary {
    fn require(&self, holds: bool, invariant: Invariant, context: &Context, wrong: &str) {
        if let Some(witness) = self.witness.as_ref().filter(|_| !holds) {
            let message = format!("at log index {} on node {}, {wrong}", context.index(), self.node);
            witness.judge(invariant, self.group, |_| Err(message.into()));
        }
    }

    fn add(&self, pages: &mut Pages, context: &Context, row: Row) {
        let Diary { node, run, group, .. } = *self;
        context.emit(&row);
        if let Cause::Poison(number) = row.cause {
            pages.poisons.push(number);
            if self
                .witness
                .as_ref()
                .is_some_and(|witness| witness.poisons.fails(node, run, number, row.index))
            {
                panic_silently("a poisoned command");
            }
            return;
        }
        pages.digests.push(row.digest());
        if let Some(witness) = self.witness.as_ref().filter(|_| row.action != Action::Undo) {
            let event = EventKind::Apply { node, run, index: row.index, digest: row.digest() };
            witness.checker.on_event(event, || format!("group {group}: {:?}, {:?}", row.cause, row.action));
            witness.judge(Invariant::EqualStates, group, |lives| {
                lives
                    .on_row(group, row, true_time())
                    .map_err(|wrong| format!("on node {node}, {wrong}").into())
            });
        }
    }

    fn execute(&self, pages: &mut Pages, context: &Context, Command { cause, action, .. }: Command) -> Row {
        let is_allowed = action != Action::NeedVersion2 || context.version() >= 2;
        self.require(is_allowed, Invariant::Versions, context, "a command comes before its version");
        if let Action::NeedTerm(term) = action {
            self.require(
                term == context.term(),
                Invariant::RefusedIsGone,
                context,
                "a fenced command comes in another term",
            );
        }
        let row = pages.next_row(context, cause, action);
        if let Action::SetTimer(delay) = action {
            pages.timers.insert((context.time() + delay, row.digest()));
        }
        self.add(pages, context, row);
        row
    }

    fn ring_timers(&self, pages: &mut Pages, context: &Context) {
        let later = pages.timers.split_off(&(context.time(), u64::MAX));
        self.require(!pages.timers.is_empty(), Invariant::Timers, context, "a wake finds no timer due");
        for (_, digest) in std::mem::replace(&mut pages.timers, later) {
            self.add(pages, context, pages.next_row(context, Cause::Timer(digest), Action::Nothing));
        }
    }
}

fn version_needed(command: &Command) -> u32 {
    if command.action == Action::NeedVersion2 && faults::build() == Build::Newer { 2 } else { 1 }
}

pub(crate) struct InMemory {
    pub(super) diary: Diary,
    pub(super) pages: Pages,
}

/// A clone is a primary's working copy.
impl Clone for InMemory {
    fn clone(&self) -> Self {
        InMemory { diary: Diary { witness: None, ..self.diary }, pages: self.pages.clone() }
    }
}

impl StateMachine for InMemory {
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = Summary;
    type Snapshot = Pages;

    const VERSION: u32 = 2;

    fn version_needed(command: &Command) -> u32 {
        version_needed(command)
    }

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        Reply::from(match command.action {
            Action::Undo => self.pages.next_row(context, command.cause, Action::Undo),
            _ => self.diary.execute(&mut self.pages, context, command),
        })
    }

    fn query(&self, context: &Context, (): ()) -> Summary {
        self.pages.summary(context)
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.pages.timers.first().map(|(due, _)| *due)
    }

    fn wake(&mut self, context: &Context) {
        self.diary.ring_timers(&mut self.pages, context);
    }

    fn snapshot(&self, _version: u32) -> Pages {
        self.pages.clone()
    }

    fn restore(&mut self, _version: u32, pages: Pages) {
        self.pages = pages;
    }
}

impl PrimaryBackup for InMemory {
    type Request = Command;

    fn execute(&self, _: &Context, request: Command) -> Command {
        request
    }
}

impl DiskStateMachine for Diary {
    type Store = ModelStore;
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = Summary;

    const VERSION: u32 = 2;
    /// The same clients serve all forms of the service.
    const ENCODING: Encoding = Encoding::Bincode;

    fn version_needed(command: &Command) -> u32 {
        version_needed(command)
    }

    fn migrate(&self, transaction: &mut Transaction, version: u32) -> Result<()> {
        transaction.content.tables.migrations.push(version);
        Ok(())
    }

    fn import_snapshot(
        &self,
        transaction: &mut Transaction,
        snapshot: lovebird::MemorySnapshot<'_>,
    ) -> Result<()> {
        let pages = &mut transaction.content.tables;
        *pages = Pages { migrations: pages.migrations.clone(), ..snapshot.read()? };
        Ok(())
    }

    fn apply(&self, transaction: &mut Transaction, context: &Context, command: Command) -> Result<Reply> {
        let pages = &mut transaction.content.tables;
        let is_migrated = pages.migrations.iter().copied().eq(1..=context.version());
        self.require(is_migrated, Invariant::Versions, context, "a migration is missing, or has run twice");
        transaction.is_rolled_back |= command.action == Action::Undo;
        Ok(self.execute(pages, context, command).into())
    }

    fn query(&self, view: &Arc<Content>, context: &Context, (): ()) -> Result<Summary> {
        Ok(view.tables.summary(context))
    }

    fn next_wake(&self, transaction: &Transaction) -> Result<Option<SystemTime>> {
        Ok(transaction.content.tables.timers.first().map(|(due, _)| *due))
    }

    fn wake(&self, transaction: &mut Transaction, context: &Context) -> Result<()> {
        self.ring_timers(&mut transaction.content.tables, context);
        Ok(())
    }
}
