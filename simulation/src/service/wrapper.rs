//! Wraps the user's state machine, in both models, and reports its work to the checker.
//!
//! Each command is wrapped in a [`TaggedCommand`] value, which has the client and a number. So the checker can distinguish commands with
//! the same content. In the primary-backup model, the primary executes a request on some state and context. The [`TaggedCommand`] command
//! then also contains this context and the digest of this state. Before a replica applies the command, the wrapper compares this data with
//! the replica's own context and digest.

use std::time::SystemTime;

use bytes::Bytes;
use lovebird::check::engine::diff::abridge;
use lovebird_core::format::codec::Encoding;
use lovebird_core::service::Model;
use lovebird_core::service::context::Context;
use lovebird_core::service::event_type::Events;
use lovebird_core::service::outline::{Outline, recording_events};
use lovebird_core::service::primary_backup::PrimaryBackup;
use lovebird_core::service::state_machine::StateMachine;
use lovebird_core::sometimes::unobserved;

use super::encoding::command_text;
use super::panics::explaining;
use super::snapshot::{IndexedSnapshot, check_readable};
use super::{
    Answer, Formatters, PreState, ProposalId, ProposalKind, Query, Stamp, StampEvent, TaggedCommand,
    decode_command, encode, faults, nanos, panic_silently, version,
};
use crate::check::{Checker, Invariant};
use crate::workload::{AnswerOf, CheckInput, CommandOf, QueryOf, RecordInput, ReplyOf, WakeInput, Workload};

/// A command or a wake that a replica has applied, with the results on this replica.
#[derive(Clone, Debug)]
pub struct ApplyResult {
    /// The id of its proposal. `None` for a wake.
    pub name: Option<ProposalId>,
    /// Its context.
    pub context: Context,
    /// The context as numbers.
    pub stamp: Stamp,
    /// The command, encoded with its tag. Empty for a wake.
    pub command: Bytes,
    /// The reply, encoded. Empty for a wake.
    pub reply: Bytes,
    /// The state's digest after the record.
    pub digest: u64,
    /// The log time of the service's next wake before the record, in nanoseconds since the Unix epoch.
    pub timer_before: Option<u64>,
    /// The log time of the service's next wake after the record.
    pub timer_after: Option<u64>,
}

impl ApplyResult {
    /// Whether two replicas applied the same record with the same result.
    pub(crate) fn is_same(&self, other: &ApplyResult, formatters: &Formatters) -> bool {
        self.stamp == other.stamp
            && (formatters.same_command)(&self.command, &other.command)
            && self.reply == other.reply
            && self.digest == other.digest
            && (self.timer_before, self.timer_after) == (other.timer_before, other.timer_after)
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
    /// The newest version that the node's build supports.
    pub newest: u32,
}

/// The user's state machine, wrapped for the checker.
pub struct Wrapper<W: Workload> {
    machine: W::Machine,
    index: u64,
    digest: u64,
    checker: Checker,
    replica: Replica,
    purpose: Purpose,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// The state machine of a replica.
    Live,
    /// The working copy of a primary. It also contains changes that are not committed yet. So it reports nothing to the checker.
    WorkingCopy,
    /// A replay of the past. It applies records a second time, and may begin at any snapshot.
    Replay,
}

impl<W: Workload> Wrapper<W> {
    /// Creates a new state machine and wraps it.
    pub fn new(checker: Checker, replica: Replica) -> Self {
        let machine = W::machine();
        let digest = unobserved(|| W::digest(&machine));
        version::set_newest(W::Machine::VERSION);
        Wrapper { machine, index: 0, digest, checker, replica, purpose: Purpose::Live }
    }

    /// Creates a new state machine for a replay.
    pub(crate) fn for_replay(checker: Checker, replica: Replica) -> Self {
        Wrapper { purpose: Purpose::Replay, ..Wrapper::new(checker, replica) }
    }

    /// The log time of the next wake while `version` is in force.
    fn timer(&self, version: u32) -> Option<u64> {
        if version < Self::TIMERS_SINCE { None } else { unobserved(|| self.next_wake()).map(nanos) }
    }

    /// Describes the next record before it is applied. The result has no command yet, like a wake.
    fn begin(&self, context: &Context) -> ApplyResult {
        self.checker.check_build(self.replica, context.version());
        if !faults::emits_user_events() {
            Stamp::of(context).events().for_each(|event| context.emit(&event));
        }
        ApplyResult {
            name: None,
            context: user_context::<W>(context),
            stamp: Stamp::of(context),
            command: Bytes::new(),
            reply: Bytes::new(),
            digest: self.digest,
            timer_before: self.timer(context.version()),
            timer_after: None,
        }
    }

    /// Reports a record after it was applied. Returns `true` if this is the first replica that has applied it.
    fn finish(&mut self, applied: ApplyResult) -> bool {
        (self.index, self.digest) = (applied.stamp.index, W::digest(&self.machine));
        let (digest, timer_after) = (self.digest, self.timer(applied.stamp.version));
        let applied = ApplyResult { digest, timer_after, ..applied };
        if self.purpose == Purpose::Replay {
            self.checker.on_replay(self.replica.node, &applied);
        }
        let is_first = self.purpose == Purpose::Live && self.checker.on_apply(self.replica, applied);
        self.checker.offer_state(|| W::describe(&self.machine));
        is_first
    }

    /// Shows an applied record to the checker and to the workload's own checks. A wake has no reply. The checks call
    /// the user's code, but they are no part of the node. So their marks trigger no fault.
    fn report(&mut self, applied: &ApplyResult, reply: Option<&ReplyOf<W>>, events: &[Emitted]) {
        let call = || format!("a check after {}", abridge(&command_text::<W>(&applied.command)));
        let checks = || {
            let encoded = reply.map(encode::<W::Machine>).unwrap_or_default();
            if self.finish(ApplyResult { reply: encoded, ..applied.clone() }) {
                self.check_workload(applied, reply, events);
            }
        };
        unobserved(|| explaining(call, checks));
    }

    /// Runs the workload's own checks.
    fn check_workload(&self, applied: &ApplyResult, reply: Option<&ReplyOf<W>>, events: &[Emitted]) {
        let machine = &self.machine;
        let context = &applied.context;
        let tagged = applied.name.and_then(|_| decode_command::<W::Machine>(&applied.command));
        let command = tagged.as_ref().map(|tagged| &tagged.content);
        let checked = self.checker.with_notes(applied.name, |notes, sent, now| {
            let of_kind = match reply {
                Some(reply) => W::check(&CheckInput { machine, context, reply, sent, now }, notes),
                None => W::check_wake(&WakeInput { machine, context, now }, notes),
            };
            of_kind.and(W::check_record(&RecordInput { machine, context, command, reply, events }, notes))
        });
        if let Err(message) = checked {
            let message = format!("{message}\nafter {}", abridge(&command_text::<W>(&applied.command)));
            self.checker.workload_violation(self.replica.node, context.index(), &message);
        }
    }

    /// Checks that the command belongs to the model of this service, and to the version in force. In the primary-backup model, also checks
    /// that the state and context are the same as when the primary executed the request.
    fn check(&self, stamp: Stamp, command: &TaggedCommand<CommandOf<W>>) {
        let Replica { node, model, .. } = self.replica;
        self.checker.check_command_version(node, stamp, unobserved(|| Self::version_needed(command)));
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
            purpose: Purpose::WorkingCopy,
        }
    }
}

impl<W: Workload> StateMachine for Wrapper<W> {
    type Command = TaggedCommand<CommandOf<W>>;
    type Reply = ReplyOf<W>;
    type Query = Query<QueryOf<W>>;
    type Answer = Answer<AnswerOf<W>>;
    type Snapshot = IndexedSnapshot<W::Machine>;

    /// The version of the workload's state machine, plus one. The simulator adds one command, which needs this additional version.
    const VERSION: u32 = W::Machine::VERSION + 1;

    const TIMERS_SINCE: u32 = W::Machine::TIMERS_SINCE;
    const ENCODING: Encoding = W::Machine::ENCODING;
    const ENCODING_SINCE: u32 = W::Machine::ENCODING_SINCE;
    const EVENTS: Events = Events::of::<StampEvent>();

    fn version_needed(command: &Self::Command) -> u32 {
        match command.mark {
            ProposalKind::Newer => Self::VERSION,
            _ => W::Machine::version_needed(&command.content),
        }
    }

    fn apply(&mut self, context: &Context, command: Self::Command) -> Self::Reply {
        let mut applied = self.begin(context);
        self.check(applied.stamp, &command);
        applied.name = Some(command.name);
        applied.command = unobserved(|| encode::<W::Machine>(&command));
        let call = || format!("`apply` of {}", abridge(&command_text::<W>(&applied.command)));
        let apply = |context: &Context| self.machine.apply(context, command.content);
        let (reply, events) = explaining(call, || with_events::<W, _>(context, apply));
        self.report(&applied, Some(&reply), &events);
        reply
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.machine.next_wake().filter(|_| !faults::timers_have_ended(self.checker.group(), self.index))
    }

    fn wake(&mut self, context: &Context) {
        let applied = self.begin(context);
        let wake = |context: &Context| self.machine.wake(context);
        let ((), events) = explaining(|| "`wake`".to_owned(), || with_events::<W, _>(context, wake));
        self.report(&applied, None, &events);
    }

    fn query(&self, context: &Context, query: Self::Query) -> Self::Answer {
        match query {
            Query::User(query) => {
                let context = user_context::<W>(context);
                Answer::User(self.machine.query(&context, query), self.checker.store_context(context))
            }
            Query::Digest => Answer::Digest(self.index, self.digest),
            Query::Panics => panic_silently("injected panic in a query"),
            Query::Large(bytes) => Answer::Large(vec![7; bytes as usize]),
        }
    }

    fn snapshot(&self, version: u32) -> Self::Snapshot {
        let user_version = version.min(W::Machine::VERSION);
        if let Err(error) = unobserved(|| check_readable::<W>(&self.machine, user_version)) {
            let message = format!(
                "the build of version {user_version} cannot read a snapshot that node {} took under this version: {error}",
                self.replica.node
            );
            self.checker.violation(Invariant::Versions, message);
        }
        let inner = self.machine.snapshot(user_version);
        IndexedSnapshot { index: self.index, digest: self.digest, version, inner }
    }

    fn restore(&mut self, version: u32, snapshot: Self::Snapshot) {
        self.checker.check_build(self.replica, version);
        self.checker.check_snapshot_version(
            &format!("node {}", self.replica.node),
            snapshot.version,
            version,
        );
        let user_version = version.min(W::Machine::VERSION);
        let call = || format!("`restore` of a snapshot of version {user_version}");
        explaining(call, || self.machine.restore(user_version, snapshot.inner));
        self.index = snapshot.index;
        self.digest = unobserved(|| W::digest(&self.machine));
        if self.purpose == Purpose::Live {
            self.checker.on_restore(self.replica, snapshot.index, snapshot.digest, self.digest);
            self.checker.offer_state(|| unobserved(|| W::describe(&self.machine)));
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
        let call = format!("`execute` of {}", abridge(&format!("{content:?}")));
        let content = explaining(|| call, || self.machine.execute(&user_context::<W>(context), content));
        TaggedCommand { mark, name, content, pre_state: Some(PreState { stamp, digest: self.digest }) }
    }
}

/// The bytes and the outline of an event.
type Emitted = (Vec<u8>, Outline);

/// Calls the user's `apply` or `wake`, and also returns its events. The node keeps them only if the workload's feeds
/// read them.
fn with_events<W: Workload, T>(context: &Context, call: impl FnOnce(&Context) -> T) -> (T, Vec<Emitted>) {
    let context = context.clone().with_version(context.version().min(W::Machine::VERSION));
    let before = context.mark_events();
    let result = recording_events(|| call(&context));
    if !faults::emits_user_events() {
        context.undo_events_since(before);
    }
    result
}

/// Creates the context for the workload's own state machine. The simulator adds one version that this state machine does not know. So the
/// new context never contains this additional version. It drops the workload's events, because the simulator does not know their type.
fn user_context<W: Workload>(context: &Context) -> Context {
    context.clone().without_events().with_version(context.version().min(W::Machine::VERSION))
}
