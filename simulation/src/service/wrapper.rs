//! Wraps the user's state machine, in both models, and reports its work to the checker.
//!
//! Each command is wrapped in a [`TaggedCommand`] value, which has the client and a number. So the checker can distinguish commands with
//! the same content. In the primary-backup model, the primary executes a request on some state and context. The [`TaggedCommand`] command
//! then also contains this context and the digest of this state. Before a replica applies the command, the wrapper compares this data with
//! the replica's own context and digest.

use std::io::{self, Read, Write};
use std::panic::resume_unwind;

use bytes::Bytes;
use lovebird_core::service::Model;
use lovebird_core::service::context::Context;
use lovebird_core::service::primary_backup::PrimaryBackup;
use lovebird_core::service::state_machine::{Snapshot, StateMachine};

use super::{Answer, PreState, ProposalId, ProposalKind, Query, Stamp, TaggedCommand, encode, faults};
use crate::check::Checker;
use crate::workload::{AnswerOf, CheckInput, CommandOf, QueryOf, ReplyOf, SnapshotOf, Workload};

/// A snapshot with its log index and digest.
#[derive(Clone, Debug)]
pub struct IndexedSnapshot<S> {
    /// The log index.
    pub index: u64,
    /// The digest of the state.
    pub digest: u64,
    /// The user's snapshot.
    pub inner: S,
}

impl<S: Snapshot> Snapshot for IndexedSnapshot<S> {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.index.to_le_bytes())?;
        if faults::snapshot_panics() {
            panic_silently("injected panic in a snapshot");
        }
        out.write_all(&self.digest.to_le_bytes())?;
        self.inner.write(out)
    }

    fn read(version: u32, input: &mut dyn Read) -> io::Result<Self> {
        let mut number = || -> io::Result<u64> {
            let mut bytes = [0; 8];
            input.read_exact(&mut bytes)?;
            Ok(u64::from_le_bytes(bytes))
        };
        let (index, digest) = (number()?, number()?);
        Ok(IndexedSnapshot { index, digest, inner: S::read(version.min(1), input)? })
    }
}

/// A command that a replica has applied, with the results on this replica.
#[derive(Clone, Debug)]
pub struct ApplyResult {
    /// The id of its proposal.
    pub name: ProposalId,
    /// Its context.
    pub context: Context,
    /// The context as numbers.
    pub stamp: Stamp,
    /// The command, encoded with its tag.
    pub command: Bytes,
    /// The reply, encoded.
    pub reply: Bytes,
    /// The state's digest after the command.
    pub digest: u64,
}

impl ApplyResult {
    /// Whether two replicas applied the same command with the same result.
    pub(crate) fn is_same(&self, other: &ApplyResult) -> bool {
        self.stamp == other.stamp
            && self.command == other.command
            && self.reply == other.reply
            && self.digest == other.digest
    }
}

/// Identifies the replica that owns a state machine.
#[derive(Clone, Copy, Debug)]
pub struct Replica {
    /// The node.
    pub node: u64,
    /// The number of this run of the node. The first run is number 1.
    pub run: u64,
    /// The model of the service.
    pub model: Model,
}

/// The user's state machine, wrapped for the checker.
pub struct Wrapper<W: Workload> {
    machine: W::Machine,
    index: u64,
    digest: u64,
    checker: Checker,
    replica: Replica,
    /// Whether this state machine is the working copy of a primary. Such a copy also contains changes that are not committed yet. So it
    /// reports nothing to the checker.
    is_copy: bool,
}

impl<W: Workload> Wrapper<W> {
    /// Creates a new state machine and wraps it.
    pub fn new(checker: Checker, replica: Replica) -> Self {
        let machine = W::machine();
        let digest = W::digest(&machine);
        Wrapper { machine, index: 0, digest, checker, replica, is_copy: false }
    }

    /// Runs the workload's own check.
    fn check_workload(&self, context: &Context, name: ProposalId, reply: &ReplyOf<W>) {
        let checked = self.checker.with_notes(name, |notes, sent, now| {
            W::check(&CheckInput { machine: &self.machine, context, reply, sent, now }, notes)
        });
        if let Err(message) = checked {
            self.checker.workload_violation(self.replica.node, context.index(), &message);
        }
    }

    /// Checks that the command belongs to the model of this service. In the primary-backup model, also checks that the state and context
    /// are the same as when the primary executed the request.
    fn check<T>(&self, stamp: Stamp, command: &TaggedCommand<T>) {
        let Replica { node, model, .. } = self.replica;
        let found = PreState { stamp, digest: self.digest };
        let Some(pre_state) = command.pre_state else {
            return self.checker.check_model(node, model == Model::StateMachine, command.name);
        };
        self.checker.check_model(node, model == Model::PrimaryBackup, command.name);
        self.checker.check_fence(node, command.name, pre_state, found);
    }
}

/// A clone is a primary's working copy.
impl<W: Workload<Machine: Clone>> Clone for Wrapper<W> {
    fn clone(&self) -> Self {
        let Wrapper { machine, index, digest, checker, replica, .. } = self;
        Wrapper {
            machine: machine.clone(),
            index: *index,
            digest: *digest,
            checker: checker.clone(),
            replica: *replica,
            is_copy: true,
        }
    }
}

impl<W: Workload> StateMachine for Wrapper<W> {
    type Command = TaggedCommand<CommandOf<W>>;
    type Reply = ReplyOf<W>;
    type Query = Query<QueryOf<W>>;
    type Answer = Answer<AnswerOf<W>>;
    type Snapshot = IndexedSnapshot<SnapshotOf<W>>;

    /// The version of the workload's state machine, plus one. The simulator adds one command, which needs this additional version.
    const VERSION: u32 = W::Machine::VERSION + 1;

    fn version_needed(command: &Self::Command) -> u32 {
        match command.mark {
            ProposalKind::Newer => Self::VERSION,
            _ => W::Machine::version_needed(&command.content),
        }
    }

    fn apply(&mut self, context: &Context, command: Self::Command) -> Self::Reply {
        let stamp = Stamp::of(context);
        self.check(stamp, &command);
        let (name, encoded) = (command.name, encode(&command));
        let context = &user_context::<W>(context);
        let reply = self.machine.apply(context, command.content);
        (self.index, self.digest) = (stamp.index, W::digest(&self.machine));
        if !self.is_copy {
            let applied = ApplyResult {
                name,
                context: context.clone(),
                stamp,
                command: encoded,
                reply: encode(&reply),
                digest: self.digest,
            };
            if self.checker.on_apply(self.replica, applied) {
                self.check_workload(context, name, &reply);
            }
        }
        reply
    }

    fn query(&self, context: &Context, query: Self::Query) -> Self::Answer {
        match query {
            Query::User(query) => Answer::User(self.machine.query(&user_context::<W>(context), query)),
            Query::Digest => Answer::Digest(self.index, self.digest),
            Query::Panics => panic_silently("injected panic in a query"),
            Query::Large(bytes) => Answer::Large(vec![7; bytes as usize]),
        }
    }

    fn snapshot(&self, version: u32) -> Self::Snapshot {
        IndexedSnapshot {
            index: self.index,
            digest: self.digest,
            inner: self.machine.snapshot(version.min(W::Machine::VERSION)),
        }
    }

    fn restore(&mut self, version: u32, snapshot: Self::Snapshot) {
        self.machine.restore(version.min(W::Machine::VERSION), snapshot.inner);
        (self.index, self.digest) = (snapshot.index, W::digest(&self.machine));
        if !self.is_copy {
            self.checker.on_restore(self.replica, snapshot.index, snapshot.digest, self.digest);
        }
    }
}

impl<W> PrimaryBackup for Wrapper<W>
where
    W: Workload<Machine: PrimaryBackup<Request = <W as Workload>::Proposal>>,
{
    type Request = TaggedCommand<W::Proposal>;

    fn execute(&self, context: &Context, request: Self::Request) -> Self::Command {
        let stamp = Stamp::of(context);
        self.checker.on_execute(self.replica, stamp.term);
        let TaggedCommand { mark, name, content, .. } = request;
        if mark == ProposalKind::Panics {
            panic_silently("injected panic in a request");
        }
        let content = self.machine.execute(&user_context::<W>(context), content);
        TaggedCommand { mark, name, content, pre_state: Some(PreState { stamp, digest: self.digest }) }
    }
}

/// Creates the context for the workload's own state machine. The simulator adds one version that this state machine does not know. So the
/// new context never contains this additional version.
fn user_context<W: Workload>(context: &Context) -> Context {
    context.clone().with_version(context.version().min(W::Machine::VERSION))
}

/// Panics like user code, but prints nothing, because many runs cause such panics on purpose.
fn panic_silently(text: &str) -> ! {
    resume_unwind(Box::new(text.to_owned()))
}
