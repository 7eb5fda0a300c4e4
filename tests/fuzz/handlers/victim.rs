//! The attacked cluster, and the checks of its honest client.

use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::{join_all, select_all};
use futures_util::{FutureExt, StreamExt, stream};
use lovebird::settings::Config;
use lovebird::testing::{Cluster, quick};
use lovebird::{Client, Read, Service};
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::identity::RaftId;
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::format::reply::{Reply, replies};
use lovebird_core::ports::transport::{Outcome, ProposalKind, ProposeOpen, ProposeRequest};
use lovebird_core::session::{EXPIRY_MS_MAX, Opened, Opening, Order};
use tokio::task::JoinSet;

use super::CALLS_MAX;
use super::call::Call;
use super::input::Input;
use super::requests::Facts;
use super::service::HONEST;

/// A cluster of three nodes, and its honest client. All methods panic if a check fails.
pub struct Victim<S> {
    cluster: Cluster<S>,
    writer: Client<S>,
    /// One client for each node.
    readers: [Client<S>; 3],
    /// Number of acknowledged commands of the honest client.
    acknowledged: u64,
    attacker_sessions: [u64; 2],
}

impl<S: Service<Proposal = String, Reply = u64, Query = (), Answer = u64> + Default> Victim<S> {
    /// Starts the cluster.
    pub async fn start() -> Self {
        let options = Config { snapshot_records: 200, keep_records: 50, ..quick() };
        let cluster = Cluster::start_with(3, options, |_| S::default()).await;
        let attacker_sessions =
            [open_session(&cluster, Order::Ordered).await, open_session(&cluster, Order::Unordered).await];
        let (writer, readers) = (cluster.client(), [1, 2, 3].map(|id| cluster.client_at("reader", &[id])));
        let mut victim = Victim { cluster, writer, readers, acknowledged: 0, attacker_sessions };
        victim.check().await;
        victim
    }

    /// Sends the requests that `input` describes. Then checks the cluster.
    pub async fn attack(&mut self, input: &[u8]) {
        let (facts, mut input, mut open) = (self.facts().await, Input(input), JoinSet::new());
        while !input.0.is_empty() && open.len() < CALLS_MAX {
            let call = Call::new(&mut input, facts);
            let node = self.cluster.node(call.to.node).endpoint();
            call.start(node, &mut open).await;
        }
        self.check().await;
        open.abort_all();
        while let Some(ended) = open.join_next().await {
            assert!(!ended.is_err_and(|error| error.is_panic()), "a handler has panicked");
        }
    }

    /// Checks that the attacks left nothing harmful on the disks: each node must survive a power failure. Then ends the cluster.
    pub async fn finish(mut self) {
        for id in self.cluster.ids() {
            self.cluster.kill(id).await;
            self.cluster.restart(id).await;
            self.check().await;
        }
        self.cluster.kill_all().await;
    }

    async fn check(&mut self) {
        self.acknowledged += 1;
        let served = async {
            let written = self.writer.propose(HONEST.to_owned()).await.expect("the honest client can write");
            assert_eq!(written.reply, self.acknowledged, "a command was lost or repeated");
            for read in join_all(self.readers.iter().map(|reader| reader.query((), Read::Linearizable))).await
            {
                let read = read.expect("every node answers a query");
                assert_eq!(read.answer, self.acknowledged, "a node gives a wrong answer");
            }
        };
        let stopped = select_all([1, 2, 3].map(|id| self.cluster.node(id).stopped().boxed_local()));
        tokio::select! {
            biased;
            (reason, index, _) = stopped => panic!("node {} has stopped: {reason}", index + 1),
            () = served => {}
        }
    }

    /// Waits until all nodes follow the same leader in the same term.
    async fn facts(&self) -> Facts {
        loop {
            let leader = self.cluster.leader().await;
            let all = [1, 2, 3].map(|id| self.cluster.node(id).status());
            let status = &all[0];
            if all.iter().all(|other| (other.leader, other.term) == (Some(leader), status.term)) {
                let mut members =
                    [0, 1, 2].map(|at| RaftId::new(status.members[at].id, status.members[at].incarnation));
                members.sort_by_key(|member| member.node != leader);
                return Facts {
                    cluster: status.cluster.id,
                    cluster_key: status.cluster.key,
                    members,
                    term: status.term,
                    last_entry: self.cluster.last_entry(leader).expect("the cluster is formed"),
                    last_index: status.last,
                    sessions: self.attacker_sessions,
                };
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Opens a session, and returns its id.
async fn open_session<S: Service>(cluster: &Cluster<S>, order: Order) -> u64 {
    let opening = Opening { name: String::new(), expiry_ms: EXPIRY_MS_MAX, order };
    let mut batch = BytesMut::new();
    push_record(&mut batch, Number::NONE, &Bincode::encode(&opening).expect("an opening is plain data"));
    let (kind, batch) = (ProposalKind::Openings, batch.freeze());
    let request = ProposeRequest {
        id: 1,
        is_divisible: false,
        kind,
        timeout_ms: 1000,
        codec: Bincode::ID,
        count: 1,
        batch,
    };
    for _ in 0..60 {
        let leader = cluster.node(cluster.leader().await).endpoint();
        let outcomes = leader.propose(ProposeOpen::default(), stream::iter([request.clone()]).boxed()).await;
        if let Some(Ok(reply)) = outcomes.expect("the leader runs").next().await
            && let Outcome::Committed { replies: batch, .. } = reply.outcome
            && let Some(Reply::Reply(opened)) = replies(batch).next()
            && let Ok(Opened::Session(session)) = Bincode::decode(&opened)
        {
            return session;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the new cluster opens no session");
}
