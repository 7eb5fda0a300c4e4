//! A voter that granted a lease to the leader must respect this lease even after a restart, and whatever its own election timeout is.

use std::time::Duration;

use lovebird::Read;
use lovebird::settings::Config;
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::{Route, VoteReply, VoteRequest};
use tokio::time::{Instant, sleep};

use lovebird_tests::in_memory::{Cluster, LONG, Sum, quick};
use lovebird_tests::network::{Fault, Firewall};

const ELECTION: Duration = Duration::from_secs(1);

/// Asks node `to` whether it would vote for node `from` (pre-vote). The request claims an up-to-date log and a later term.
async fn would_vote(cluster: &Cluster<Sum>, from: u64, to: u64, leadership_transfer: bool) -> VoteReply {
    // In this cluster, the number of a node's first incarnation equals the node's id.
    let id = |node| RaftId::new(node, node);
    let route = Route {
        cluster_key: 0,
        cluster: ClusterId::of("in memory", &cluster.ids().into_iter().collect()),
        group: 0,
        from: id(from),
        to: id(to),
    };
    let vote = Vote { term: 100, node: id(from), committed: false };
    let request = VoteRequest { vote, last: cluster.last_entry(to), leadership_transfer, runs: Vec::new() };
    let endpoint = cluster.node(to).endpoint();
    match leadership_transfer {
        false => endpoint.pre_vote(route, request).await.unwrap(),
        true => endpoint.vote(route, request).await.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_voter_refuses_other_candidates_until_its_lease_has_ended() {
    let options = Config { election: ELECTION, ..quick() };
    let mut cluster = Cluster::start_with(3, options, Sum::for_node).await;
    let leader = cluster.leader().await;
    cluster.client_at("client", &cluster.ids()).propose(1).await.unwrap();
    cluster.applied(1).await;
    let [restarts, other] = cluster.others(leader)[..] else { unreachable!() };
    cluster.kill(restarts).await;
    // Isolates both other nodes, so that nobody renews the lease.
    cluster.isolate(leader);
    cluster.isolate(other);
    let restarted = Instant::now();
    cluster.restart(restarts).await;
    let granted = would_vote(&cluster, other, restarts, false).await.granted;
    // On a busy machine the answer may come after the lease has ended. An answer after the end of the lease proves nothing.
    assert!(!granted || restarted.elapsed() > ELECTION, "the voter forgot its lease");
    // Now the former leader itself asks for a vote. This shows that it no longer leads, so the voter ignores the former leader's lease.
    assert!(would_vote(&cluster, leader, restarts, false).await.granted);
    let ended = async {
        while !would_vote(&cluster, other, restarts, false).await.granted {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LONG, ended).await.expect("the lease should end");
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn restarted_voter_votes_at_once_when_its_leader_hands_over() {
    let options = Config { election: ELECTION, ..quick() };
    let mut cluster = Cluster::start_with(3, options, Sum::for_node).await;
    let leader = cluster.leader().await;
    let [restarts, other] = cluster.others(leader)[..] else { unreachable!() };
    cluster.kill(restarts).await;
    cluster.isolate(leader);
    cluster.isolate(other);
    cluster.restart(restarts).await;
    assert!(would_vote(&cluster, other, restarts, true).await.granted);
    cluster.kill_all().await;
}

/// The followers get a shorter election timeout than their leader, as in a rolling change. Then the leader is cut off.
#[tokio::test(start_paused = true)]
async fn a_lease_read_is_fresh_although_the_followers_have_a_shorter_election_timeout() {
    let timeout =
        |ms| Config { heartbeat: Duration::from_millis(20), election: Duration::from_millis(ms), ..quick() };
    for (leaders_ms, followers_ms, is_fast) in [(10_000, 500, true), (3_000, 600, false), (500, 100, false)] {
        let mut cluster = Cluster::new(3, Sum::for_node).with_config(timeout(leaders_ms));
        cluster.config.has_fast_failover = is_fast;
        let mut cluster = cluster.started().await;
        cluster.make_leader(1).await;
        cluster.config = timeout(followers_ms);
        for follower in [2, 3] {
            cluster.kill(follower).await;
            cluster.restart(follower).await;
            sleep(ELECTION).await;
        }
        cluster.make_leader(1).await;
        let writer = cluster.client_at("writer", &[2, 3]);
        let reader = cluster.node(1).client().with_timeout(Duration::from_millis(100));
        writer.propose(1).await.unwrap();
        assert_eq!(reader.query((), Read::Lease).await.unwrap().answer, 1);

        cluster.isolate(1);
        cluster.leader_among(&[2, 3]).await;
        assert_eq!(writer.propose(1).await.unwrap().reply, 2);
        let read = reader.query((), Read::Lease).await.map(|answered| answered.answer);
        assert!(read.is_err(), "{leaders_ms} ms and {followers_ms} ms: {read:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_restarts_with_a_shorter_election_timeout_keeps_the_lease_of_its_last_run() {
    let (firewall, network) =
        Firewall::closed(Fault::Loss, |message| matches!(message.kind, "append" | "pre-vote" | "lease"));
    firewall.open();
    let mut cluster = Cluster::start_on(network, 3, Config::default(), Sum::for_node).await;
    cluster.make_leader(1).await;
    cluster.client().propose(1).await.unwrap();
    cluster.applied(1).await;
    // The peers answer the starting node, so that it need not wait. But nobody renews the lease, or names its length.
    firewall.close();
    cluster.kill(2).await;
    cluster.config = Config { election: Duration::from_millis(100), ..quick() };
    let restarted = Instant::now();
    cluster.restart(2).await;
    while !would_vote(&cluster, 3, 2, false).await.granted {
        assert!(restarted.elapsed() < ELECTION, "the lease should end");
        sleep(Duration::from_millis(10)).await;
    }
    assert!(restarted.elapsed() >= Config::default().election, "{:?}", restarted.elapsed());
}
