//! Sends messages to all nodes, with extreme values in every field. Meanwhile, the nodes must still serve an honest client.
//!
//! All values are drawn from a seed. `LOVEBIRD_SEED` sets the seed, and `LOVEBIRD_MESSAGES` sets the number of messages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt};
use futures_util::{FutureExt, future::join_all};
use lovebird::{Model, Read};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::identity::{ClusterId, ClusterName, RaftId};
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::metadata_store::Run;
use lovebird_core::ports::snapshot_store::SnapshotId;
use lovebird_core::ports::transport::*;

use lovebird_tests::in_memory::{Cluster, Sum, quick};

/// Number of callers that send at the same time.
const CALLERS: u64 = 8;

/// A caller's timeout for an answer.
const SOON: Duration = Duration::from_millis(20);

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// Draws random contents for messages (SplitMix64: Steele, Lea, Flood, OOPSLA 2014).
struct Draw(u64);

impl Draw {
    fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    fn one_of<T: Clone>(&mut self, all: &[T]) -> T {
        all[(self.bits() % all.len() as u64) as usize].clone()
    }

    fn yes(&mut self) -> bool {
        self.bits().is_multiple_of(2)
    }

    fn u64(&mut self) -> u64 {
        self.one_of(&[0, 1, 2, 1 << 31, 1 << 62, 1 << 63, u64::MAX - 1, u64::MAX])
    }

    fn u32(&mut self) -> u32 {
        self.one_of(&[0, 1, 2, 1 << 16, 1 << 31, u32::MAX])
    }

    fn text(&mut self) -> String {
        self.one_of(&["", " ", "\0", "nobody:1", "[::]:99999", "ä"]).repeat(self.one_of(&[1, 5000]))
    }

    fn bytes(&mut self) -> Bytes {
        let mut record = BytesMut::new();
        // The honest client has a small session id. These messages never use this id, because anybody who knows a session id can send
        // commands in this session.
        let session = self.one_of(&[0, 1 << 62, u64::MAX]);
        let number = Number { session, sequence: self.u64() >> 16, window: self.u32() as u16 };
        push_record(&mut record, number, &[self.bits() as u8]);
        let length = self.one_of(&[1, 4, 20, 1 << 20]);
        self.one_of(&[Bytes::new(), vec![0; length].into(), vec![0xff; length].into(), record.freeze()])
    }

    fn raft_id(&mut self) -> RaftId {
        RaftId::new(self.u64(), self.u64())
    }

    fn entry_id(&mut self) -> Option<EntryId> {
        self.yes().then(|| EntryId::new(self.u64(), self.u64()))
    }

    fn runs(&mut self) -> Vec<Run> {
        let count = self.one_of(&[0, 1, 3, 10_000]);
        (0..count).map(|_| Run { number: self.u64(), token: self.u64() }).collect()
    }

    /// The vote of a node that claims to be the leader. The vote never has a plausible term. With a plausible term, the vote could be equal
    /// to the real leader's vote, and no member could detect the forgery.
    fn leader(&mut self, from: RaftId) -> Vote {
        let term = self.one_of(&[0, 1 << 62, 1 << 63, u64::MAX]);
        Vote { term, committed: !self.bits().is_multiple_of(4), ..self.candidate(from) }
    }

    fn candidate(&mut self, from: RaftId) -> Vote {
        let node = if !self.bits().is_multiple_of(4) { from } else { self.raft_id() };
        Vote { term: self.u64(), node, committed: self.bits().is_multiple_of(4) }
    }

    fn entry(&mut self) -> Entry {
        let kinds = [EntryKind::Blank, EntryKind::Barrier, EntryKind::Commands, EntryKind::Membership];
        let mut entry = Entry::new(self.one_of(&kinds), self.bytes());
        let header = &mut entry.header;
        (header.term, header.raft_index, header.first_index) = (self.u64(), self.u64(), self.u64());
        (header.record_count, header.time, header.fence.position) = (self.u32(), self.u64(), self.u64());
        entry
    }

    fn change(&mut self) -> Change {
        let (node, address) = (self.u64(), self.text());
        match self.bits() % 6 {
            0 => Change::Add { node, address, standing: self.one_of(&[Standing::Voter, Standing::Learner]) },
            1 => Change::Promote { node },
            2 => Change::Remove { node },
            3 => Change::Replace { old: self.u64(), node, address },
            4 => Change::Move { node, address },
            _ => Change::Voters { nodes: BTreeSet::from([node, self.u64()]) },
        }
    }
}

/// A stream of a few random requests. After the last request, the stream ends or stays open.
fn requests<T: Send + 'static>(
    draw: &mut Draw,
    mut one: impl FnMut(&mut Draw) -> T,
) -> BoxStream<'static, T> {
    let all: Vec<T> = (0..draw.one_of(&[0, 1, 5])).map(|_| one(draw)).collect();
    match draw.yes() {
        true => stream::iter(all).boxed(),
        false => stream::iter(all).chain(stream::pending()).boxed(),
    }
}

/// Waits briefly for some replies and then drops the stream.
async fn follow<T>(opening: impl Future<Output = TransportResult<Replies<T>>>) {
    if let Ok(Ok(mut replies)) = tokio::time::timeout(SOON, opening).await {
        for _ in 0..3 {
            let Ok(Some(_)) = tokio::time::timeout(SOON, replies.next()).await else { return };
        }
    }
}

async fn call<T>(call: impl Future<Output = TransportResult<T>>) {
    // The answer does not matter.
    let _ = tokio::time::timeout(SOON, call).await;
}

/// Sends a message that a client or an operator could send.
async fn as_client(node: &dyn Endpoint, draw: &mut Draw) {
    let group = if draw.yes() { 0 } else { draw.u32() };
    let cluster = ClusterName(if draw.yes() { 0 } else { draw.u64() });
    match draw.bits() % 7 {
        0 => {
            let open = ProposeOpen { cluster, group, forwarded: draw.yes(), incarnation: 0 };
            let proposals = requests(draw, |draw| ProposeRequest {
                id: draw.u64(),
                kind: draw.one_of(&[ProposalKind::Commands, ProposalKind::Openings]),
                timeout_ms: draw.u64(),
                codec: draw.one_of(&[1, 1, 0, u8::MAX]),
                count: draw.u32(),
                batch: draw.bytes(),
            });
            follow(node.propose(open, proposals)).await;
        }
        1 => {
            let queries = requests(draw, |draw| {
                let parts = (0..draw.one_of(&[0, 1, 3, 10_000])).map(|_| QueryPart {
                    confirm: draw.one_of(&[Some(Confirm::Quorum), Some(Confirm::Lease), None]),
                    at_least: draw.u64(),
                    timeout_ms: draw.u64(),
                    count: draw.u32(),
                });
                let parts = parts.collect();
                QueryRequest { id: draw.u64(), parts, batch: draw.bytes() }
            });
            follow(node.query(QueryOpen { cluster, group }, queries)).await;
        }
        2 => {
            let if_purged = draw.one_of(&[IfPurged::Tell, IfPurged::SendState]);
            follow(node.subscribe(SubscribeRequest {
                cluster,
                group,
                from: draw.u64(),
                if_purged,
                incarnation: 0,
            }))
            .await;
        }
        3 => call(node.status(group)).await,
        4 => {
            // Never uses the version of the current membership. Otherwise the change could succeed, because anybody may change the members.
            let expected = Some(MembershipVersion { term: draw.u64(), raft_index: draw.u64() | 1 << 61 });
            let request = ChangeRequest {
                group,
                change: draw.change(),
                expected,
                forwarded: draw.yes(),
                incarnation: 0,
            };
            follow(node.change(request)).await;
        }
        5 => {
            let request =
                HandOverRequest { group, to: Some(draw.u64()), forwarded: draw.yes(), incarnation: 0 };
            call(node.hand_over(request)).await;
        }
        _ => follow(node.export(group)).await,
    }
}

/// Sends a message that another node could send on this route.
async fn as_node(node: &dyn Endpoint, draw: &mut Draw, route: Route) {
    match draw.bits() % 7 {
        0 => {
            let appends = requests(draw, |draw| AppendRequest {
                vote: draw.leader(route.from),
                previous: draw.entry_id(),
                entries: (0..draw.one_of(&[0, 1, 3])).map(|_| draw.entry()).collect(),
                committed: draw.entry_id(),
                acknowledged: draw.entry_id(),
                held: draw.entry_id(),
                log_time_ns: draw.u64(),
            });
            follow(node.append(route, appends)).await;
        }
        kind @ (1 | 2) => {
            let (vote, last) = (draw.candidate(route.from), draw.entry_id());
            let request = VoteRequest { vote, last, leadership_transfer: draw.yes(), runs: draw.runs() };
            match kind {
                1 => call(node.vote(route, request)).await,
                _ => call(node.pre_vote(route, request)).await,
            }
        }
        3 => {
            let last = EntryId::new(draw.u64(), draw.u64());
            let id = SnapshotId { last, length: draw.u64(), checksum: draw.u32() };
            let chunks = requests(draw, |draw| SnapshotChunk { offset: draw.u64(), bytes: draw.bytes() });
            follow(node.snapshot(route, SnapshotOffer { vote: draw.leader(route.from), id }, chunks)).await;
        }
        4 => {
            let (from_leader, to) = (draw.leader(route.from), draw.one_of(&[route.to, route.from]));
            call(node.transfer(route, TransferRequest { from_leader, to, last: draw.entry_id() })).await;
        }
        5 => {
            let model = draw.one_of(&[Model::StateMachine, Model::PrimaryBackup]);
            let cluster = if draw.yes() { route.cluster } else { ClusterId(draw.u64()) };
            let from = if draw.yes() { route.from } else { draw.raft_id() };
            let (runs, claim, members_at) = (draw.runs(), draw.u64(), draw.entry_id());
            let (cluster_key, takes_part) = (draw.u64(), draw.yes());
            let hello = Hello { cluster, cluster_key, from, model, members_at, runs, claim, takes_part };
            call(node.hello(hello)).await;
        }
        _ => call(node.read_index(route, draw.one_of(&[Confirm::Quorum, Confirm::Lease]))).await,
    }
}

/// Lets several callers send random messages to all nodes, while an honest client writes and reads.
async fn beside_an_honest_client<F>(send: impl Fn(Arc<dyn Endpoint>, Status, Draw) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut cluster = Cluster::start_with(3, quick(), |_| Sum::default()).await;
    cluster.leader().await;
    let client = cluster.client_at("client", &cluster.ids());
    client.propose(0).await.unwrap();
    let seed = setting("LOVEBIRD_SEED", 1);
    println!("LOVEBIRD_SEED={seed}");
    let callers = (0..CALLERS).map(|caller| {
        let id = 1 + caller % 3;
        let node = cluster.network.transport(&format!("stranger-{caller}")).endpoint(&cluster.address(id));
        tokio::spawn(send(node, cluster.node(id).status(), Draw(seed << 8 | caller)))
    });
    let callers = tokio::spawn(join_all(callers.collect::<Vec<_>>()));
    let mut sum = 0;
    while !callers.is_finished() {
        sum += 1;
        // Strangers can write, too, so the sum may be higher than the number of this client's commands.
        assert!(client.propose(1).await.unwrap().reply >= sum);
        assert!(client.query((), Read::Linearizable).await.unwrap().answer >= sum);
    }
    callers.await.unwrap().into_iter().for_each(Result::unwrap);
    for id in cluster.ids() {
        let stopped = cluster.node(id).stopped().now_or_never();
        assert!(stopped.is_none(), "node {id} has stopped: {stopped:?}");
    }
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_honest_client_is_served_despite_extreme_messages_from_strangers() {
    let messages = setting("LOVEBIRD_MESSAGES", 400);
    beside_an_honest_client(move |node, _, mut draw| async move {
        for _ in 0..messages / CALLERS {
            match draw.bits() % 3 {
                0 => {
                    let (cluster, cluster_key, group) = (ClusterId(draw.u64()), draw.u64(), draw.u32());
                    let (from, to) = (draw.raft_id(), draw.raft_id());
                    let route = Route { cluster, cluster_key, group, from, to };
                    as_node(&*node, &mut draw, route).await;
                }
                _ => as_client(&*node, &mut draw).await,
            }
        }
    })
    .await;
}

/// The sender claims to be a node that is not a member. If the sender claimed to be a member, the nodes could not detect the forgery.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_honest_client_is_served_despite_extreme_messages_from_an_unknown_node() {
    let messages = setting("LOVEBIRD_MESSAGES", 400);
    beside_an_honest_client(move |node, status, mut draw| async move {
        let member = status.members.iter().find(|member| member.id == status.id).unwrap();
        let (from, to) = (RaftId::new(99, 1), RaftId::new(member.id, member.incarnation));
        let route = Route { cluster: status.cluster.id, cluster_key: 0, group: 0, from, to };
        for _ in 0..messages / CALLERS {
            as_node(&*node, &mut draw, route).await;
        }
    })
    .await;
}
