//! Fetches a snapshot from another replica, the *lender*. Each transfer of a state comes through here, except the snapshots that a leader
//! sends to its followers by itself.
//!
//! The same checks apply to each *borrower*: a repair, a rebuild, the healing of a store, a refill of old snapshots, a replica that is
//! blocked at a failed record, and a leader that fetches a snapshot instead of writing one.
//!
//! | guard | checked by |
//! |---|---|
//! | the audit has not outvoted the lender | both sides, because either may not know it |
//! | the lender runs, is not under repair, and has found no damage in its store | the lender |
//! | the file is whole, and covers the entry that the borrower needs | the borrower |
//! | the borrower's build can read it | the borrower |
//! | the lender has not put the effect of a skipped record into it | the borrower |
//! | the audit knows where the state comes from | the borrower |
//!
//! The image of a store comes as a file. If either node has no room for that, it comes [as a stream](crate::service::on_disk::streamed).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::oneshot;

use super::images::STREAMED;
use super::provenance::Provenance;
use crate::format::entry::EntryId;
use crate::format::identity::NodeId;
use crate::format::skip::Verdicts;
use crate::ports::runtime::{self, Worker};
use crate::ports::snapshot_store::{SnapshotFile, SnapshotReceiver, SnapshotStore};
use crate::ports::transport::{Endpoint, Replies, Route, SnapshotPiece, TransportError};
use crate::service::on_disk::live::LiveStore;
use crate::service::on_disk::streamed::Imported;
use crate::service::on_disk::{pipe, reach_of};

/// Timeout for an answer of a lender that has work to do first.
pub(crate) const PIECE_TIMEOUT: Duration = Duration::from_secs(90);

/// While a lender prepares its snapshot, the borrower asks at this interval whether it still runs.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Special terms for a request, which no entry has. `NEW_TERM` asks the lender for a new snapshot, and `OLDEST_TERM` for its oldest one. A
/// release before 0.2.4 refuses the second, or sends its newest snapshot.
pub(super) const NEW_TERM: u64 = 0;
pub(super) const OLDEST_TERM: u64 = 1 << 63;

/// Like `NEW_TERM`, but asks for a streamed image. Release 0.2.4 refuses it, or sends a file.
pub(super) const STREAM_TERM: u64 = OLDEST_TERM + 1;

/// What a replica needs a snapshot for.
#[derive(Clone, Copy)]
pub(crate) enum Use {
    /// To replace its own state, up to this raft index at least.
    Replace(u64),
    /// To shorten its log up to this entry, as the leader. It keeps its own state.
    Compact(EntryId),
    /// To have a state from which its retained records can be replayed. It gets the lender's oldest snapshot between these raft indexes.
    Refill { from: u64, before: u64 },
}

/// A replica's request for a snapshot.
pub(crate) struct Loan<'a> {
    pub(crate) provenance: &'a Provenance,
    pub(crate) store: &'a Arc<dyn SnapshotStore>,
    pub(crate) purpose: Use,
    /// The longest wait for the next piece.
    pub(crate) patience: Duration,
}

/// A snapshot from another node. It has passed all guards, but is not in the store yet.
pub(crate) struct Borrowed {
    receiver: Box<dyn SnapshotReceiver>,
    pub(crate) file: Arc<dyn SnapshotFile>,
    pub(crate) lender: NodeId,
}

/// A store from another node. It has passed all guards, but the replica does not use it yet.
pub(crate) struct Streamed {
    pub(crate) imported: Box<Imported>,
    /// The skips that it reflects.
    pub(crate) verdicts: Verdicts,
    pub(crate) lender: NodeId,
}

/// Whether a loan has failed because the borrower or the lender has no room for it.
pub(crate) fn is_lack_of_room(error: &io::Error) -> bool {
    let refusal = error.get_ref().and_then(|inner| inner.downcast_ref::<TransportError>());
    error.kind() == io::ErrorKind::StorageFull || refusal.is_some_and(TransportError::is_lack_of_room)
}

impl Loan<'_> {
    /// Borrows from one replica. The transfer ends early if `hopeless` gives a reason.
    pub(crate) async fn take_from(
        &self,
        endpoint: &dyn Endpoint,
        route: Route,
        hopeless: impl Future<Output = String>,
    ) -> io::Result<Borrowed> {
        let Provenance { replica, .. } = self.provenance;
        let lender = route.to.node;
        self.check_standing(lender)?;
        let mut receiver = tokio::select! {
            biased;
            reason = hopeless => return Err(io::Error::other(reason)),
            receiver = self.download(endpoint, route) => receiver?,
        };
        let (receiver, file) =
            runtime::blocking(move || receiver.read_back().map(|file| (receiver, file))).await?;

        let verdicts = replica.check_readable(file.clone()).await?;
        let index = file.meta().numbering.last_index;
        let read = file.clone();
        let reach = runtime::blocking(move || reach_of(&*read)).await?;
        self.accept(route, index, reach, &verdicts).await?;
        Ok(Borrowed { receiver, file, lender })
    }

    /// Borrows a streamed image from one replica. It needs no room there, and here only that of the new store.
    pub(crate) async fn stream_from(
        &self,
        store: Arc<LiveStore>,
        endpoint: &dyn Endpoint,
        route: Route,
    ) -> io::Result<Streamed> {
        let lender = route.to.node;
        self.check_standing(lender)?;
        let needed = self.last_needed().raft_index;
        let mut pieces = self.ask(endpoint, route, EntryId::new(STREAM_TERM, needed)).await?;
        let first = runtime::timeout(self.patience, pieces.next()).await.ok().flatten();
        let SnapshotPiece { id, bytes: mut next } = first.ok_or_else(stalled)?.map_err(io::Error::other)?;
        if id.length != STREAMED || id.last.raft_index < needed {
            return Err(io::Error::other("it does not stream the store that this replica needs"));
        }

        // A running replica keeps its position. A starting one begins at the image's checkpoint.
        let reached = store.is_open().then(|| self.provenance.replica.reached());

        // Another thread imports the pieces. Where a job must not wait for a task, it begins after the last one.
        let (queue, queued) = pipe::queue();
        let (done, result) = oneshot::channel();
        let import = move || {
            let is_wanted = || match done.is_closed() {
                true => Err(io::Error::other("nobody waits for the store")),
                false => Ok(()),
            };
            let imported = store.import_stream(id.last, reached, queued, &is_wanted);
            let read = imported
                .and_then(|mut imported| imported.read_verdicts().map(|verdicts| (imported, verdicts)));
            drop(done.send(read));
        };
        let worker = Worker::try_start("lovebird-snapshot")?;
        let forwarding = async move {
            // If the import has ended, its result says why.
            while queue.send(next).await.is_ok() {
                match runtime::timeout(self.patience, pieces.next()).await {
                    Ok(Some(Ok(piece))) => next = piece.bytes,
                    Ok(Some(Err(error))) => return Err(io::Error::other(error)),
                    Ok(None) => break,
                    Err(_) => return Err(stalled()),
                }
            }
            Ok(())
        };
        if runtime::jobs_run_beside_tasks() {
            worker.submit(import);
            forwarding.await?;
        } else {
            forwarding.await?;
            worker.submit(import);
        }
        let (imported, verdicts) = result.await.map_err(io::Error::other)??;
        crate::sometimes!("a replica borrows a streamed image, because a file does not fit");
        let index = imported.index();
        let reach = imported.reach();
        self.accept(route, index, reach, &verdicts).await?;
        Ok(Streamed { imported: Box::new(imported), verdicts, lender })
    }

    /// The last guards, for a snapshot at the log index `index` whose state has the records up to `reach`.
    async fn accept(&self, route: Route, index: u64, reach: u64, verdicts: &Verdicts) -> io::Result<()> {
        // During the transfer, the audit may have outvoted the lender, or an operator may have skipped a record.
        self.check_standing(route.to.node)?;
        let untold = self.provenance.replica.gate().untold();
        let mut doubted = untold.into_iter().filter(|(suspect, ..)| *suspect == route.to);
        if let Some((_, record, _)) =
            doubted.find(|(_, record, _)| record.index <= reach && !verdicts.contains_key(record))
        {
            return Err(io::Error::other(format!("it may have applied the skipped record {}", record.index)));
        }
        match self.purpose {
            Use::Replace(_) | Use::Refill { .. } => self.provenance.note_received(index).await,
            Use::Compact(_) => self.provenance.note_fetched(index).await,
        }
    }

    fn check_standing(&self, lender: NodeId) -> io::Result<()> {
        match self.provenance.outvoted.get().is_some_and(|outvoted| outvoted().contains(&lender)) {
            true => Err(io::Error::other("the audit has outvoted it")),
            false => Ok(()),
        }
    }

    fn last_needed(&self) -> EntryId {
        match self.purpose {
            Use::Replace(raft_index) => EntryId::new(NEW_TERM, raft_index),
            Use::Refill { from, .. } => EntryId::new(OLDEST_TERM, from),
            Use::Compact(last) => last,
        }
    }

    async fn download(&self, endpoint: &dyn Endpoint, route: Route) -> io::Result<Box<dyn SnapshotReceiver>> {
        let mut pieces = self.ask(endpoint, route, self.last_needed()).await?;
        let mut begun: Option<Box<dyn SnapshotReceiver>> = None;
        let mut offset = 0;
        loop {
            let piece = runtime::timeout(self.patience, pieces.next()).await.ok().flatten();
            let SnapshotPiece { id, bytes } = piece.ok_or_else(stalled)?.map_err(io::Error::other)?;
            if id.last.raft_index < self.last_needed().raft_index {
                return Err(io::Error::other("its snapshot is too old"));
            }
            if matches!(self.purpose, Use::Refill { before, .. } if id.last.raft_index >= before) {
                return Err(io::Error::other("it has no snapshot in the gap"));
            }
            let store = self.store.clone();
            let length = bytes.len() as u64;
            let write = move || {
                let mut receiver = begun.map_or_else(|| store.receive(id), Ok)?;
                // The store may still have the beginning of this file from an earlier attempt.
                let known = (receiver.offset() - offset).min(length);
                receiver.write(&bytes[known as usize..]).map(|()| receiver)
            };
            let receiver = runtime::blocking(write).await?;
            if receiver.offset() >= id.length {
                return Ok(receiver);
            }
            begun = Some(receiver);
            offset += length;
        }
    }

    async fn ask(
        &self,
        endpoint: &dyn Endpoint,
        route: Route,
        last: EntryId,
    ) -> io::Result<Replies<SnapshotPiece>> {
        // A large snapshot may take any time, as long as its node answers.
        let is_gone = async {
            runtime::sleep(WATCH_INTERVAL).await;
            while let Ok(Ok(_)) = runtime::timeout(PIECE_TIMEOUT, endpoint.status(0)).await {
                runtime::sleep(WATCH_INTERVAL).await;
            }
        };
        // But the call itself may have been lost. Each repeat starts the lender's work again, so the timeout grows fast.
        let asking = async {
            let mut timeout = PIECE_TIMEOUT;
            loop {
                match runtime::timeout(timeout, endpoint.fetch_snapshot(route, last)).await {
                    Ok(pieces) => return pieces,
                    Err(_) => timeout *= 16,
                }
            }
        };
        tokio::select! {
            biased;
            pieces = asking => pieces.map_err(io::Error::other),
            () = is_gone => Err(io::Error::other("it no longer answers")),
        }
    }
}

fn stalled() -> io::Error {
    io::Error::other("the transfer has stalled")
}

impl Borrowed {
    /// Stores the snapshot. If it `displaces` the older ones, sets them aside.
    pub(crate) async fn keep(
        self,
        store: Arc<dyn SnapshotStore>,
        displaces: bool,
    ) -> io::Result<Arc<dyn SnapshotFile>> {
        runtime::blocking(move || {
            let last = self.file.meta().last_entry();
            let mut own: Vec<EntryId> = store
                .list()
                .iter()
                .filter_map(|base| base.last)
                .filter(|own| displaces && *own <= last)
                .collect();
            // The newest one stays until the end, so that the node can start after a crash. But two files cannot have the same name.
            let newest = own.pop_if(|newest| *newest < last);
            own.into_iter().try_for_each(|own| store.set_aside(own))?;
            let file = self.receiver.finish()?;
            newest.map_or(Ok(()), |newest| store.set_aside(newest)).map(|()| file)
        })
        .await
    }
}
