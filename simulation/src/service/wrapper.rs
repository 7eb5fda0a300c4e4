//! Wraps the user's state machine, in both models, and reports its work to the checker.
//!
//! Each command is wrapped in a [`Tagged`] value, which has the client and a number. So the checker can distinguish commands with the same
//! content. In the primary-backup model, the primary executes a request on some state and context. The [`Tagged`] command then also
//! contains this context and the digest of this state. Before a replica applies the command, the wrapper compares this data with the
//! replica's own context and digest.

use std::io::{self, Read, Write};
use std::panic::resume_unwind;

use bytes::Bytes;
use lovebird_core::service::Model;
use lovebird_core::service::context::Context;
use lovebird_core::service::primary_backup::PrimaryBackup;
use lovebird_core::service::state_machine::{Snapshot, StateMachine};

use super::{Answer, Mark, Met, Moment, Name, Question, Tagged, encode, faults};
use crate::check::Checker;
use crate::workload::{After, AnswerOf, CommandOf, QueryOf, ReplyOf, SnapshotOf, Workload};

/// A snapshot with its log index and digest.
#[derive(Clone, Debug)]
pub struct Captured<S> {
    /// The log index.
    pub index: u64,
    /// The digest of the state.
    pub digest: u64,
    /// The user's snapshot.
    pub inner: S,
}

impl<S: Snapshot> Snapshot for Captured<S> {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.index.to_le_bytes())?;
        if faults::snapshot_panics() {
            panic_silently("a snapshot that was to panic");
        }
        out.write_all(&self.digest.to_le_bytes())?;
        self.inner.write(out)
    }

    fn read(input: &mut dyn Read) -> io::Result<Self> {
        let mut number = || -> io::Result<u64> {
            let mut bytes = [0; 8];
            input.read_exact(&mut bytes)?;
            Ok(u64::from_le_bytes(bytes))
        };
        let (index, digest) = (number()?, number()?);
        Ok(Captured { index, digest, inner: S::read(input)? })
    }
}

/// A command that a replica has applied, with the results on this replica.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The name of its proposal.
    pub name: Name,
    /// Its context.
    pub context: Context,
    /// The context as numbers.
    pub moment: Moment,
    /// The command, encoded with its tag.
    pub command: Bytes,
    /// The reply, encoded.
    pub reply: Bytes,
    /// The state's digest after the command.
    pub digest: u64,
}

impl Applied {
    /// Whether two replicas applied the same command with the same result.
    pub(crate) fn is_same(&self, other: &Applied) -> bool {
        self.moment == other.moment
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
    pub life: u64,
    /// The model of the service.
    pub model: Model,
}

/// The user's state machine, wrapped for the checker.
pub struct Watched<W: Workload> {
    machine: W::Machine,
    index: u64,
    digest: u64,
    checker: Checker,
    replica: Replica,
    /// Whether this state machine is the working copy of a primary. Such a copy also contains changes that are not committed yet. So it
    /// reports nothing to the checker.
    is_copy: bool,
}

impl<W: Workload> Watched<W> {
    /// Creates a new state machine and wraps it.
    pub fn new(checker: Checker, replica: Replica) -> Self {
        let machine = W::machine();
        let digest = W::digest(&machine);
        Watched { machine, index: 0, digest, checker, replica, is_copy: false }
    }

    /// Runs the workload's own check.
    fn ask_workload(&self, context: &Context, name: Name, reply: &ReplyOf<W>) {
        let checked = self.checker.with_notes(name, |notes, sent, now| {
            W::check(&After { machine: &self.machine, context, reply, sent, now }, notes)
        });
        if let Err(sentence) = checked {
            self.checker.users(self.replica.node, context.index(), &sentence);
        }
    }

    /// Checks that the command belongs to the model of this service. In the primary-backup model, also checks that the state and context
    /// are the same as when the primary executed the request.
    fn check<T>(&self, moment: Moment, command: &Tagged<T>) {
        let Replica { node, model, .. } = self.replica;
        let found = Met { moment, digest: self.digest };
        let Some(met) = command.met else {
            return self.checker.in_model(node, model == Model::StateMachine, command.name);
        };
        self.checker.in_model(node, model == Model::PrimaryBackup, command.name);
        self.checker.met(node, command.name, met, found);
    }
}

/// A clone is a primary's working copy.
impl<W: Workload<Machine: Clone>> Clone for Watched<W> {
    fn clone(&self) -> Self {
        let Watched { machine, index, digest, checker, replica, .. } = self;
        Watched {
            machine: machine.clone(),
            index: *index,
            digest: *digest,
            checker: checker.clone(),
            replica: *replica,
            is_copy: true,
        }
    }
}

impl<W: Workload> StateMachine for Watched<W> {
    type Command = Tagged<CommandOf<W>>;
    type Reply = ReplyOf<W>;
    type Query = Question<QueryOf<W>>;
    type Answer = Answer<AnswerOf<W>>;
    type Snapshot = Captured<SnapshotOf<W>>;

    /// The version of the workload's state machine, plus one. The simulator adds one command, which needs this additional version.
    const VERSION: u32 = W::Machine::VERSION + 1;

    fn version_needed(command: &Self::Command) -> u32 {
        match command.mark {
            Mark::Newer => Self::VERSION,
            _ => W::Machine::version_needed(&command.content),
        }
    }

    fn apply(&mut self, context: &Context, command: Self::Command) -> Self::Reply {
        let moment = Moment::of(context);
        self.check(moment, &command);
        let (name, encoded) = (command.name, encode(&command));
        let context = &users::<W>(context);
        let reply = self.machine.apply(context, command.content);
        (self.index, self.digest) = (moment.index, W::digest(&self.machine));
        if !self.is_copy {
            let applied = Applied {
                name,
                context: context.clone(),
                moment,
                command: encoded,
                reply: encode(&reply),
                digest: self.digest,
            };
            if self.checker.applied(self.replica, applied) {
                self.ask_workload(context, name, &reply);
            }
        }
        reply
    }

    fn query(&self, context: &Context, query: Self::Query) -> Self::Answer {
        match query {
            Question::Users(query) => Answer::Users(self.machine.query(&users::<W>(context), query)),
            Question::Digest => Answer::Digest(self.index, self.digest),
            Question::Panics => panic_silently("a query that was to panic"),
            Question::Much(bytes) => Answer::Much(vec![7; bytes as usize]),
        }
    }

    fn snapshot(&self) -> Self::Snapshot {
        Captured { index: self.index, digest: self.digest, inner: self.machine.snapshot() }
    }

    fn restore(&mut self, snapshot: Self::Snapshot) {
        self.machine.restore(snapshot.inner);
        (self.index, self.digest) = (snapshot.index, W::digest(&self.machine));
        if !self.is_copy {
            self.checker.restored(self.replica, snapshot.index, snapshot.digest, self.digest);
        }
    }
}

impl<W> PrimaryBackup for Watched<W>
where
    W: Workload<Machine: PrimaryBackup<Request = <W as Workload>::Proposal>>,
{
    type Request = Tagged<W::Proposal>;

    fn execute(&self, context: &Context, request: Self::Request) -> Self::Command {
        let moment = Moment::of(context);
        self.checker.executed(self.replica, moment.term);
        let Tagged { mark, name, content, .. } = request;
        if mark == Mark::Panics {
            panic_silently("a request that was to panic");
        }
        let content = self.machine.execute(&users::<W>(context), content);
        Tagged { mark, name, content, met: Some(Met { moment, digest: self.digest }) }
    }
}

/// Creates the context for the workload's own state machine. The simulator adds one version that this state machine does not know. So the
/// new context never contains this additional version.
fn users<W: Workload>(context: &Context) -> Context {
    context.clone().with_version(context.version().min(W::Machine::VERSION))
}

/// Panics like user code, but prints nothing, because many runs cause such panics on purpose.
fn panic_silently(text: &str) -> ! {
    resume_unwind(Box::new(text.to_owned()))
}
