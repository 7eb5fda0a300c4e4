//! Finds the running members of the cluster, and borrows entries and snapshots from them. This needs nothing from the borrower's disk.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::collections::{CollectMap, SharedSort};
use crate::format::entry::{Entry, EntryId};
use crate::format::identity::{GroupId, Membership, NodeId, RaftId, Standing};
use crate::peers::Peers;
use crate::ports::runtime::{self, Instant};
use crate::ports::snapshot_store::{SnapshotFile, SnapshotReceiver, SnapshotStore};
use crate::ports::transport::{Endpoint, Hello, Role, Route, SnapshotPiece, Status, calls};

/// Timeout for a question. [`gather`] waits longer for slow nodes.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for the first node that answers. This takes up to five round trips.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(6);

/// Timeout for an entry, or for a piece of a snapshot.
const PIECE_TIMEOUT: Duration = Duration::from_secs(90);

/// Another node, whose replica of one group runs.
pub(crate) struct Lender {
    pub(crate) endpoint: Arc<dyn Endpoint>,
    pub(crate) route: Route,
    pub(crate) status: Status,
}

impl Lender {
    async fn ask(endpoint: Arc<dyn Endpoint>, group: GroupId, from: RaftId) -> Option<Lender> {
        // Only the first group shows the cluster's key.
        let first = endpoint.status(0).await.ok()?;
        let (cluster, cluster_key) = (first.cluster.id, first.cluster.key);
        let status = if group == 0 { first } else { endpoint.status(group).await.ok()? };
        // A replica that has stopped still shows its status, but does not answer this.
        let hello =
            Hello { cluster, cluster_key, from, group, model: status.cluster.model, ..Hello::default() };
        let to = endpoint.hello(hello).await.ok()?.id;
        let route = Route { cluster, cluster_key, group, from, to };
        (route.to != from).then_some(Lender { endpoint, route, status })
    }

    /// Whether the borrower is a member. Ids are random, so both then have the same log.
    fn knows_borrower(&self) -> bool {
        self.status.members.iter().any(|member| RaftId::new(member.id, member.incarnation) == self.route.from)
    }

    /// Asks for an entry of any group of this node. The error means that the node has not answered.
    pub(crate) async fn entry(&self, group: GroupId, raft_index: u64) -> Result<Option<Entry>, ()> {
        let asking = calls::lend_entry(&*self.endpoint, self.route, group, raft_index);
        let bytes = runtime::timeout(PIECE_TIMEOUT, asking).await.map_err(drop)?.map_err(drop)?;
        Ok(bytes.and_then(|mut bytes| Entry::decode(&mut bytes).ok()))
    }

    async fn snapshot(&self, store: &Arc<dyn SnapshotStore>, raft_index: u64) -> io::Result<Borrowed> {
        // A large snapshot may take any time, as long as its node answers.
        let is_gone = async {
            runtime::sleep(ANSWER_TIMEOUT).await;
            while let Ok(Ok(_)) = runtime::timeout(PIECE_TIMEOUT, self.endpoint.status(0)).await {
                runtime::sleep(ANSWER_TIMEOUT).await;
            }
        };
        // But the call itself may have been lost. Each repeat starts the lender's work again, so the timeout grows fast.
        let asking = async {
            let mut timeout = PIECE_TIMEOUT;
            loop {
                match runtime::timeout(
                    timeout,
                    self.endpoint.fetch_snapshot(self.route, EntryId::new(0, raft_index)),
                )
                .await
                {
                    Ok(pieces) => return pieces,
                    Err(_) => timeout *= 16,
                }
            }
        };
        let mut pieces = tokio::select! {
            biased;
            pieces = asking => pieces.map_err(io::Error::other)?,
            () = is_gone => return Err(io::Error::other("it no longer answers")),
        };
        let (mut begun, mut offset): (Option<Box<dyn SnapshotReceiver>>, u64) = (None, 0);
        loop {
            let piece = runtime::timeout(PIECE_TIMEOUT, pieces.next()).await.ok().flatten();
            let SnapshotPiece { id, bytes } =
                piece.ok_or(io::Error::other("the transfer has stalled"))?.map_err(io::Error::other)?;
            if id.last.raft_index < raft_index {
                return Err(io::Error::other("its snapshot is too old"));
            }
            let (store, length) = (store.clone(), bytes.len() as u64);
            let write = move || {
                let mut receiver = begun.map_or_else(|| store.receive(id), Ok)?;
                // The store may still have the beginning of this file from an earlier attempt.
                let known = (receiver.offset() - offset).min(length);
                receiver.write(&bytes[known as usize..])?;
                let file = (receiver.offset() >= id.length).then(|| receiver.read_back()).transpose()?;
                io::Result::Ok((receiver, file))
            };
            match runtime::blocking(write).await? {
                (receiver, Some(file)) => return Ok(Borrowed { receiver, file, lender: self.status.id }),
                (receiver, None) => (begun, offset) = (Some(receiver), offset + length),
            }
        }
    }
}

/// Collects the nodes that answer. Each answer shows how slow the world is, and so how long to wait for the others.
async fn gather(mut asked: FuturesUnordered<impl Future<Output = Option<Lender>>>) -> Vec<Lender> {
    let (begun, mut timeout, mut found) = (Instant::now(), FIRST_ANSWER_TIMEOUT, Vec::new());
    while let Ok(Some(answer)) = runtime::timeout(Instant::now().until(begun + timeout), asked.next()).await {
        if let Some(lender) = answer {
            found.push(lender);
            timeout = ANSWER_TIMEOUT + begun.until(Instant::now()) * 2;
        }
    }
    found
}

/// A snapshot from another node. It is verified, but not in the store yet.
pub(crate) struct Borrowed {
    receiver: Box<dyn SnapshotReceiver>,
    pub(crate) file: Arc<dyn SnapshotFile>,
    pub(crate) lender: NodeId,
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

/// The running replicas of one group on other nodes, the leader first.
pub(crate) struct Lenders(pub(crate) Vec<Lender>);

impl Lenders {
    /// Asks the nodes at these addresses, and all members that they name, for the first group.
    pub(super) async fn at(
        addresses: BTreeSet<String>,
        connect: impl Fn(&str) -> Arc<dyn Endpoint>,
        disk: RaftId,
    ) -> Lenders {
        let ask = |addresses: &BTreeSet<String>| {
            gather(addresses.iter().map(|address| Lender::ask(connect(address), 0, disk)).collect())
        };
        let mut found: Vec<Lender> = ask(&addresses).await;
        let named = found
            .iter()
            .flat_map(|lender| &lender.status.members)
            .filter(|member| RaftId::new(member.id, member.incarnation) != disk);
        let named: BTreeSet<String> = named.map(|member| member.address.clone()).collect();
        found.extend(ask(&(&named - &addresses)).await);
        Lenders::sorted(found)
    }

    /// The other nodes of the cluster. `first` belongs to the first group.
    pub(crate) async fn nodes(first: &Peers) -> Lenders {
        let mut nodes =
            Lenders::at(first.known_addresses(), |address| first.endpoint(address), first.local()).await;
        nodes.0.retain(|node| node.route.cluster == first.cluster().id() && node.knows_borrower());
        nodes
    }

    /// The replicas on these nodes that belong to the same group as `replica`.
    pub(crate) async fn of_group(&self, group: GroupId, replica: RaftId) -> Lenders {
        let asked = self.0.iter().map(|node| Lender::ask(node.endpoint.clone(), group, replica)).collect();
        Lenders::sorted(gather(asked).await.into_iter().filter(Lender::knows_borrower).collect())
    }

    fn sorted(mut lenders: Vec<Lender>) -> Lenders {
        lenders.shared_sort_by_key(|lender| (lender.status.role != Role::Leader, lender.route.to));
        lenders.dedup_by_key(|lender| lender.route.to);
        Lenders(lenders)
    }

    /// The latest membership that a lender knows.
    pub(crate) fn membership(&self) -> Membership {
        let latest =
            self.0.iter().max_by_key(|lender| lender.status.version.map(|at| (at.term, at.raft_index)));
        let members = || {
            latest
                .iter()
                .flat_map(|lender| &lender.status.members)
                .map(|member| (RaftId::new(member.id, member.incarnation), member))
        };
        let without = |other| {
            members()
                .filter(|(_, member)| ![Standing::Learner, other].contains(&member.standing))
                .map(|(id, _)| id)
                .collect()
        };
        let voters = vec![without(Standing::Joining), without(Standing::Leaving)];
        Membership {
            voters,
            members: members().map(|(id, member)| (id, member.address.clone())).collect_map(),
            ..Membership::default()
        }
    }

    /// Checks that the lenders are a majority of the voters. The error is a sentence.
    pub(crate) fn check_majority(&self) -> Result<(), String> {
        let running: Vec<NodeId> = self.0.iter().map(|lender| lender.status.id).collect();
        match self.membership().is_majority(|id| self.0.iter().any(|lender| lender.route.to == id)) {
            true => Ok(()),
            false if running.is_empty() => Err("no other node runs".to_owned()),
            false => Err(format!("the nodes {running:?} run, but are no majority without this one")),
        }
    }

    /// Borrows a snapshot that covers this raft index. The error is a sentence.
    pub(crate) async fn snapshot(
        &self,
        store: &Arc<dyn SnapshotStore>,
        raft_index: u64,
    ) -> Result<Borrowed, String> {
        let mut reasons = String::new();
        for lender in &self.0 {
            match lender.snapshot(store, raft_index).await {
                Ok(borrowed) => return Ok(borrowed),
                Err(error) => reasons += &format!(" (node {}: {error})", lender.status.id),
            }
        }
        Err(format!("no running node has sent a snapshot{reasons}. Nodes of an older release lend none"))
    }
}
