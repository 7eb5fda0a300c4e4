//! A replica: the state machine and its position in the log.
//!
//! A replica applies committed entries in order. The [`interpreter`] says what each entry does, and computes its log indexes. Some
//! committed entries are not valid, for example the entries of a replaced leader ([`crate::format::fence`]). If an entry is valid, the
//! replica applies the records of the entry one by one. The replica of the first group has its own thread for this work, and all
//! others share a pool. But small jobs may run in place ([`jobs`]).
//!
//! The replica also holds the sessions, and the replies that clients may still ask for ([`crate::session`]). A new leader proposes a
//! barrier. When the leader's replica applies this barrier, it copies the sessions for the leader ([`LeaderStart`]). If the leader is a
//! primary, the replica also copies the state.
//!
//! The replies and events of the records go to the [`tap`] for subscribers, and into the [`digests`] of the audit.
//!
//! The replica asserts two invariants:
//!
//! - The replica applies entries in the order of their raft indexes, without a gap.
//! - Each record has the same log index in the replica and in the log.
//!
//! A panic in the user's `apply`, `wake` or `restore` stops the node, unless the [`guard`] parks the replica. A panic in this
//! module always stops the node.

mod copy_for_leader;
pub(crate) mod interpreter;
mod apply;
mod drive;
pub(crate) mod cost;
pub(crate) mod guard;
pub(crate) mod migration;
mod timer;
pub(crate) mod tap;
pub(crate) mod digests;
mod latest_receipt;
pub(crate) mod receipt_check;
mod dry_run;
mod parking;
mod drain;
mod jobs;
mod snapshot_policy;
pub(crate) mod progress;
mod pace;
mod on_disk;
mod commits;
mod reads;
mod kept_outputs;
mod recent;
mod key_usage;
mod replies;
mod state;
mod rebuild;
pub(crate) mod stop;

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use crate::error::Stopped;
use crate::format::drain::Drain;
use crate::format::entry::EntryId;
use crate::format::fence::{FenceState, Token};
use crate::format::identity::{ClusterId, GroupId, Identity, Membership};
use crate::format::link::{LinkCursor, LinkId};
use crate::format::note::Note;
use crate::format::record::Number;
use crate::format::versions::{VersionEntry, Versions};
use crate::monitoring::Telemetry;
use crate::monitoring::metrics::Labels;
use crate::ports::runtime::lock;
use crate::ports::runtime::{self, Instant, Worker};
use crate::replica::progress::Progress;
use crate::replica::stop::Stop;
use crate::service::Model;
use crate::service::context::Context;
use crate::service::events::Events;
use crate::service::machine::{Describer, Machine, StateCheck, Validator};
use crate::service::on_disk::live::LiveStore;
use crate::session::{Kept, SessionTable};
pub(crate) use apply::AppliedEntry;
use copy_for_leader::AwaitedBarrier;
use digests::Digests;
use guard::{Gate, Reload, Undo};
use interpreter::Fault;
pub(crate) use jobs::JobSize;
use jobs::Placement;
use latest_receipt::ReceiptWriter;
pub(crate) use reads::{Ask, Readable};
use snapshot_policy::{Amount, Growth};
use tap::Tap;
use timer::NextWake;

pub(crate) use apply::CommittedEntry;
pub(crate) use copy_for_leader::LeaderStart;
pub(crate) use snapshot_policy::{SnapshotPolicy, Turn};

/// A replica's position in the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Position {
    /// The last applied entry.
    pub(crate) last: Option<EntryId>,
    /// Log index, log time and fence after that entry.
    pub(crate) numbering: FenceState,
    /// The latest membership, and the entry that contains it.
    pub(crate) membership: Membership,
    pub(crate) membership_at: Option<EntryId>,
    /// The content of the latest version entry.
    pub(crate) version_entry: VersionEntry,
}

/// State that changes when the replica applies entries.
struct AppliedState {
    origin: ClusterId,
    telemetry: Arc<Telemetry>,
    /// The versions that this build supports.
    supported: Versions,
    /// `None` after the node has ended.
    machine: Mutex<Option<Box<dyn Machine>>>,
    /// The position after the last entry that was applied completely.
    position: Mutex<Position>,
    /// The log index of the last applied record. While an entry is partly applied, this log index is ahead of `position`.
    reached: AtomicU64,
    /// The log time of the last applied record.
    reached_time: AtomicU64,
    sessions: Arc<Mutex<SessionTable>>,
    /// A copy of the drain in `sessions`, so that queries need not wait for their lock.
    drain: Mutex<Drain>,
    awaited: AwaitedBarrier,
    next_wake: NextWake,
    /// Whether the state is being cloned for a primary.
    is_cloning: AtomicBool,
    placement: Placement,
    events: Arc<Events>,
    tap: Arc<Tap>,
    /// `None` if the audit is off.
    digests: Option<Arc<Digests>>,
    /// Empty if the replica has no data directory, or no build.
    receipt_writer: OnceLock<ReceiptWriter>,
    /// The entry that is partly applied.
    begun: Mutex<Option<apply::Step>>,
    gate: Arc<Gate>,
    /// `None` if the replica does not park, or has ended.
    reload: Mutex<Option<Arc<Reload>>>,
    undo: Mutex<Option<Undo>>,
    /// The reason why the current job has ended before a record that does not fit.
    misfit: Mutex<Option<Stopped>>,
    /// The last record of the receipt that a [dry run](dry_run) has contradicted, or 0.
    last_contradicted: AtomicU64,
    /// Whether the state may have entries that consensus has yet to pass to the replica.
    may_be_ahead: AtomicBool,
}

impl AppliedState {
    fn new(origin: ClusterId, telemetry: Arc<Telemetry>, supported: Versions) -> Self {
        AppliedState {
            origin,
            telemetry,
            supported,
            machine: Mutex::default(),
            position: Mutex::default(),
            reached: AtomicU64::new(0),
            reached_time: AtomicU64::new(0),
            sessions: Arc::default(),
            drain: Mutex::default(),
            awaited: AwaitedBarrier::default(),
            next_wake: NextWake::default(),
            is_cloning: AtomicBool::new(false),
            placement: Placement::default(),
            events: Arc::default(),
            tap: Arc::default(),
            digests: None,
            receipt_writer: OnceLock::new(),
            begun: Mutex::default(),
            gate: Arc::default(),
            reload: Mutex::default(),
            undo: Mutex::default(),
            misfit: Mutex::default(),
            last_contradicted: AtomicU64::new(0),
            may_be_ahead: AtomicBool::new(false),
        }
    }

    fn reach(&self, index: u64, time: u64) {
        self.reached_time.store(time, Ordering::SeqCst);
        self.reached.store(index, Ordering::SeqCst);
    }

    fn reached(&self) -> u64 {
        self.reached.load(Ordering::SeqCst)
    }

    /// The context for queries.
    fn context(&self) -> Context {
        let position = lock(&self.position);
        let FenceState { term, time, .. } = position.numbering;
        // The last applied record may belong to an entry that is only partly applied. In this case, the record's log time is not in
        // `position` yet.
        let time = time.max(self.reached_time.load(Ordering::SeqCst));
        Context::new(self.origin, self.reached(), term, Duration::from_nanos(time))
            .with_version(position.version_entry.versions.service)
    }

    /// Drops the state machine, the copies of it and the sessions.
    fn clear(&self) {
        // The lock is released before the user's value is dropped.
        let machine = self.machine.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(mut machine) = machine {
            self.commit_at_end(machine.as_mut());
        }
        let reload = lock(&self.reload).take();
        drop(reload);
        self.awaited.set(None);
        *lock(&self.sessions) = SessionTable::default();
    }
}

/// The things that differ between the replica of a node's first group and those of its further groups.
pub(crate) struct Surroundings {
    /// The seed of the service's random numbers.
    pub(crate) origin: ClusterId,
    pub(crate) worker: Worker,
    pub(crate) telemetry: Telemetry,
}

impl Surroundings {
    pub(crate) fn of_first_group(identity: &Identity) -> Self {
        let telemetry = Telemetry::new(identity.id.node, Labels::of(identity));
        Surroundings { origin: identity.origin(), worker: Worker::start("lovebird-apply"), telemetry }
    }
}

/// One replica; see the module documentation.
pub(crate) struct Replica {
    cluster: ClusterId,
    group: GroupId,
    model: Model,
    validator: Validator,
    state_check: StateCheck,
    store: Option<Arc<LiveStore>>,
    pub(crate) describer: Describer,
    /// Whether the service is a log without a state.
    pub(crate) is_topic: bool,
    /// The newest version of the library's rules that this node reports.
    pub(crate) library_version: u32,
    /// `None` after the node has ended.
    worker: Mutex<Option<Worker>>,
    applying: Arc<AppliedState>,
    /// Locked while an entry is applied. Also locked while a snapshot is captured, so that a snapshot never contains half an entry.
    whole_entries: tokio::sync::Mutex<()>,
    /// Locked while a job that commits the store is queued.
    committing: Arc<tokio::sync::Mutex<()>>,
    /// A rebuild holds this for writing, and each snapshot for reading. So no snapshot of the old state appears after a rebuild.
    pub(crate) rebuilding: tokio::sync::RwLock<()>,
    applied: Progress,
    applied_index: Progress,
    reached: Progress,
    /// The log time of the last applied entry, and since when the replica has it.
    seen: Mutex<Option<(u64, Instant)>>,
    growth: Growth,
    cost: Mutex<cost::Cost>,
    snapshot_index: AtomicU64,
    /// Whether consensus is applying the log as a part of its start.
    pub(crate) is_starting: AtomicBool,
    /// Whether the replica is [parked](parking) until its replay has passed the receipt of another build.
    is_unconfirmed: AtomicBool,
    trial: tokio::sync::Mutex<migration::Trial>,
    stop: Arc<Stop>,
}

impl Replica {
    pub(crate) fn new(
        identity: &Identity,
        group: GroupId,
        machine: Box<dyn Machine>,
        policy: SnapshotPolicy,
        digests: Option<Digests>,
        stop: Arc<Stop>,
        Surroundings { origin, worker, telemetry }: Surroundings,
    ) -> Self {
        let (model, validator, supported) =
            (machine.model(), machine.validator(), Versions::supported(machine.version()));
        Replica {
            cluster: identity.cluster,
            group,
            model,
            validator,
            state_check: machine.state_check(),
            store: machine.store().cloned(),
            describer: machine.describer(),
            is_topic: machine.is_topic(),
            library_version: supported.library,
            worker: Mutex::new(Some(worker)),
            applying: Arc::new(AppliedState {
                machine: Mutex::new(Some(machine)),
                digests: digests.map(Arc::new),
                ..AppliedState::new(origin, Arc::new(telemetry), supported)
            }),
            rebuilding: tokio::sync::RwLock::default(),
            whole_entries: tokio::sync::Mutex::default(),
            committing: Arc::default(),
            applied: Progress::default(),
            applied_index: Progress::default(),
            reached: Progress::default(),
            seen: Mutex::default(),
            cost: Mutex::default(),
            growth: Growth::new(policy),
            snapshot_index: AtomicU64::new(0),
            is_starting: AtomicBool::new(false),
            is_unconfirmed: AtomicBool::new(false),
            trial: tokio::sync::Mutex::default(),
            stop,
        }
    }

    /// Gives a new replica the gate of its node.
    pub(crate) fn guard(&mut self, gate: Gate, reload: Reload) {
        let applying = Arc::get_mut(&mut self.applying).expect("the replica has not run a job yet");
        applying.reload = Mutex::new(gate.settings.map(|_| Arc::new(reload)));
        applying.gate = Arc::new(gate);
    }

    pub(crate) fn gate(&self) -> &Arc<Gate> {
        &self.applying.gate
    }

    /// The seed of the service's random numbers.
    pub(crate) fn origin(&self) -> ClusterId {
        self.applying.origin
    }

    /// The measurements and events of this replica's node.
    pub(crate) fn telemetry(&self) -> &Arc<Telemetry> {
        &self.applying.telemetry
    }

    /// Number of open sessions. Never waits: returns `None` while the sessions are in use.
    pub(crate) fn session_count(&self) -> Option<u64> {
        Some(self.applying.sessions.try_lock().ok()?.sessions().open_count() as u64)
    }

    pub(crate) fn tap(&self) -> &Arc<Tap> {
        &self.applying.tap
    }

    /// `None` if the audit is off.
    pub(crate) fn digests(&self) -> Option<&Digests> {
        self.applying.digests.as_deref()
    }

    /// The model of the state machine.
    pub(crate) fn model(&self) -> Model {
        self.model
    }

    /// The function that checks a proposed command before it enters the log.
    pub(crate) fn validator(&self) -> Validator {
        self.validator
    }

    /// The newest versions that this node's program supports.
    pub(crate) fn supported(&self) -> Versions {
        Versions { library: self.library_version, ..self.applying.supported }
    }

    pub(crate) fn snapshot_policy(&self) -> SnapshotPolicy {
        self.growth.policy
    }

    /// The cursor of a link into this group.
    pub(crate) fn link_cursor(&self, link: LinkId) -> LinkCursor {
        lock(&self.applying.sessions).sessions().links.cursor(link)
    }

    /// The content of the latest applied version entry.
    pub(crate) fn version_entry(&self) -> VersionEntry {
        lock(&self.applying.position).version_entry
    }

    /// The position after the last entry that was applied completely.
    pub(crate) fn position(&self) -> Position {
        lock(&self.applying.position).clone()
    }

    /// The log index of the last record whose entry was applied completely.
    pub(crate) fn applied_index(&self) -> u64 {
        lock(&self.applying.position).numbering.last_index
    }

    /// The log index of the last applied record. The rest of its entry may not be applied yet. Every query sees at least this record.
    pub(crate) fn reached(&self) -> u64 {
        self.applying.reached()
    }

    /// What applying a record has cost lately.
    pub(crate) fn cost(&self) -> cost::Cost {
        *lock(&self.cost)
    }

    /// Whether the replica is cloning the state, because this node is about to lead as a primary.
    pub(crate) fn is_cloning(&self) -> bool {
        self.applying.is_cloning.load(Ordering::SeqCst)
    }

    /// The stored result for a duplicate command.
    pub(crate) fn kept(&self, number: Number, note: Option<Note>) -> Kept {
        lock(&self.applying.sessions).kept(number, note)
    }

    /// A moment at which the log had surely come to this log time, which the replica has applied.
    pub(crate) fn has_seen(&self, time: u64) -> Instant {
        lock(&self.seen).filter(|(seen, _)| *seen >= time).map_or_else(Instant::now, |(_, since)| since)
    }

    /// Requests a [`LeaderStart`]. The replica makes the [`LeaderStart`] when it applies the barrier with this token. The new request
    /// replaces any earlier request.
    pub(crate) fn request_leader_start(&self, token: Token) {
        self.applying.awaited.set(Some(token));
    }

    /// Cancels the request for a [`LeaderStart`]. If the [`LeaderStart`] was already made, drops it.
    pub(crate) fn cancel_leader_start(&self) {
        self.applying.awaited.set(None);
    }

    /// Takes the [`LeaderStart`] of the last requested barrier. Returns `None` if the replica has not made it.
    pub(crate) fn take_leader_start(&self) -> Option<LeaderStart> {
        self.applying.awaited.take_leader_start()
    }

    /// The last log index that the newest snapshot covers.
    pub(crate) fn snapshot_index(&self) -> u64 {
        self.snapshot_index.load(Ordering::SeqCst)
    }

    /// Called when a new snapshot is durable on this node. `index` is the last log index in the snapshot. `applied` is the number of
    /// records and bytes that the snapshot covers.
    pub(crate) fn snapshot_taken(&self, index: u64, applied: Amount) {
        self.snapshot_index.fetch_max(index, Ordering::SeqCst);
        self.growth.cover(applied);
        lock(&self.applying.reload).iter().for_each(|reload| *lock(&reload.initial) = None);
        self.digests().inspect(|digests| digests.anchor(index));
        self.begin_receipt_after(index);
    }

    /// Whether the node has stopped.
    pub(crate) fn has_stopped(&self) -> bool {
        self.stop.get().is_some()
    }

    /// Whether this replica is [suspended](stop).
    pub(crate) fn is_suspended(&self) -> bool {
        self.stop.suspension().is_some()
    }

    /// The reason why this replica is [parked](parking), if it is.
    pub(crate) fn parking(&self) -> Option<Stopped> {
        self.stop.parking()
    }

    /// Waits until the entry with raft index `number` is applied.
    pub(crate) async fn wait_applied(&self, raft_index: u64) {
        self.applied.wait(raft_index).await;
    }

    /// Waits until the record with this log index, and the rest of its entry, are applied.
    pub(crate) async fn wait_index(&self, index: u64) {
        if index > 0 {
            self.applied_index.wait(index).await;
        }
    }

    /// Waits until queries see the record with this log index.
    pub(crate) async fn wait_reached(&self, index: u64) {
        if index > 0 {
            self.reached.wait(index).await;
        }
    }

    /// Returns as soon as a query or a subscriber waits for a record.
    pub(crate) async fn until_records_are_awaited(&self) {
        tokio::select! {
            biased;
            () = self.applied_index.until_awaited() => {}
            () = self.reached.until_awaited() => {}
        }
    }

    /// Returns a handle that is notified when a snapshot is due.
    pub(crate) fn snapshot_due(&self) -> Arc<Notify> {
        self.growth.due()
    }

    /// Returns a handle that is notified when the holds on the log should be decided again.
    pub(crate) fn review_due(&self) -> Arc<Notify> {
        self.growth.review_due()
    }

    /// See [`Growth::review_after`].
    pub(crate) fn review_after(&self, bytes: u64, first_stored: u64) {
        self.growth.review_after(bytes, first_stored);
    }

    /// Size of the replies and events that the store keeps for the entries from the raft index `first` on, roughly.
    pub(crate) fn output_bytes_from(&self, first: u64) -> u64 {
        self.growth.output_bytes_from(first)
    }

    /// The last entry that the log may drop even if a follower still needs this entry.
    pub(crate) fn purge_limit_for_followers(&self) -> Option<u64> {
        self.growth.last_too_old()
    }

    /// The last entry that the log may drop. The log must keep all later entries. Their total size is about [`SnapshotPolicy::keep_bytes`].
    pub(crate) fn purge_limit(&self) -> Option<u64> {
        self.growth.last_outdated()
    }

    /// Whether the replica has applied so much since the last snapshot that a new snapshot is due at this turn.
    pub(crate) fn is_snapshot_due(&self, turn: Turn) -> bool {
        self.growth.is_due_at(turn)
    }

    /// See [`Growth::delay`].
    pub(crate) fn delay_snapshot(&self, turn: Turn, snapshot_bytes: u64, log_bytes: u64) -> bool {
        self.growth.delay(turn, snapshot_bytes, log_bytes)
    }

    /// Size of the entries that were applied since the newest snapshot, in bytes.
    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.growth.uncovered_bytes()
    }

    /// The number of records and bytes that were applied since the start of the node.
    pub(crate) fn applied_amount(&self) -> Amount {
        self.growth.applied()
    }

    /// Waits for the queued jobs, drops the state machine and the sessions, and ends the replica's thread. All of this happens even if the
    /// caller drops this future.
    pub(crate) async fn end(&self) {
        self.gate().allowance.set_interrupted(true);
        let ended = self.release_machine();
        drop(lock(&self.worker).take());
        // No value is ever sent on this channel: `ended` completes when `done` is dropped. Usually, the job drops `done` at its end. If an
        // earlier panic has ended the thread, the job never runs, and `done` is dropped with the job.
        let _ = ended.await;
        let applying = self.applying.clone();
        // `clear` drops the user's state. This may block the current thread for a while (see `UserValue`).
        runtime::blocking(move || applying.clear()).await;
    }

    /// Makes the state machine give up its open transaction, for which a closing store waits.
    pub(crate) fn release_transaction(&self) {
        // In virtual time, a job needs the runtime, and a test that drops its cluster closes the store on the runtime's thread.
        #[cfg(not(madsim))]
        if runtime::is_virtual() && self.applying.machine.try_lock().is_ok() {
            return self.applying.clear();
        }
        drop(self.release_machine());
    }

    /// Queues the job that drops the state machine and the sessions.
    fn release_machine(&self) -> oneshot::Receiver<()> {
        let (done, ended) = oneshot::channel();
        let applying = self.applying.clone();
        self.submit(move || {
            applying.clear();
            drop(done);
        });
        ended
    }

    /// Wakes the tasks that wait for an entry or record that is now applied.
    fn publish(&self) {
        let (last, FenceState { last_index: index, time, .. }) = {
            let position = lock(&self.applying.position);
            (position.last, position.numbering)
        };
        let mut seen = lock(&self.seen);
        if seen.is_none_or(|(seen, _)| seen != time) {
            *seen = Some((time, Instant::now()));
        }
        drop(seen);
        if let Some(last) = last {
            self.applied.reach(last.raft_index);
        }
        self.applied_index.reach(index);
        self.reached.reach(self.reached());
    }

    /// Calls `look` with the current state and the context for queries. No record is applied during the call.
    pub(crate) async fn with_state<T, F>(&self, size: JobSize, look: F) -> Result<T, Stopped>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Machine, &Context) -> T + Send + 'static,
    {
        self.run(size, move |machine, applying| look(machine.as_ref(), &applying.context())).await
    }
}

/// Stops the replica after a fault of its interpreter.
#[inline]
fn or_halt<T>(result: Result<T, Fault>) -> T {
    result.unwrap_or_else(|fault| match fault {
        Fault::Inconsistent(text) => panic!("{text}"),
        Fault::Outdated { summary, cause: None } => halt(Stopped::Outdated(summary)),
        Fault::Outdated { summary, cause: Some(cause) } => {
            halt(Stopped::Outdated(format!("{summary} ({cause})")))
        }
        Fault::Misfit(reason) => halt(reason),
        // The panic may have left the state half-changed. Its message was printed already.
        Fault::Panic { index, panic } => halt(Stopped::StateMachine { index, panic }),
    })
}

/// Stops the replica if its gate cannot write.
#[inline]
fn or_halt_on_disk<T>(result: std::io::Result<T>) -> T {
    result.unwrap_or_else(|error| {
        halt(Stopped::Storage(format!("the folder `skips` cannot be written: {error}")))
    })
}

/// Stops the replica from its own thread. After that, no job can use the replica's state. This function prints no panic message.
fn halt(reason: Stopped) -> ! {
    resume_unwind(Box::new(reason))
}
