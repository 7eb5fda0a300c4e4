//! Passes each message to the replica of its group.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};

use super::endpoint::{Reply, delegate_calls};
use crate::format::directory::{Arrangement, DIRECTORY_GROUP, deleted_reason};
use crate::format::entry::EntryId;
use crate::format::identity::GroupId;
use crate::groups::Groups;
use crate::node::calls::Receiver;
use crate::node::handler::Handler;
use crate::node::permissions::Origin;
use crate::planted::{self, Bug};
use crate::ports::access::{Action, Caller, Rejection};
use crate::ports::budget::Account;
use crate::ports::transport::{
    AppendReply, AppendRequest, ArrangeReply, Change, ChangeReply, ChangeRequest, Confirm, Endpoint,
    ExportPiece, GroupsReport, GroupsRequest, HandOverReply, HandOverRequest, Hello, HelloReply,
    HistoryReply, HistoryRequest, ProposeOpen, ProposeReply, ProposeRequest, Pulse, QueryOpen, QueryReply,
    QueryRequest, Question, ReadIndex, Replies, Report, RoundReply, RoundRequest, Route, SnapshotChunk,
    SnapshotOffer, SnapshotPiece, SnapshotReply, Status, SubscribeReply, SubscribeRequest, TransferRequest,
    TransportError, TransportResult, VoteReply, VoteRequest,
};

/// The endpoint of a node with further groups, for one connection.
pub(super) struct Router {
    /// The handler of the first group. It knows the caller and its account.
    pub(super) first: Handler,
    pub(super) groups: Arc<Groups>,
}

impl Router {
    /// The handler of a group, for the caller of this connection. A deleted group is denied, because clients of all releases then give up.
    pub(super) fn handler(&self, group: GroupId) -> TransportResult<Handler> {
        match self.groups.local_directory().deleted_name_of(group) {
            Some(name) => Err(TransportError::Denied(deleted_reason(name))),
            None => self.hosted(group),
        }
    }

    /// The handler of a replica on this node. Other members must not get a denial for a deleted group: they would suspect the certificates.
    fn hosted(&self, group: GroupId) -> TransportResult<Handler> {
        if group == 0 {
            return Ok(self.first.clone());
        }
        let servers = self.groups.replicas.servers_of(group).map_err(TransportError::refusal)?;
        let mut handler = Handler { instance: servers.instance.clone(), servers, ..self.first.clone() };
        handler.permissions.serves_nodes = group != DIRECTORY_GROUP;
        if handler.permissions.tenant_rules().is_some() {
            handler.permissions.groups_name = self.name_of(group)?;
        }
        Ok(handler)
    }

    fn name_of(&self, group: GroupId) -> TransportResult<String> {
        match self.groups.local_directory().name_of(group) {
            Some((name, _)) => Ok(name.clone()),
            None if group == DIRECTORY_GROUP => Ok("lovebird.directory".to_owned()),
            None => {
                Err(TransportError::refusal(format!("this node does not know the name of group {group} yet")))
            }
        }
    }

    /// Like [`Router::hosted`], for a message from another member. An empty replica of the directory listens only to the cluster's present
    /// nodes. A removed node may have founded a directory of its own (`steward` in [`crate::groups`]).
    fn peer_handler(&self, route: &Route) -> TransportResult<Handler> {
        let handler = self.hosted(route.group)?;
        if route.group == DIRECTORY_GROUP
            && !handler.instance.formation.is_formed()
            && !self.first.instance.consensus.membership().members.contains_key(&route.from)
        {
            return Err(TransportError::refusal(format!(
                "this node does not know {} as a member",
                route.from
            )));
        }
        Ok(handler)
    }
}

type This = Router;

impl Endpoint for Router {
    fn connected(&self, caller: Caller) -> Option<(Arc<dyn Endpoint>, Account)> {
        let (first, account) = self.first.for_connection(caller);
        Some((Arc::new(Router { first, groups: self.groups.clone() }), account))
    }

    fn authorize(&self, action: Action) -> TransportResult<()> {
        self.first.authorize(action)
    }

    fn count_rejection(&self, reason: Rejection, text: &str) {
        self.first.count_rejection(reason, text);
    }

    crate::table_of_calls!(delegate_calls);
}

/// The answers to the calls of [`Endpoint`].
impl Router {
    async fn append(
        &self,
        route: Route,
        requests: BoxStream<'static, AppendRequest>,
    ) -> TransportResult<Replies<AppendReply>> {
        self.peer_handler(&route)?.append(route, requests).await
    }

    async fn vote(&self, route: Route, request: VoteRequest) -> TransportResult<VoteReply> {
        self.peer_handler(&route)?.vote(route, request).await
    }

    async fn pre_vote(&self, route: Route, request: VoteRequest) -> TransportResult<VoteReply> {
        self.peer_handler(&route)?.pre_vote(route, request).await
    }

    async fn snapshot(
        &self,
        route: Route,
        offer: SnapshotOffer,
        chunks: BoxStream<'static, SnapshotChunk>,
    ) -> TransportResult<Replies<SnapshotReply>> {
        self.peer_handler(&route)?.snapshot(route, offer, chunks).await
    }

    async fn fetch_snapshot(&self, route: Route, last: EntryId) -> TransportResult<Replies<SnapshotPiece>> {
        self.peer_handler(&route)?.fetch_snapshot(route, last).await
    }

    async fn transfer(&self, route: Route, request: TransferRequest) -> TransportResult<()> {
        self.peer_handler(&route)?.transfer(route, request).await
    }

    async fn hello(&self, hello: Hello) -> TransportResult<HelloReply> {
        self.hosted(hello.group)?.hello(hello).await
    }

    async fn read_index(&self, route: Route, confirm: Confirm) -> TransportResult<ReadIndex> {
        self.peer_handler(&route)?.read_index(route, confirm).await
    }

    async fn read_rounds(
        &self,
        route: Route,
        requests: BoxStream<'static, RoundRequest>,
    ) -> TransportResult<Replies<RoundReply>> {
        self.peer_handler(&route)?.read_rounds(route, requests).await
    }

    async fn pulses(&self, route: Route) -> TransportResult<Replies<Pulse>> {
        self.first.admit(&route)?;
        Ok(self.groups.pulses())
    }

    async fn propose(
        &self,
        mut open: ProposeOpen,
        requests: BoxStream<'static, ProposeRequest>,
    ) -> TransportResult<Replies<ProposeReply>> {
        let is_stranger = |node| self.first.instance.consensus.membership().find(node).is_none();
        if open.group == DIRECTORY_GROUP
            && (!open.forwarded || self.first.permissions.caller.node().is_some_and(is_stranger))
        {
            return Err(TransportError::Denied("only the nodes write to the directory".to_owned()));
        }
        if planted::is(Bug::WrongGroup)
            && !open.forwarded
            && open.group > DIRECTORY_GROUP
            && self.handler(open.group + 1).is_ok()
        {
            open.group += 1;
        }
        let handler = if open.forwarded { self.hosted(open.group) } else { self.handler(open.group) };
        handler?.propose(open, requests).await
    }

    async fn query(
        &self,
        open: QueryOpen,
        requests: BoxStream<'static, QueryRequest>,
    ) -> TransportResult<Replies<QueryReply>> {
        self.handler(open.group)?.query(open, requests).await
    }

    async fn subscribe(&self, request: SubscribeRequest) -> TransportResult<Replies<SubscribeReply>> {
        self.handler(request.group)?.subscribe(request).await
    }

    async fn history(&self, request: HistoryRequest) -> TransportResult<Replies<HistoryReply>> {
        match &request.question {
            Question::Compare { route, comparisons } => self.first.compare(route, comparisons, |group| {
                self.handler(group).ok().map(|handler| handler.servers.audit.clone())
            }),
            _ => self.handler(request.group)?.history(request).await,
        }
    }

    async fn call(&self, name: String, request: Bytes) -> TransportResult<Replies<Bytes>> {
        let handler_for = |receiver| match receiver {
            Receiver::Member(route) => {
                Ok(Handler { groups: Arc::downgrade(&self.groups), ..self.peer_handler(&route)? })
            }
            Receiver::Group(group) => {
                Ok(Handler { groups: Arc::downgrade(&self.groups), ..self.handler(group)? })
            }
        };
        self.first.serve_call(&name, request, &handler_for).await
    }

    async fn status(&self, group: GroupId) -> TransportResult<Status> {
        self.handler(group)?.status(group).await
    }

    async fn groups(&self, request: GroupsRequest) -> TransportResult<GroupsReport> {
        self.first.check_cluster(request.cluster)?;
        let report = self.groups.report(request);
        let items = report.replicas.len()
            + report.directory.as_ref().map_or(0, |directory| directory.placements.len());
        match self.first.account.hold(items * REPORT_ITEM_BYTES) {
            Some(_) => Ok(report),
            None => Err(TransportError::refusal(self.first.account.refuse())),
        }
    }

    async fn arrange(&self, arrangement: Arrangement) -> TransportResult<ArrangeReply> {
        self.first.permissions.check_origin(Action::ChangeMembers, Origin::Caller)?;
        self.first.running()?;
        Ok(self.groups.arrange(arrangement).await)
    }

    async fn report(&self, group: GroupId) -> TransportResult<Report> {
        self.handler(group)?.report(group).await
    }

    async fn change(&self, request: ChangeRequest) -> TransportResult<Replies<ChangeReply>> {
        let handler = self.handler(request.group)?;
        handler.admit_change(&request)?;
        Ok(match request.change {
            Change::Hold { .. } | Change::Release => handler.instance.changer.serve(request).await,
            _ if request.group != 0 => {
                let reason = "the directory decides on the members of this group: change the cluster's nodes, or rebalance".to_owned();
                stream::iter([Ok(ChangeReply::Refused { reason, retry: false })]).boxed()
            }
            _ => self.groups.change_nodes(request),
        })
    }

    async fn hand_over(&self, request: HandOverRequest) -> TransportResult<HandOverReply> {
        self.handler(request.group)?.hand_over(request).await
    }

    async fn take_snapshot(&self, group: GroupId) -> TransportResult<u64> {
        self.handler(group)?.take_snapshot(group).await
    }

    async fn export(&self, group: GroupId) -> TransportResult<Replies<ExportPiece>> {
        self.handler(group)?.export(group).await
    }
}

/// Memory that one group takes in a [`GroupsReport`].
const REPORT_ITEM_BYTES: usize = 128;
