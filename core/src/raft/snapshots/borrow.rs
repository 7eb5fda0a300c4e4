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

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;

use super::provenance::Provenance;
use crate::format::entry::EntryId;
use crate::format::identity::NodeId;
use crate::ports::runtime;
use crate::ports::snapshot_store::{SnapshotFile, SnapshotReceiver, SnapshotStore};
use crate::ports::transport::{Endpoint, Replies, Route, SnapshotPiece};
use crate::service::on_disk::reach_of;

/// Timeout for an answer of a lender that has work to do first.
pub(crate) const PIECE_TIMEOUT: Duration = Duration::from_secs(90);

/// While a lender prepares its snapshot, the borrower asks at this interval whether it still runs.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Special terms for a request, which no entry has. `NEW_TERM` asks the lender for a new snapshot, and `OLDEST_TERM` for its oldest one. A
/// release before 0.2.4 refuses the second, or sends its newest snapshot.
pub(super) const NEW_TERM: u64 = 0;
pub(super) const OLDEST_TERM: u64 = 1 << 63;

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

        // During the transfer, the audit may have outvoted the lender, or an operator may have skipped a record.
        let verdicts = replica.check_readable(file.clone()).await?;
        let index = file.meta().numbering.last_index;
        let read = file.clone();
        let reach = runtime::blocking(move || reach_of(&*read)).await?;
        self.check_standing(lender)?;
        let mut doubted = replica.gate().untold().into_iter().filter(|(suspect, ..)| *suspect == route.to);
        if let Some((_, record, _)) =
            doubted.find(|(_, record, _)| record.index <= reach && !verdicts.contains_key(record))
        {
            return Err(io::Error::other(format!("it may have applied the skipped record {}", record.index)));
        }
        match self.purpose {
            Use::Replace(_) | Use::Refill { .. } => self.provenance.note_received(index).await?,
            Use::Compact(_) => self.provenance.note_fetched(index).await?,
        }
        Ok(Borrowed { receiver, file, lender })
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
        let mut pieces = self.ask(endpoint, route).await?;
        let mut begun: Option<Box<dyn SnapshotReceiver>> = None;
        let mut offset = 0;
        loop {
            let piece = runtime::timeout(self.patience, pieces.next()).await.ok().flatten();
            let SnapshotPiece { id, bytes } =
                piece.ok_or(io::Error::other("the transfer has stalled"))?.map_err(io::Error::other)?;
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

    async fn ask(&self, endpoint: &dyn Endpoint, route: Route) -> io::Result<Replies<SnapshotPiece>> {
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
                match runtime::timeout(timeout, endpoint.fetch_snapshot(route, self.last_needed())).await {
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
