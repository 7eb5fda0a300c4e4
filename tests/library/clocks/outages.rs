//! The leases of the example survive an outage.

use std::time::{Duration, SystemTime};

use lovebird::{Context, StateMachine};
use lovebird_tests::in_memory::{ALL, Cluster, steady};
use tokio::time::sleep;

use super::service::{Command, Leases, Reply};

const LEASE: Duration = Duration::from_secs(5);

fn acquire() -> Command {
    Command::Acquire { lease: "printer".to_owned(), duration: LEASE }
}

#[derive(Clone, Copy, Debug)]
enum Outage {
    AllNodesAreDown,
    /// The leader stays, and leads again in the same term.
    TheFollowersAreDown,
}

#[tokio::test(start_paused = true)]
async fn after_each_kind_of_outage_a_holder_has_time_to_renew_its_lease() {
    for outage in [Outage::AllNodesAreDown, Outage::TheFollowersAreDown] {
        let mut cluster = Cluster::start_with(3, steady(), |_| Leases::default()).await;
        let client = cluster.client().with_timeout(LEASE * 2);
        assert!(matches!(client.propose(acquire()).await.unwrap().reply, Reply::Granted { .. }));

        let leader = cluster.leader().await;
        let down = match outage {
            Outage::AllNodesAreDown => ALL.to_vec(),
            Outage::TheFollowersAreDown => cluster.others(leader),
        };
        let term = cluster.node(leader).status().term;
        for id in &down {
            cluster.kill(*id).await;
        }
        if let Outage::TheFollowersAreDown = outage {
            // With the longer log, this node stays the leader.
            let own =
                cluster.node(leader).client().without_session().with_timeout(Duration::from_millis(100));
            own.propose(Command::Draw).await.unwrap_err();
        }
        sleep(LEASE * 6).await;
        for id in &down[1..] {
            cluster.restart(*id).await;
        }

        let reply = client.propose(acquire()).await.unwrap().reply;
        assert!(matches!(reply, Reply::Refused), "{outage:?}: {reply:?}");
        if let Outage::TheFollowersAreDown = outage {
            assert_eq!(cluster.node(leader).status().term, term);
        }
        // A holder that does not come back loses its lease.
        sleep(LEASE + Duration::from_millis(100)).await;
        let reply = client.propose(acquire()).await.unwrap().reply;
        assert!(matches!(reply, Reply::Granted { .. }), "{outage:?}: {reply:?}");
    }
}

#[test]
fn a_unit_test_can_give_a_service_a_new_leader() {
    let at = |index, time| Context::for_test(index, SystemTime::UNIX_EPOCH + time);
    for (term, is_held) in [(1, false), (2, true)] {
        let mut leases = Leases::default();
        leases.apply(&at(1, Duration::ZERO), acquire());
        leases.wake(&at(2, LEASE).with_term(term));
        assert_eq!(leases.query(&at(2, LEASE), "printer".to_owned()).is_some(), is_held);
    }
}
