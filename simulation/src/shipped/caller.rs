//! One client. It sends the workload's commands and queries, and records what it is told.

use std::fmt::Display;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use lovebird::check::Rng;
use lovebird::check::engine::{Exchange, Types};
use lovebird_core::client::{Client, ClientOptions, Committed};
use lovebird_core::error::{Cause, ProposeError};
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;
use lovebird_core::sometimes;

use super::clients::{Clients, Drawn, choose_family};
use super::handles::{Handle, Handles};
use super::keys::{Key, lacks_memory};
use super::recording::{Fate, RecordedGroup, Recording, Sent};
use super::untyped::{Encoded, Proposed, Untyped};
use crate::check::Invariant;
use crate::lock;
use crate::mixed::scene::INTERVAL;
use crate::plan::{Op, OpKind, ReadKind};
use crate::trace::Stage;

/// The number of times that `insist` waits for the outcome of its command.
const TRIES: u32 = 5;

pub(super) struct Caller {
    pub(super) all: Arc<Clients>,
    handles: Handles,
    timeout: Duration,
}

/// How a proposal is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way<'a> {
    Planned(OpKind),
    WithKey(&'a Key),
}

/// What the commands of one attempt share.
#[derive(Clone, Copy)]
struct Call<'a> {
    recording: &'a Recording,
    group: &'a RecordedGroup,
    handle: &'a Arc<Handle>,
    way: Way<'a>,
}

/// A proposal on its way, with its numbers in the trace and among those that its group was sent.
struct Begun<'a> {
    drawn: &'a Drawn,
    operation: u64,
    number: usize,
}

impl Clients {
    /// A client with this address. With `through`, it knows only these nodes.
    pub(super) fn connect(self: &Arc<Self>, address: u64, through: Option<&[NodeId]>) -> Caller {
        let timeout = ClientOptions::default().timeout;
        Caller { all: self.clone(), handles: Handles::new(self, address, through), timeout }
    }
}

/// The error of a command that was not sent, because the client does not know the groups of a new cluster yet.
pub(super) fn not_begun() -> ProposeError {
    ProposeError::NotCommitted {
        reason: "the client has not found the group".to_owned(),
        cause: Cause::Temporary,
    }
}

impl Caller {
    pub(super) fn with_timeout(self, timeout: Duration) -> Caller {
        Caller { timeout, ..self }
    }

    /// Executes the operations one after the other.
    pub(super) async fn run(self: Arc<Self>, from: Duration, ops: Vec<Op>) {
        runtime::sleep(from).await;
        for Op { pause_ms, seed, kind } in ops {
            runtime::sleep(Duration::from_millis(pause_ms)).await;
            let has_enough = lock(&self.all.lives.present().growth).is_enough();
            if has_enough || self.all.is_stopped() {
                return;
            }
            let rng = |number| Rng::new(seed, number);
            match kind {
                OpKind::Read(kind) => self.read(kind, rng(0)).await,
                OpKind::ReadBurst { reads } => {
                    join_all((0..reads).map(|number| self.read(ReadKind::Linearizable, rng(number)))).await;
                }
                OpKind::Burst { commands } | OpKind::NewSession { commands } => {
                    join_all((0..commands).map(|number| self.propose(kind, rng(number)))).await;
                }
                _ => drop(self.propose(kind, rng(0)).await),
            }
        }
    }

    /// Draws a command, and proposes it. Like each of the next functions, it returns the error, if there is one.
    pub(super) async fn propose(&self, kind: OpKind, mut rng: Rng) -> Option<ProposeError> {
        self.send(&self.all.draw_any(&mut rng)?, kind).await
    }

    pub(super) async fn send(&self, drawn: &Drawn, kind: OpKind) -> Option<ProposeError> {
        self.attempt(slice::from_ref(drawn), Way::Planned(kind)).await
    }

    /// Makes one attempt under a key. Only the key of a batch takes several commands.
    pub(super) async fn send_with_key(&self, key: &Key, commands: &[Drawn]) -> Option<ProposeError> {
        self.attempt(commands, Way::WithKey(key)).await
    }

    /// Repeats a request with its key until it has a final result. One that needs a later version, or more memory, may wait for ever.
    pub(super) async fn insist_with_key(&self, key: &Key, commands: &[Drawn]) -> Option<ProposeError> {
        let is_in_force = commands.iter().all(|drawn| drawn.unstated_version == 1);
        loop {
            match self.send_with_key(key, commands).await {
                Some(error) if error.is_retryable() && is_in_force && !lacks_memory(&error) => {
                    runtime::sleep(INTERVAL).await
                }
                result => return result,
            }
        }
    }

    /// Sends commands to their one group. Returns the last error.
    async fn attempt(&self, commands: &[Drawn], way: Way<'_>) -> Option<ProposeError> {
        let recording = self.all.lives.present();
        let Some(group) = recording.with_id(commands[0].group) else { return Some(not_begun()) };
        let Some(handle) = self.handles.get(&self.all, &recording, commands[0].group).await else {
            return Some(not_begun());
        };
        let call = Call { recording: &recording, group, handle: &handle, way };
        let begun = Vec::from_iter(commands.iter().map(|drawn| self.begin(call, drawn)));

        let client = handle.client.with_timeout(self.timeout);
        let proposed = |drawn: &Drawn| Proposed {
            bytes: Encoded(drawn.bytes.to_vec()),
            unstated_version: drawn.unstated_version,
        };
        let outcomes = match way {
            Way::Planned(kind) => vec![submit(&client, kind, proposed(&commands[0])).await],
            Way::WithKey(key) => key
                .propose(&client, commands.iter().map(proposed).collect())
                .await
                .into_iter()
                .map(Some)
                .collect(),
        };
        let mut error = None;
        for (begun, outcome) in begun.into_iter().zip(outcomes) {
            error = self.end(call, begun, outcome).or(error);
        }
        error
    }

    /// Records a proposal before it leaves.
    fn begin<'a>(&self, Call { group, handle, way, .. }: Call<'_>, drawn: &'a Drawn) -> Begun<'a> {
        let Drawn { id, ref bytes, is_previous, .. } = *drawn;
        let lives = &self.all.lives;
        let shown = format!("{}: {}", group.label(), Types::show(group.family.types.proposal, bytes));
        let operation = lives.checker.begin_operation(self.handles.address, "propose", || shown);
        lives.causes.on_proposal(group, bytes);
        let number = group.history().sent.len();
        let is_repeat = drawn.was_sent.swap(true, Ordering::Relaxed);
        let seen_before = if is_repeat { 0 } else { group.history().seen };
        let has_key = matches!(way, Way::WithKey(_));
        let session = (!has_key && way != Way::Planned(OpKind::NoSession)).then_some(handle.session);
        let (proposal, fate) = (bytes.clone(), Fate::Unknown);
        group.history().sent.push(Sent {
            id,
            proposal,
            session,
            has_key,
            fence: None,
            seen_before,
            is_previous,
            fate,
        });
        Begun { drawn, operation, number }
    }

    /// Checks and records the outcome of a proposal. `None` stands for a caller that has stopped waiting.
    fn end(
        &self,
        call: Call<'_>,
        Begun { drawn, operation, number }: Begun<'_>,
        outcome: Option<Result<Committed<Encoded>, ProposeError>>,
    ) -> Option<ProposeError> {
        let Call { recording, group, handle, .. } = call;
        let Drawn { id, ref bytes, .. } = *drawn;
        let checker = &self.all.lives.checker;
        let address = self.handles.address;
        let types = group.family.types;
        if let Some(result) = &outcome {
            checker.on_outcome(drawn.group, address, result.as_ref().err());
            if let Some(error) = result.as_ref().err().filter(|error| !self.is_expected(call, drawn, error)) {
                self.on_final_error(handle, &group.label(), error);
            }
        }

        let end = |stage, detail: String| checker.end_operation(address, operation, stage, || detail);
        match outcome {
            Some(result) if recording.has_ended() => {
                end(Stage::Unknown, "the history has forked meanwhile".to_owned());
                checker.count(|stats| stats.unknown += 1);
                result.err()
            }
            Some(Ok(Committed { index, reply, .. })) => {
                let reply = Bytes::from(reply.0);
                end(Stage::Succeeded(index), Types::show(types.reply, &reply));
                checker.count(|stats| stats.acknowledged += 1);
                let exchange = Exchange { id, proposal: bytes.to_vec(), reply: reply.clone() };
                lock(&recording.exchanges).entry(group.family.name.clone()).or_default().push(exchange);
                let mut history = group.history();
                history.see(index);
                history.sent[number].fate = Fate::Acknowledged { index, reply };
                None
            }
            Some(Err(error @ ProposeError::NotCommitted { .. })) => {
                end(Stage::Failed, error.to_string());
                checker.count(|stats| stats.not_committed += 1);
                group.history().sent[number].fate = Fate::NotCommitted;
                Some(error)
            }
            Some(Err(error)) => {
                end(Stage::Unknown, error.to_string());
                checker.count(|stats| match error {
                    ProposeError::Expired { .. } => stats.expired += 1,
                    _ => stats.unknown += 1,
                });
                Some(error)
            }
            None => {
                end(Stage::Unknown, "the caller stopped waiting".to_owned());
                checker.count(|stats| stats.unknown += 1);
                None
            }
        }
    }

    fn is_expected(&self, Call { group, way, .. }: Call<'_>, drawn: &Drawn, error: &ProposeError) -> bool {
        let may_have_jumped = self.all.cluster.world().clocks.last_wrong().is_some();
        if let Way::WithKey(key) = way {
            sometimes!(*error == ProposeError::KeyReused, "a caller hears that its key has been used");
            sometimes!(*error == ProposeError::KeyTooOld, "a caller hears that its key is too old");
            // Before version 9, the key of a batch is the name of a session. Once that has expired, it refuses its old numbers.
            let is_expired_batch = key.is_of_batch() && may_have_jumped && *error == ProposeError::KeyTooOld;
            if is_expired_batch || self.all.lives.requests.allow(key, drawn, error, &group.history()) {
                return true;
            }
        }
        // The planted bug hides a command's version from the simulator, too.
        let needs_version = drawn.unstated_version > 1 || planted::is(Bug::SendBeforeVersion);
        let says = |words| error.to_string().contains(words);
        match error {
            ProposeError::NotCommitted { cause: Cause::Temporary, .. }
            | ProposeError::Unknown { cause: Cause::Temporary, .. } => true,
            ProposeError::NotCommitted { cause: Cause::Skipped, .. } => {
                group.history().has_skipped(&drawn.bytes)
            }
            // Before version 9, sessions expire by log time.
            ProposeError::Expired { .. } => may_have_jumped,
            _ => (needs_version && says("version")) || (self.all.has_builds && says("no hold may be set")),
        }
    }

    /// Handles an unexpected error that no retry can mend. After a fork of the history, it closes the connection, which the fork may have
    /// ended for good. Otherwise only a user's service can cause such an error, so it fails a run of the library's own workload.
    fn on_final_error(&self, handle: &Arc<Handle>, group: &str, error: impl Display) {
        let (checker, address) = (&self.all.lives.checker, self.handles.address);
        if handle.opened_in.has_ended() {
            checker.record("reconnected clients", format_args!("client {address}: {error}"));
            self.handles.close(handle);
        } else if self.all.has_diaries {
            let message = format!("Client {address} gets a final error from {group}: {error}");
            checker.violation(Invariant::NoEarlyError, message);
        }
    }

    /// Draws a query, and asks it.
    pub(super) async fn read(&self, kind: ReadKind, rng: Rng) {
        drop(self.read_from(None, kind, self.timeout, rng).await);
    }

    /// Like [`Caller::read`]. With `wanted`, it asks that group. Returns the answer, or `None` if the workload has no query.
    pub(super) async fn read_from(
        &self,
        wanted: Option<GroupId>,
        kind: ReadKind,
        timeout: Duration,
        mut rng: Rng,
    ) -> Result<Option<Bytes>, String> {
        let (checker, address, recording) =
            (&self.all.lives.checker, self.handles.address, self.all.lives.present());
        let ids = recording.ids.get().ok_or("the cluster has not begun")?;
        let id = wanted.or_else(|| {
            let family = choose_family(&recording, &mut rng, |family| family.queries.is_some())?;
            Some(ids[recording.position(&family.name, rng.below(family.count.into()) as u32)])
        });
        let Some((id, group)) = id.and_then(|id| Some((id, recording.with_id(id)?))) else { return Ok(None) };
        let family = &group.family;
        let Some(query) =
            self.all.draw(&recording, family, |knowledge| family.draw_query(knowledge, &mut rng))
        else {
            return Ok(None);
        };
        let query = Bytes::from(query);
        let handle =
            self.handles.get(&self.all, &recording, id).await.ok_or("the client has not found the group")?;
        let (kind, read, index_min) = guarantee(kind, group.history().seen, self.all.keeps_leases);
        let shown = format!("{}: {}", group.label(), Types::show(family.types.query, &query));
        let operation = checker.begin_operation(address, kind.kind(), || shown);
        group.history().queries.insert(query.clone());

        let answered = match handle.client.with_timeout(timeout).query(Encoded(query.to_vec()), read).await {
            Ok(answered) => answered,
            // If the service is at fault, the verdict finds that.
            Err(error) => {
                checker.count(|stats| stats.reads_failed += 1);
                checker.end_operation(address, operation, Stage::Failed, || error.to_string());
                if !error.is_retryable() {
                    self.on_final_error(&handle, &group.label(), &error);
                }
                return Err(error.to_string());
            }
        };
        let (index, answer) = (answered.index, Bytes::from(answered.answer.0));
        let shown = Types::show(family.types.answer, &answer);
        checker.end_operation(address, operation, Stage::Succeeded(index), || shown);
        checker.count(|stats| *stats.reads.entry(kind.kind().to_owned()).or_default() += 1);
        if recording.has_ended() {
            return Ok(Some(answer));
        }
        if index < index_min {
            let what = format!("A read ({}) of {}", kind.kind(), group.label());
            let message =
                format!("{what} was answered from record {index}, but a client had seen record {index_min}.");
            checker.violation(Invariant::Linearizable, message);
        }
        let mut history = group.history();
        history.see(index);
        history.reads.entry(index).or_default().entry(query).or_default().answers.insert(answer.clone());
        Ok(Some(answer))
    }
}

/// Returns `None` if the caller stops waiting.
async fn submit(
    handle: &Client<Untyped>,
    kind: OpKind,
    proposal: Proposed,
) -> Option<Result<Committed<Encoded>, ProposeError>> {
    match kind {
        OpKind::NoSession => Some(handle.without_session().propose(proposal).await),
        OpKind::Cancel { after_ms } => {
            runtime::timeout(Duration::from_millis(after_ms), handle.propose(proposal)).await.ok()
        }
        // These retry within a session. A user's commands may be equal, so the checks of keys could not tell them apart.
        OpKind::Retry | OpKind::Keyed => Some(insist(handle, proposal).await),
        _ => Some(handle.propose(proposal).await),
    }
}

pub(super) async fn insist(
    handle: &Client<Untyped>,
    proposal: Proposed,
) -> Result<Committed<Encoded>, ProposeError> {
    let mut attempt = handle.attempt(proposal)?;
    for _ in 1..TRIES {
        match attempt.outcome().await {
            Err(ProposeError::Unknown { cause: Cause::Temporary, .. }) => {}
            known => return known,
        }
    }
    attempt.outcome().await
}

/// The read to make for a planned one, and the lowest log index that it may see. `seen` is the highest that any client has seen.
fn guarantee(planned: ReadKind, seen: u64, keeps_leases: bool) -> (ReadKind, Read, u64) {
    match planned {
        ReadKind::Linearizable | ReadKind::MonotonicLinearizable => {
            (ReadKind::Linearizable, Read::Linearizable, seen)
        }
        ReadKind::Lease => (ReadKind::Lease, Read::Lease, if keeps_leases { seen } else { 0 }),
        ReadKind::AtLeast(_) | ReadKind::AfterOtherHandle => {
            (ReadKind::AtLeast(0), Read::AtLeast(seen), seen)
        }
        ReadKind::Stale | ReadKind::Monotonic => (ReadKind::Stale, Read::Stale, 0),
    }
}
