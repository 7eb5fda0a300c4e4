//! Decides when to take snapshots, and how much of the log to purge after each snapshot.
//!
//! A replica counts the records and bytes that it applies. When one of these two numbers reaches its limit, the manager takes a snapshot in
//! the background. The manager captures the state at a moment when no entry is partly applied. Another thread then writes the snapshot.
//! When the snapshot is durable, the manager purges the log, but keeps the newest records. So a follower that was offline for a short time
//! needs no snapshot. With a large state, snapshots come less often, and more of the log stays while a member is [away](absent).
//!
//! After a follower has restored a snapshot, it still needs the later entries of the leader's log. So the leader keeps those entries, up to
//! `catch_up_bytes`, until the follower has caught up. Otherwise the follower would need another snapshot as soon as it has restored the
//! first.
//!
//! openraft postpones a purge while it still sends the entries to a slow follower. A later purge replaces the postponed one. So if each
//! snapshot asked for a new purge, a follower that stays behind would prevent all purges. The manager therefore asks for the next purge
//! only when the last one is done. If the follower lags by more than `catch_up_bytes`, the leader stops sending it entries.
//!
//! The node's budget may ask for a snapshot or a purge before any of these limits ([`LogRoom`]).
//!
//! Followers take their snapshots before the leader does ([`Turn`]). A leader may also fetch its snapshots from them ([`super::fetch`]).
//!
//! A node that keeps [history](crate::history) purges only up to the oldest snapshot that it keeps. So a follower gets the log
//! instead of a snapshot as long as its next entry is in that history. Any other follower gets the oldest snapshot, and
//! so the whole history.
//!
//! If the manager cannot take a snapshot, the node continues and keeps its log. The manager tries again later.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::{mpsc, oneshot};

use super::absent::{self, AbsentMembers};
use super::room::LogRoom;
use super::{EXPORT_BYTES, SnapshotFetcher, export};
use crate::format::codec::UnfitState;
use crate::format::entry::EntryId;
use crate::format::identity::RaftId;
use crate::history::{History, LivePast};
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::ports::budget::Account;
use crate::ports::log_store::LogStore;
use crate::ports::room::Room;
use crate::ports::runtime;
use crate::ports::snapshot_store::{SnapshotFile, SnapshotStore};
use crate::ports::transport::{Replies, Role, Route, SnapshotPiece, TransportError, TransportResult};
use crate::raft::{Consensus, Replication, STOPPED};
use crate::replica::{Replica, Turn};

/// Pause after a failure. The pause doubles with each further failure, up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// After a follower has received a snapshot, the leader keeps the later log entries for this follower. If the follower sends no reply for
/// this time, the leader may purge these entries.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// While a purge waits for an earlier one, the manager checks at this interval whether the earlier one is done.
const PURGE_INTERVAL: Duration = Duration::from_millis(100);

/// Takes snapshots one at a time, when they are due or requested. Purges the log after each snapshot.
pub(crate) struct SnapshotManager {
    consensus: Consensus,
    replica: Arc<Replica>,
    log: Arc<dyn LogStore>,
    peers: Arc<Peers>,
    keep_records: u64,
    /// `None` if this node takes its own snapshots even while it leads.
    fetcher: Option<SnapshotFetcher>,
    requests: mpsc::UnboundedReceiver<Request>,
    history: Arc<History>,
    room: Arc<LogRoom>,
    /// `None` if the program has set how much log stays.
    absent: Option<AbsentMembers>,
    disk: Room,
    /// The last entry that only the history needs.
    purge_allowed: Option<u64>,
    /// The last entry that the log may drop.
    purge_wanted: Option<u64>,
    /// The last entry that consensus was asked to purge.
    purge_asked: Option<u64>,
}

/// A request for a snapshot.
struct Request {
    /// The entry that the snapshot must cover. `None` asks for a new snapshot of this replica, even if the newest one covers everything.
    last: Option<EntryId>,
    /// Receives the last log index that the snapshot covers.
    done: oneshot::Sender<TransportResult<u64>>,
}

/// The reason why a snapshot could not be taken.
enum Failure {
    /// Consensus has stopped.
    Stopped,
    /// The snapshot could not be written, or the state could not be captured.
    NotWritten(io::Error),
}

impl SnapshotManager {
    pub(crate) fn new(
        consensus: Consensus,
        history: Arc<History>,
        peers: Arc<Peers>,
        keep_records: u64,
        fetcher: Option<SnapshotFetcher>,
        disk: Room,
    ) -> (SnapshotManager, SnapshotManagerHandle) {
        let LivePast { log, snapshots, replica } = (*history.past).clone();
        let (sender, requests) = mpsc::unbounded_channel();
        let room = Arc::new(LogRoom::new(log.clone(), replica.clone()));
        let handle = SnapshotManagerHandle {
            room: room.clone(),
            consensus: consensus.clone(),
            replica: replica.clone(),
            snapshots,
            requests: sender,
        };
        let (purge_allowed, purge_wanted, purge_asked) = (None, None, None);
        let absent = AbsentMembers::new(consensus.clone(), peers.clone(), history.past.clone());
        // A retention says exactly how long records stay.
        let absent = (history.node.scaling.waits_for_members && !history.keeper.retains()).then_some(absent);
        let manager = SnapshotManager {
            absent,
            disk,
            consensus,
            replica,
            log,
            peers,
            keep_records,
            fetcher,
            requests,
            history,
            room,
            purge_allowed,
            purge_wanted,
            purge_asked,
        };
        (manager, handle)
    }

    /// Runs until consensus has stopped.
    pub(crate) async fn run(mut self) {
        let due = self.replica.snapshot_due();
        let mut pause = None;
        if let Some(last) =
            self.history.keeper.keeps_old_snapshots().then(|| self.stored_snapshot()).flatten()
        {
            self.purge_allowed = self.purge_point(last.raft_index);
            self.room.outdate(self.purge_allowed);
            // The limits may have changed, and a crash may have brought deleted snapshots back.
            if self.purge().await.is_err() {
                return;
            }
        }
        loop {
            let mut requests = Vec::new();
            let purge_waits = self.purge_wanted > self.purge_asked;
            let check = if purge_waits { Some(PURGE_INTERVAL) } else { self.history.keeper.next_trim() };
            let check =
                check.into_iter().chain(self.room.held_for_absent().map(|_| absent::CHECK_INTERVAL)).min();
            let wake = async {
                match (pause, check) {
                    (Some(pause), _) => runtime::sleep(pause).await,
                    (None, Some(check)) => _ = runtime::timeout(check, due.notified()).await,
                    (None, None) => due.notified().await,
                }
            };
            tokio::select! {
                biased;
                Some(request) = self.requests.recv() => requests.push(request),
                () = wake => {}
                Some(never) = OptionFuture::from(self.absent.as_mut().map(AbsentMembers::notice_returns)) => match never {},
            }
            while let Ok(request) = self.requests.try_recv() {
                requests.push(request);
            }
            self.history.keeper.estimate_ages(|| self.consensus.clock().reading());
            let covered = self.consensus.snapshot();
            let is_wanted = requests.iter().any(|request| request.last.is_none() || request.last > covered)
                || self.history.keeper.wants_snapshot()
                || self.room.outdated() > self.stored_snapshot().map(|last| last.raft_index);
            let outcome = match is_wanted || self.is_due() {
                true => self.take(requests.iter().all(|request| request.last.is_some())).await,
                false => self.purge().await,
            };
            match outcome {
                Ok(()) => {
                    pause = None;
                    let index = self.replica.snapshot_index();
                    for request in requests {
                        // An error only means that the caller no longer waits.
                        let _ = request.done.send(Ok(index));
                    }
                }
                Err(Failure::NotWritten(_)) if planted::is(Bug::StopWithoutSnapshot) => {
                    return self.consensus.shutdown().await;
                }
                Err(Failure::NotWritten(error)) => {
                    crate::sometimes!("a snapshot cannot be taken, and its node goes on");
                    let next = pause.map_or(RETRY_MIN, |pause| (pause * 2).min(RETRY_MAX));
                    pause = Some(next);
                    *runtime::lock(&self.replica.telemetry().unfit_state) =
                        UnfitState::caused(&error).then(|| error.to_string());
                    self.replica.telemetry().snapshot_failed();
                    crate::throttled!(
                        error,
                        %error,
                        "no snapshot could be taken: the node continues, keeps its log, and tries again in {next:?}"
                    );
                    for request in requests {
                        let refusal = "no snapshot could be taken; the log of this node says why".to_owned();
                        let _ = request.done.send(Err(TransportError::Refused(refusal)));
                    }
                    // Old history must still go. That may free the space for the next attempt.
                    if self.purge().await.is_err() {
                        return;
                    }
                }
                Err(Failure::Stopped) => return,
            }
        }
    }

    /// The last entry of the newest snapshot. Asks the store, because consensus reports its snapshot only some time after its start.
    fn stored_snapshot(&self) -> Option<EntryId> {
        self.history.past.snapshots.list().last()?.last
    }

    fn is_due(&self) -> bool {
        let turn = self.turn();
        self.replica.is_snapshot_due(turn) && !self.delay(turn)
    }

    /// Lets the snapshot of a large state wait for more log, while the disk has room for both. Returns whether it waits.
    fn delay(&self, turn: Turn) -> bool {
        if !self.history.node.scaling.delays_snapshots
            || self.room.needs_regular_snapshots.load(Ordering::Relaxed)
        {
            return false;
        }
        let log_bytes = self.log.bytes_from(self.stored_snapshot().map_or(0, |last| last.raft_index + 1));
        // The state may have grown by as much as the log.
        log_bytes < self.spare_bytes()
            && self.replica.delay_snapshot(turn, self.history.past.snapshot_bytes(), log_bytes)
    }

    /// The free space that a longer log may take. It leaves room for the next snapshot, even if that is twice as large as the last.
    fn spare_bytes(&self) -> u64 {
        let file_bytes = self.history.past.snapshots.list().last().map_or(0, |newest| newest.file_bytes);
        self.disk
            .latest()
            .map_or(u64::MAX, |disk| disk.free.saturating_sub(4 * disk.floor() + 2 * file_bytes))
    }

    fn turn(&self) -> Turn {
        match (self.consensus.leadership().role, &self.fetcher) {
            (Role::Leader, Some(_)) => Turn::First,
            (Role::Leader, None) => Turn::Last,
            _ => Turn::Random,
        }
    }

    async fn fetch_or_write(&mut self, may_fetch: bool) -> io::Result<Arc<dyn SnapshotFile>> {
        if let Some(fetcher) = self.fetcher.as_mut().filter(|_| may_fetch)
            && let Some(file) = fetcher.fetch().await
        {
            return Ok(file);
        }
        self.peers.shares().in_turn(self.consensus.write_snapshot()).await
    }

    /// Takes or fetches a snapshot of the current state, and then purges the log.
    async fn take(&mut self, may_fetch: bool) -> Result<(), Failure> {
        let file = match self.fetch_or_write(may_fetch).await {
            Ok(file) => file,
            Err(_) if self.replica.has_stopped() => return Err(Failure::Stopped),
            Err(error) => return Err(Failure::NotWritten(error)),
        };
        let last = self.consensus.register_snapshot(file).await.ok_or(Failure::Stopped)?;
        self.room.outdate(self.purge_point(last.raft_index));
        self.purge().await
    }

    /// Asks consensus for the next purge. While the last purge is not done, asks only for the entries that are too old to keep.
    async fn purge(&mut self) -> Result<(), Failure> {
        if self.history.keeper.retains() {
            // Only the retention keeps what a snapshot covers, whoever has taken that snapshot.
            self.room.outdate(self.consensus.snapshot().map(|last| last.raft_index));
        }
        let outdated = self.room.outdated().min(self.consensus.snapshot().map(|last| last.raft_index));
        if let Some(raft_index) = outdated.filter(|_| outdated > self.purge_allowed) {
            self.purge_allowed = self.purge_allowed.max(self.keep_for_followers(raft_index));
        }
        let before_history = self.purge_allowed.min(self.history.keeper.trim().await);
        let before_history = self.keep_for_absent(before_history).await;
        self.purge_wanted =
            self.purge_wanted.max(before_history.map(|last| self.keep_for_copies_of_history(last)));
        let too_old = self.room.too_old().min(self.purge_wanted);
        let is_done = self.log.state().purged.map(|last| last.raft_index) >= self.purge_asked;
        let next = if is_done { self.purge_wanted } else { too_old };
        if let Some(raft_index) = next.filter(|_| next > self.purge_asked) {
            crate::sometimes!("the log is purged after a snapshot");
            self.consensus.purge(raft_index).await.map_err(|_| Failure::Stopped)?;
            self.purge_asked = next;
        }
        if let Some(raft_index) = too_old {
            self.consensus.followers.stop_sending_up_to(raft_index);
        }
        Ok(())
    }

    /// Returns the last entry that may be purged, if only absent members could need those up to `last`.
    async fn keep_for_absent(&mut self, last: Option<u64>) -> Option<u64> {
        let spare_bytes = self.spare_bytes();
        let allowed = match (&mut self.absent, last) {
            (Some(absent), Some(outdated)) if last > self.purge_wanted => {
                absent.purge_point(outdated, &self.room, spare_bytes).await
            }
            _ => last,
        };
        self.room.waits_for_member.store(allowed < last, Ordering::Relaxed);
        allowed
    }

    /// Returns the last entry that may be purged. The newest snapshot covers the log up to `raft_index`.
    fn purge_point(&self, raft_index: u64) -> Option<u64> {
        let by_bytes = self.replica.purge_limit().map(|outdated| outdated.min(raft_index));
        self.purge_point_by_records(raft_index).max(by_bytes)
    }

    /// Returns the last entry that may be purged. Usually, the result is `raft_index`. After a follower has received a snapshot, it also
    /// needs the entries that follow this snapshot. Until the follower has acknowledged all of them, the result may be lower.
    fn keep_for_followers(&self, raft_index: u64) -> Option<u64> {
        let mut purge_to = raft_index;
        for (id, snapshot) in self.peers.catching_up() {
            match self.reached(id, snapshot) {
                Some(reached) if reached < raft_index => purge_to = purge_to.min(reached),
                _ => self.peers.has_caught_up(id),
            }
        }
        crate::sometimes!(
            purge_to < raft_index,
            "the log is kept for a follower that has just been sent a snapshot"
        );
        // A follower that never catches up must not fill the leader's disk. So the leader purges entries that are too old, even if the
        // follower still needs them.
        let too_old = self.room.too_old().map(|too_old| too_old.min(raft_index));
        Some(purge_to).max(too_old)
    }

    /// Returns the last entry that may be purged, if the history begins after `raft_index`.
    ///
    /// A follower begins to copy the history at its oldest end, which is also the next to go. If the leader purged
    /// it meanwhile, the follower might begin again and again. So the log may grow to twice its size for it.
    fn keep_for_copies_of_history(&self, raft_index: u64) -> u64 {
        if !self.history.keeper.is_on() {
            return raft_index;
        }
        let bytes_max = self.log.bytes_from(raft_index + 1).saturating_mul(2);
        self.peers
            .catching_up()
            .into_iter()
            .filter_map(|(id, snapshot)| self.reached(id, snapshot))
            .filter(|reached| self.log.bytes_from(reached + 1) <= bytes_max)
            .fold(raft_index, u64::min)
    }

    /// The last entry that a follower has, or will have with the snapshot that ends at `snapshot`. `None` if the
    /// follower has gone silent.
    fn reached(&self, id: RaftId, snapshot: u64) -> Option<u64> {
        let Replication { silent_ms, matched, .. } = self.consensus.replication(id)?;
        let is_there = Duration::from_millis(silent_ms?) < SILENCE_MAX;
        is_there.then(|| matched.unwrap_or(0).max(snapshot))
    }

    fn purge_point_by_records(&self, raft_index: u64) -> Option<u64> {
        let covered = self.log.numbering_at(raft_index)?.last_index;
        let first_kept = (covered + 1).checked_sub(self.keep_records).filter(|first| *first > 1)?;
        if first_kept > covered {
            return Some(raft_index);
        }
        self.log.find(first_kept)?.checked_sub(1)
    }
}

/// Asks the [`SnapshotManager`] for snapshots.
#[derive(Clone)]
pub(crate) struct SnapshotManagerHandle {
    pub(crate) room: Arc<LogRoom>,
    consensus: Consensus,
    replica: Arc<Replica>,
    snapshots: Arc<dyn SnapshotStore>,
    requests: mpsc::UnboundedSender<Request>,
}

impl SnapshotManagerHandle {
    /// Takes a snapshot of the current state, unless the newest snapshot already covers it. Returns the last log index that the snapshot
    /// covers.
    pub(crate) async fn take_now(&self) -> TransportResult<u64> {
        let nothing = || refused("there is nothing to snapshot yet: no entry has been applied");
        self.cover(self.replica.position().last.ok_or_else(nothing)?).await
    }

    /// Takes a snapshot, unless the newest snapshot already covers the applied entry `last`.
    async fn cover(&self, last: EntryId) -> TransportResult<u64> {
        if self.consensus.snapshot() >= Some(last) {
            return Ok(self.replica.snapshot_index());
        }
        self.request(Some(last)).await
    }

    /// Takes a snapshot of the current state, even if the newest snapshot covers it already.
    pub(crate) async fn renew(&self) -> TransportResult<u64> {
        self.request(None).await
    }

    async fn request(&self, last: Option<EntryId>) -> TransportResult<u64> {
        let (done, taken) = oneshot::channel();
        self.requests.send(Request { last, done }).map_err(|_| refused(STOPPED))?;
        taken.await.map_err(|_| refused(STOPPED))?
    }

    /// Returns a snapshot that covers the record `index`. If the newest snapshot does not cover this record, takes a new snapshot. If
    /// `index` is 0, the snapshot covers the current state.
    pub(crate) async fn snapshot_with(&self, index: u64) -> TransportResult<Arc<dyn SnapshotFile>> {
        if index == 0 || self.replica.snapshot_index() < index {
            self.take_now().await?;
        }
        self.newest().await
    }

    /// A file with the whole current state.
    pub(crate) async fn backup(&self) -> TransportResult<Arc<dyn SnapshotFile>> {
        if self.replica.store().is_some() {
            return self.replica.exact_image().await.map_err(no_image);
        }
        // An idle node takes no new snapshot, so it would send the same damaged file every time.
        self.replace_damaged_snapshot().await;
        self.snapshot_with(0).await
    }

    /// Takes a snapshot, and purges the log up to a damaged entry, whoever may still need that entry.
    pub(crate) async fn purge_damaged(&self, raft_index: u64) -> TransportResult<()> {
        if self.replica.position().last.is_none_or(|last| last.raft_index < raft_index) {
            return Err(refused("the replica has not applied it yet"));
        }
        self.renew().await?;
        self.consensus.followers.stop_sending_up_to(raft_index);
        self.consensus.purge(raft_index).await.map_err(|_| refused(STOPPED))
    }

    /// Streams a snapshot that covers the entry `last` to this node's leader. A member that repairs itself asks with the term 0, in which
    /// no leader has applied anything. It gets a new snapshot, because the audit vouches only for the state in memory.
    pub(crate) async fn send_to_member(
        &self,
        route: Route,
        last: EntryId,
        account: &Account,
    ) -> TransportResult<Replies<SnapshotPiece>> {
        if last.term == 0 && self.consensus.membership().members.contains_key(&route.from) {
            // Two replicas that rebuild themselves must not wait for each other.
            drop(self.replica.rebuilding.try_read().map_err(|_| refused("this replica is under repair"))?);
            if self.replica.store().is_some_and(|store| store.damage().is_some()) {
                return Err(refused("this replica's store is damaged"));
            }
            let applied = runtime::timeout(RETRY_MIN, self.replica.wait_applied(last.raft_index)).await;
            applied.map_err(|_| refused("this replica is behind"))?;
            self.renew().await?;
        } else {
            // Otherwise, two nodes that both believe to lead could wait for each other.
            if self.consensus.leadership().leader != Some(route.from) {
                return Err(refused("this node follows another leader"));
            }
            self.replica.wait_applied(last.raft_index).await;
            // No snapshot ever covers an entry with a false term. Each such request would cost a new snapshot.
            self.cover(self.replica.position().last.map_or(last, |applied| applied.min(last))).await?;
        }
        let held = account.hold(EXPORT_BYTES).ok_or_else(|| refused(&account.refuse()))?;
        let file = self.replica.complete(self.newest().await?).await.map_err(no_image)?;
        let id = file.id();
        Ok(export(file, held).map_ok(move |piece| SnapshotPiece { id, bytes: piece.bytes }).boxed())
    }

    async fn newest(&self) -> TransportResult<Arc<dyn SnapshotFile>> {
        let snapshots = self.snapshots.clone();
        let newest = runtime::blocking(move || snapshots.latest()).await;
        newest
            .map_err(|error| TransportError::refused("the snapshot cannot be read", &error))?
            .ok_or_else(|| TransportError::Refused("there is no snapshot".to_owned()))
    }

    /// Checks the newest snapshot file, and replaces a damaged file with a new snapshot. Call this function when the snapshot could not be
    /// read.
    pub(crate) async fn replace_damaged_snapshot(&self) {
        self.consensus.replace_damaged_snapshot().await;
    }
}

fn no_image(error: io::Error) -> TransportError {
    let is_full = error.kind() == io::ErrorKind::StorageFull;
    TransportError::refused(
        if is_full { "this node has no room for a copy of the store" } else { "the store cannot be copied" },
        &error,
    )
}

fn refused(reason: &str) -> TransportError {
    TransportError::Refused(reason.to_owned())
}
