//! Takes snapshots when the [table of holds](super::holds) or a caller asks for one.
//!
//! The manager captures the state at a moment when no entry is partly applied. Another thread then writes the snapshot. When the snapshot
//! is durable, the log is purged as far as the table allows.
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
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::{mpsc, oneshot};

use super::borrow::{NEW_TERM, OLDEST_TERM, STREAM_TERM};
use super::export::export_stream;
use super::holds::{Purger, Schedule};
use super::{EXPORT_BYTES, Holds, SnapshotFetcher, export};
use crate::format::codec::UnfitState;
use crate::format::entry::EntryId;
use crate::history::{History, LivePast};
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::ports::budget::Account;
use crate::ports::room::{Measurement, Room};
use crate::ports::runtime;
use crate::ports::snapshot_store::{SnapshotFile, SnapshotStore};
use crate::ports::transport::{Replies, Role, Route, SnapshotPiece, TransportError, TransportResult};
use crate::raft::{Consensus, STOPPED};
use crate::replica::{Replica, Turn};

/// Pause after a failure. The pause doubles with each further failure, up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

const NO_ROOM_FOR_COPY: &str = "this node has no room for a copy of the store";

/// Takes snapshots one at a time, when they are due or requested.
pub(crate) struct SnapshotManager {
    maker: Maker,
    purger: Purger,
    holds: Arc<Holds>,
    requests: mpsc::UnboundedReceiver<Request>,
    room: Room,
    /// Whether a snapshot was due, and has failed. It stays due, so that the node learns when snapshots work again.
    is_overdue: bool,
}

/// Writes or fetches one snapshot.
struct Maker {
    consensus: Consensus,
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    /// `None` if this node takes its own snapshots even while it leads.
    fetcher: Option<SnapshotFetcher>,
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
        room: Room,
    ) -> (SnapshotManager, SnapshotManagerHandle) {
        let LivePast { snapshots, replica, .. } = (*history.past).clone();
        let (sender, requests) = mpsc::unbounded_channel();
        let holds =
            Arc::new(Holds::new(consensus.clone(), history, peers.clone(), room.clone(), keep_records));
        let handle = SnapshotManagerHandle {
            holds: holds.clone(),
            consensus: consensus.clone(),
            replica: replica.clone(),
            snapshots,
            requests: sender,
        };
        let maker = Maker { consensus, replica, peers, fetcher };
        (
            SnapshotManager {
                maker,
                purger: Purger::new(holds.clone()),
                holds,
                requests,
                room,
                is_overdue: false,
            },
            handle,
        )
    }

    /// Runs until consensus has stopped.
    pub(crate) async fn run(mut self) {
        // The log may have more than its holds need, or than the disk can spare.
        if self.purger.review(Schedule::NotDue).await.is_err() {
            return;
        }
        let due = self.maker.replica.snapshot_due();
        let mut requests = Vec::new();
        let mut pause: Option<Duration> = None;
        loop {
            if pause.is_none() {
                tokio::select! {
                    biased;
                    Some(request) = self.requests.recv() => requests.push(request),
                    () = due.notified() => {}
                    () = self.purger.until_review_is_due() => {}
                }
            }
            while let Ok(request) = self.requests.try_recv() {
                requests.push(request);
            }
            let disk = self.room.latest();
            match self.serve(&requests).await {
                Ok(()) => {
                    pause = None;
                    let index = self.maker.replica.snapshot_index();
                    for request in requests.drain(..) {
                        // An error only means that the caller no longer waits.
                        let _ = request.done.send(Ok(index));
                    }
                }
                Err(Failure::NotWritten(_)) if planted::is(Bug::StopWithoutSnapshot) => {
                    return self.maker.consensus.shutdown().await;
                }
                Err(Failure::NotWritten(error)) => {
                    let next = pause.map_or(RETRY_MIN, |pause| (pause * 2).min(RETRY_MAX));
                    pause = Some(next);
                    // A parked replica takes no snapshot on purpose, and has reported the cause.
                    let refusal = match self.maker.replica.parking() {
                        Some(reason) => reason.summary(),
                        None => {
                            self.report(&error, next);
                            "no snapshot could be taken; the log of this node says why"
                        }
                    };
                    for request in requests.drain(..) {
                        let _ = request.done.send(Err(refused(refusal)));
                    }
                    requests.extend(self.wait_to_retry(next, disk).await);
                }
                Err(Failure::Stopped) => return,
            }
        }
    }

    /// Purges the log. If a snapshot is due or requested, takes it, and purges again.
    async fn serve(&mut self, requests: &[Request]) -> Result<(), Failure> {
        // The first purge may free the room for the snapshot.
        let schedule = if self.is_overdue { Schedule::Due } else { self.holds.schedule(self.maker.turn()) };
        let is_due = self.purger.review(schedule).await.map_err(|_| Failure::Stopped)?;
        let covered = self.maker.consensus.snapshot();
        if !is_due && requests.iter().all(|request| request.last.is_some() && request.last <= covered) {
            return Ok(());
        }

        let may_fetch = requests.iter().all(|request| request.last.is_some());
        self.purger.is_snapshot_running = true;
        let taken = self.purger.beside(self.maker.take(may_fetch)).await;
        self.purger.is_snapshot_running = false;
        self.is_overdue = is_due && taken.is_err();

        self.holds.note_snapshot(taken?.raft_index);
        // The log may have grown a lot meanwhile.
        let schedule = self.holds.schedule(self.maker.turn());
        if self.purger.review(schedule).await.map_err(|_| Failure::Stopped)? {
            self.holds.review();
        }
        Ok(())
    }

    fn report(&self, error: &io::Error, pause: Duration) {
        crate::sometimes!("a snapshot cannot be taken, and its node goes on");
        let telemetry = self.maker.replica.telemetry();
        *runtime::lock(&telemetry.unfit_state) = UnfitState::caused(error).then(|| error.to_string());
        telemetry.snapshot_failed();
        crate::throttled!(
            error,
            %error,
            "no snapshot could be taken: the node continues, keeps its log, and tries again in {pause:?}"
        );
    }

    /// Waits for the end of `pause`, for a request, or until the disk has a floor more than it had `before` the failed attempt.
    async fn wait_to_retry(&mut self, pause: Duration, before: Option<Measurement>) -> Option<Request> {
        let SnapshotManager { purger, requests, room, .. } = self;
        let has_grown =
            |(now, before): (Measurement, Measurement)| now.free > before.free.saturating_add(now.floor());
        let waiting = async {
            loop {
                match runtime::timeout(RETRY_MIN, requests.recv()).await {
                    Ok(Some(request)) => return Some(request),
                    Ok(None) => return std::future::pending().await,
                    Err(_) if room.latest().zip(before).is_some_and(has_grown) => return None,
                    Err(_) => {}
                }
            }
        };
        purger.beside(async { runtime::timeout(pause, waiting).await.ok().flatten() }).await
    }
}

impl Maker {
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

    /// Takes or fetches a snapshot of the current state. Returns its last entry.
    async fn take(&mut self, may_fetch: bool) -> Result<EntryId, Failure> {
        let file = match self.fetch_or_write(may_fetch).await {
            Ok(file) => file,
            Err(_) if self.replica.has_stopped() => return Err(Failure::Stopped),
            Err(error) => return Err(Failure::NotWritten(error)),
        };
        self.consensus.register_snapshot(file).await.ok_or(Failure::Stopped)
    }
}

/// Asks the [`SnapshotManager`] for snapshots.
#[derive(Clone)]
pub(crate) struct SnapshotManagerHandle {
    pub(crate) holds: Arc<Holds>,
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
        self.consensus.purge(raft_index).await.map_err(|_| refused(STOPPED))?;
        self.consensus.followers.stop_waiting_for(raft_index);
        Ok(())
    }

    /// Streams a snapshot that covers the entry `last` to this node's leader. Any other member [asks](super::borrow) with a term of its own.
    /// One that repairs itself gets a new snapshot, because the audit vouches only for the state in memory.
    pub(crate) async fn send_to_member(
        &self,
        route: Route,
        last: EntryId,
        account: &Account,
    ) -> TransportResult<Replies<SnapshotPiece>> {
        let is_member = self.consensus.membership().members.contains_key(&route.from);
        if last.term == OLDEST_TERM && is_member {
            // The borrower has a store of its own, so a checkpoint needs no image.
            return send(self.oldest_from(last.raft_index).await?, account);
        } else if [NEW_TERM, STREAM_TERM].contains(&last.term) && is_member {
            // Two replicas that rebuild themselves must not wait for each other.
            drop(self.replica.rebuilding.try_read().map_err(|_| refused("this replica is under repair"))?);
            if self.replica.store().is_some_and(|store| store.damage().is_some()) {
                return Err(refused("this replica's store is damaged"));
            }
            let applied = runtime::timeout(RETRY_MIN, self.replica.wait_applied(last.raft_index)).await;
            applied.map_err(|_| refused("this replica is behind"))?;
            self.renew().await?;
            if last.term == STREAM_TERM {
                return self.stream_image(account).await;
            }
        } else {
            // Otherwise, two nodes that both believe to lead could wait for each other.
            if self.consensus.leadership().leader != Some(route.from) {
                return Err(refused("this node follows another leader"));
            }
            self.replica.wait_applied(last.raft_index).await;
            // No snapshot ever covers an entry with a false term. Each such request would cost a new snapshot.
            self.cover(self.replica.position().last.map_or(last, |applied| applied.min(last))).await?;
        }
        // An image takes long, so a busy node refuses before it.
        drop(account.hold(EXPORT_BYTES).ok_or_else(|| refused(&account.refuse()))?);
        let image =
            self.replica.complete(self.newest().await?).await.map_err(|error| match error.kind() {
                io::ErrorKind::StorageFull => TransportError::no_room(NO_ROOM_FOR_COPY, &error),
                _ => no_image(error),
            })?;
        send(image, account)
    }

    /// A borrower asks for a stream only if a file does not fit. So the export waits for it, however slow it is.
    async fn stream_image(&self, account: &Account) -> TransportResult<Replies<SnapshotPiece>> {
        let store = self.replica.store().ok_or_else(|| refused("this replica has no store"))?;
        let held = account.hold(EXPORT_BYTES).ok_or_else(|| refused(&account.refuse()))?;
        let checkpoint = self.newest().await?;
        let last = checkpoint.id().last;
        let original = self.replica.original_of(checkpoint).await.map_err(no_image)?;
        let outgoing = store.export_stream(original, true).await.map_err(no_image)?;
        Ok(export_stream(last, outgoing, held))
    }

    async fn oldest_from(&self, raft_index: u64) -> TransportResult<Arc<dyn SnapshotFile>> {
        let snapshots = self.snapshots.clone();
        let oldest =
            snapshots.list().iter().find_map(|base| base.last.filter(|last| last.raft_index >= raft_index));
        let oldest = oldest.ok_or_else(|| refused("there is no such snapshot"))?;
        let opened = runtime::blocking(move || snapshots.open(oldest)).await;
        opened.map_err(|error| TransportError::refused("the snapshot cannot be read", &error))
    }

    async fn newest(&self) -> TransportResult<Arc<dyn SnapshotFile>> {
        let snapshots = self.snapshots.clone();
        let newest = runtime::blocking(move || snapshots.latest()).await;
        newest
            .map_err(|error| TransportError::refused("the snapshot cannot be read", &error))?
            .ok_or_else(|| TransportError::refusal("there is no snapshot"))
    }

    /// Checks the newest snapshot file, and replaces a damaged file with a new snapshot. Call this function when the snapshot could not be
    /// read.
    pub(crate) async fn replace_damaged_snapshot(&self) {
        self.consensus.replace_damaged_snapshot().await;
    }
}

fn send(file: Arc<dyn SnapshotFile>, account: &Account) -> TransportResult<Replies<SnapshotPiece>> {
    let held = account.hold(EXPORT_BYTES).ok_or_else(|| refused(&account.refuse()))?;
    let id = file.id();
    Ok(export(file, held).map_ok(move |piece| SnapshotPiece { id, bytes: piece.bytes }).boxed())
}

fn no_image(error: io::Error) -> TransportError {
    let is_full = error.kind() == io::ErrorKind::StorageFull;
    TransportError::refused(if is_full { NO_ROOM_FOR_COPY } else { "the store cannot be copied" }, &error)
}

fn refused(reason: &str) -> TransportError {
    TransportError::refusal(reason)
}
