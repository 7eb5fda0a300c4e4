//! Finds the running members of the cluster, and borrows entries and snapshots from them. This needs nothing from the borrower's disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::collections::{CollectMap, SharedSort};
use crate::format::entry::Entry;
use crate::format::identity::{GroupId, Membership, NodeId, RaftId, Standing};
use crate::peers::Peers;
use crate::ports::runtime::{self, Instant, join_all};
use crate::ports::snapshot_store::SnapshotStore;
use crate::ports::transport::{Endpoint, Hello, Role, Route, Status, calls};
use crate::raft::snapshots::Provenance;
use crate::raft::snapshots::borrow::{Borrowed, Loan, PIECE_TIMEOUT, Streamed, Use, is_lack_of_room};
use crate::service::on_disk::live::LiveStore;

/// Timeout for a question. [`gather`] waits longer for slow nodes.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for the first node that answers. This takes up to five round trips.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(6);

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

/// What a replica has borrowed in order to replace its store.
pub(crate) enum Image {
    File(Borrowed),
    Stream(Streamed),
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

    /// The lenders that are up to date, and have an intact store with the record `index`.
    pub(super) async fn with_intact_store(&self, index: u64) -> Vec<RaftId> {
        let asked = self.0.iter().map(|lender| async move {
            let asking = calls::has_intact_store(&*lender.endpoint, lender.route, index);
            let answer = runtime::timeout(FIRST_ANSWER_TIMEOUT, asking).await;
            matches!(answer, Ok(Ok(true))).then_some(lender.route.to)
        });
        let asked: Vec<_> = asked.collect();
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Borrows a snapshot from the first lender that can. The error is a sentence.
    pub(crate) async fn snapshot(
        &self,
        provenance: &Provenance,
        store: &Arc<dyn SnapshotStore>,
        purpose: Use,
    ) -> Result<Borrowed, String> {
        let loan = Loan { provenance, store, purpose, patience: PIECE_TIMEOUT };
        let mut reasons = String::new();
        for lender in &self.0 {
            match loan.take_from(&*lender.endpoint, lender.route, std::future::pending()).await {
                Ok(borrowed) => return Ok(borrowed),
                Err(error) => reasons += &format!(" (node {}: {error})", lender.status.id),
            }
        }
        Err(format!("no running node has sent a snapshot{reasons}"))
    }

    /// Like [`Lenders::snapshot`], for a store that covers this raft index. Takes a stream if a file does not fit.
    pub(crate) async fn image(
        &self,
        provenance: &Provenance,
        store: &Arc<LiveStore>,
        raft_index: u64,
    ) -> Result<Image, String> {
        let snapshots = &store.setting().snapshots;
        let loan =
            Loan { provenance, store: snapshots, purpose: Use::Replace(raft_index), patience: PIECE_TIMEOUT };
        let mut reasons = String::new();
        for Lender { endpoint, route, status } in &self.0 {
            // After a deletion, the room is known to be short. A lender must not write a whole file for each attempt.
            let file = match store.is_deleted() {
                true => Err(std::io::ErrorKind::StorageFull.into()),
                false => loan.take_from(&**endpoint, *route, std::future::pending()).await,
            };
            let mut error = match file {
                Ok(borrowed) => return Ok(Image::File(borrowed)),
                Err(error) => error,
            };
            if is_lack_of_room(&error) {
                error = match loan.stream_from(store.clone(), &**endpoint, *route).await {
                    Ok(streamed) => return Ok(Image::Stream(streamed)),
                    Err(error) => error,
                };
            }
            reasons += &format!(" (node {}: {error})", status.id);
        }
        Err(format!("no running node has sent a snapshot{reasons}"))
    }
}
