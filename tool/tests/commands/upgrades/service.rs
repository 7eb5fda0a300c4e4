//! A service gets a new version, with another rule, a new command, timers and another layout of its snapshots.

#[path = "../../../../tests/extended/programs/points/new.rs"]
#[allow(unreachable_pub)]
mod new;
#[path = "../../../../tests/extended/programs/points/old.rs"]
#[allow(unreachable_pub)]
mod old;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird::{Client, Committed, ProposeError, Read, Service};
use lovebird_tests::harness::{WAIT_TIMEOUT, program};
use serde_json::json;
use tokio::task::JoinHandle;

use super::*;

type Balances = BTreeMap<String, u64>;

const ACCOUNTS: [&str; 3] = ["ann", "bob", "eve"];

/// One client of the old build for each account. Each client earns points without a pause, and must never get an error.
struct Load {
    clients: Vec<JoinHandle<Vec<Committed<u64>>>>,
    stop: Arc<AtomicBool>,
}

impl Load {
    fn start(deployment: &Deployment) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = ACCOUNTS.map(|account| {
            let (client, stop) = (client::<old::Points>(deployment), stop.clone());
            deployment.runtime.spawn(async move {
                let mut replies = Vec::new();
                // The last command begins after the request to stop, so each client sees the last version.
                let mut is_last = false;
                while !is_last {
                    is_last = stop.load(Ordering::SeqCst);
                    replies.push(client.propose(old::Command::Earn(account.to_owned())).await.unwrap());
                }
                replies
            })
        });
        Load { clients: clients.into(), stop }
    }

    /// Returns the replies of each client.
    fn stop(self, deployment: &Deployment) -> Vec<Vec<Committed<u64>>> {
        self.stop.store(true, Ordering::SeqCst);
        self.clients.into_iter().map(|client| deployment.runtime.block_on(client).unwrap()).collect()
    }
}

fn client<S: Service>(deployment: &Deployment) -> Client<S> {
    let _entered = deployment.runtime.enter();
    lovebird::connect("test", NODES.map(|id| address(&deployment.cluster, id))).with_timeout(WAIT_TIMEOUT)
}

/// Reads the balances from the replica of one node, and returns them with their log index.
fn balances(deployment: &Deployment, id: u64) -> (u64, Balances) {
    let _entered = deployment.runtime.enter();
    // A client from `connect` would find the other nodes, and could ask them instead.
    let transport = lovebird_transport::GrpcTransport::new();
    let client = Client::<old::Points>::over(&transport, [address(&deployment.cluster, id).to_owned()]);
    let read = deployment.runtime.block_on(client.with_timeout(WAIT_TIMEOUT).query((), Read::Linearizable));
    read.map(|read| (read.index, read.answer)).unwrap()
}

fn promise(deployment: &Deployment, account: &str, delay: Duration) -> Result<Committed<u64>, ProposeError> {
    let command = new::Command::Promise(account.to_owned(), delay);
    deployment.runtime.block_on(client::<new::Points>(deployment).propose(command))
}

/// Checks that version 1 is in force and held, and which version of the service each node supports.
#[track_caller]
fn assert_held(deployment: &Deployment, supported: [u32; 3]) {
    let versions = deployment.versions();
    assert_eq!((&versions["in_force"]["service"], &versions["hold"]), (&json!(1), &json!(1)), "{versions}");
    let found = [0, 1, 2].map(|at| &versions["members"][at]["supported"]["service"]);
    assert_eq!(json!(found), json!(supported), "{versions}");
}

/// Checks that the leader refuses the new command, and returns the reason.
#[track_caller]
fn refusal_of_new_command(deployment: &Deployment) -> String {
    match promise(deployment, "too early", Duration::ZERO) {
        Err(ProposeError::NotCommitted { reason, .. }) => reason,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

/// Checks that each reply adds exactly 1 point before the switch, and exactly 10 points after it. So no command is lost or doubled. The
/// switch must be at the same log index for all clients, after `held_until` and before `in_force_at`.
fn check_replies(replies: &[Vec<Committed<u64>>], held_until: u64, in_force_at: u64) {
    let mut earned = BTreeMap::new();
    for (account, replies) in ACCOUNTS.iter().zip(replies) {
        let mut balance = 0;
        for Committed { index, reply } in replies {
            assert!(*reply > balance, "{account} had {balance} points, and {reply} at log index {index}");
            assert_eq!(earned.insert(*index, reply - balance), None, "two commands have log index {index}");
            balance = *reply;
        }
    }
    assert_eq!(earned.values().copied().collect::<BTreeSet<u64>>(), BTreeSet::from([1, 10]));
    let last_old = *earned.iter().rfind(|(_, points)| **points == 1).unwrap().0;
    let first_new = *earned.iter().find(|(_, points)| **points == 10).unwrap().0;
    assert!(
        held_until <= last_old && last_old < first_new && last_old < in_force_at,
        "version 1 was held until {held_until} and ended at {last_old}; version 2 began at {first_new} and was seen at {in_force_at}"
    );
}

/// Upgrades all nodes under a hold, and rolls all of them back.
fn upgrade_and_roll_back(deployment: &mut Deployment, old: &Build, new: &Build) {
    deployment.switch(1, new);
    deployment.switch(2, new);
    assert_held(deployment, [2, 2, 1]);
    deployment.lead(3);
    refusal_of_new_command(deployment);
    deployment.catch_up_by_snapshot(3, old);
    deployment.switch(3, new);
    for id in NODES {
        deployment.lead(id);
        let reason = refusal_of_new_command(deployment);
        assert!(reason.contains("version 2"), "{reason}");
    }
    assert_held(deployment, [2, 2, 2]);

    deployment.switch(1, old);
    deployment.switch(2, old);
    deployment.catch_up_by_snapshot(3, new);
    deployment.switch(3, old);
    assert_held(deployment, [1, 1, 1]);
}

#[test]
#[ignore = "slow"]
fn a_service_is_upgraded_under_a_hold_rolled_back_and_upgraded_for_good() {
    let [old, new] =
        ["--build old", "--build new"].map(|flags| Build { program: program::named("points"), flags });
    let mut deployment = Deployment::start(&old);
    let load = Load::start(&deployment);
    run(&deployment.tool("versions --hold 1")).done();
    upgrade_and_roll_back(&mut deployment, &old, &new);

    NODES.into_iter().for_each(|id| deployment.switch(id, &new));
    assert_held(&deployment, [2, 2, 2]);
    let (held_until, held) = balances(&deployment, 1);
    assert!(held.keys().eq(ACCOUNTS), "a timer or a new command has run during the hold: {held:?}");
    run(&deployment.tool("versions --release")).done();
    for id in NODES {
        deployment.wait_for(id, "has version 2", |status| status.versions.service == 2);
    }
    let refused = run(&deployment.tool("versions --hold 1")).refused();
    assert!(refused.contains("version 2 is already in force, and a cluster cannot go back"), "{refused}");
    until("the first timer has run", || balances(&deployment, 1).1.remove("welcome"));
    let in_force_at = promise(&deployment, "next year", Duration::from_secs(365 * 24 * 3600)).unwrap().index;
    assert_eq!(promise(&deployment, "soon", Duration::from_millis(50)).unwrap().reply, 2);
    until("the promise is kept", || (balances(&deployment, 1).1["soon"] == 100).then_some(()));

    // The old build meets version 2 first in its log, and then in its snapshot. It leaves the directory fit for the new build.
    let reason = "version 2 of the service, and this build supports 1";
    deployment.stop(3);
    deployment.assert_outdated(3, &old, reason);
    deployment.resume(3, &new);
    deployment.catch_up_by_snapshot(3, &new);
    deployment.stop(3);
    deployment.assert_outdated(3, &old, reason);
    deployment.resume(3, &new);

    let replies = load.stop(&deployment);
    check_replies(&replies, held_until, in_force_at);
    let earned = ACCOUNTS.into_iter().zip(replies.iter().map(|replies| replies.last().unwrap().reply));
    let all = earned.chain([("welcome", 1), ("soon", 100), ("next year", 0)]);
    let expected: Balances = all.map(|(account, points)| (account.to_owned(), points)).collect();
    // Besides the commands of the load, the log has two promises and two wakes.
    let records = replies.iter().map(|replies| replies.len() as u64).sum::<u64>() + 4;
    for id in NODES {
        assert_eq!(balances(&deployment, id), (records, expected.clone()), "node {id}");
    }
    println!("measured: {records} records");
}
