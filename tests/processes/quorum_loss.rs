//! Without a majority, a node acknowledges no command and answers no linearizable read.

use std::time::{Duration, Instant};

use lovebird_tests::harness::http::NoReply;
use lovebird_tests::harness::{Cluster, Freshness, Reply};

const TIMEOUT: Duration = Duration::from_millis(600);

/// An answer may come this long after its deadline, because the machine may be busy.
const SLACK: Duration = Duration::from_secs(3);

#[test]
#[ignore = "slow"]
fn a_leader_without_followers_acknowledges_nothing() {
    two_of_three_down(Survivor::Leader);
}

#[test]
#[ignore = "slow"]
fn a_follower_without_the_other_nodes_acknowledges_nothing() {
    two_of_three_down(Survivor::Follower);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Survivor {
    Leader,
    Follower,
}

fn two_of_three_down(survivor: Survivor) {
    let mut cluster = Cluster::start_shared(3, &[]);
    let (_, acknowledged) = cluster.propose(1, "x+=10");
    let leader = cluster.leader();
    let survivor = match survivor {
        Survivor::Leader => leader,
        Survivor::Follower => cluster.others(leader)[0],
    };
    // All nodes have applied the command, so a local read must see it.
    cluster.agree(&["x".to_owned()]);
    let down = cluster.others(survivor);
    for id in &down {
        cluster.node(*id).kill();
    }

    let mut unknown = 0;
    // The first round begins during the leader's lease. The second round begins after the election timeout.
    for _ in 0..2 {
        let reply = unavailable(|| cluster.http(survivor).statement_within("x+=1", TIMEOUT));
        if reply.text("outcome") == "unknown" {
            unknown += 1;
        }
        unavailable(|| cluster.http(survivor).statement_within("x?", TIMEOUT));
        unavailable(|| cluster.http(survivor).read("x", Freshness::Linearizable, TIMEOUT));
    }
    assert_eq!(
        cluster.node(survivor).stale("x").1,
        acknowledged,
        "a local read must show only committed commands"
    );

    cluster.node(down[0]).start();
    cluster.leader();
    let (_, value) = cluster.propose_with_retries(survivor, "x+=0");
    assert!(
        (acknowledged..=acknowledged + unknown).contains(&value),
        "x is {value}; {acknowledged} was acknowledged, and {unknown} more commands have an unknown outcome"
    );
    cluster.node(down[1]).start();
    cluster.leader();
    cluster.agree(&["x".to_owned()]);
}

/// Sends a request. The node must reply in time, with the outcome of the request and the matching status.
#[track_caller]
fn unavailable(request: impl FnOnce() -> Result<Reply, NoReply>) -> Reply {
    let started_at = Instant::now();
    let reply = request().unwrap();
    let taken = started_at.elapsed();
    assert!(
        matches!((reply.status, reply.text("outcome")), (503, "not-committed") | (504, "unknown")),
        "{reply:?}"
    );
    assert!(!reply.text("error").is_empty());
    assert!(taken <= TIMEOUT + SLACK, "the answer to a request of {TIMEOUT:?} took {taken:?}");
    reply
}
