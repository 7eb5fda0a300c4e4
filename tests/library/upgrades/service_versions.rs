//! A cluster whose nodes run different builds, which know different commands.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use lovebird::clients::{Cause, ClientOptions};
use lovebird::operations::{Change, Standing};
use lovebird::security::{Action, Caller, Denied};
use lovebird::settings::Config;
use lovebird::status::{Health, Stopped, Versions};
use lovebird::{Client, FailedRecords, OnceKey, ProposeError, Read};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::transport::{Transport, TransportError, calls};
use lovebird_tests::in_memory::{ALL, Cluster, operator, quick, steady, stop_reason, until};
use lovebird_tests::network::{Fault, Firewall};
use lovebird_transport::MemoryNetwork;

use super::builds::Build::{self, Newer, Older, SameVersion, Timed, TimedTooEarly};
use super::builds::{AddAndSet, Command};
use super::trees::{Tree, Trees};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Uses a long election timeout, because the answer to a command depends on the build of the leader.
async fn start(builds: [Build; 3]) -> Cluster<Build> {
    start_on(MemoryNetwork::new(), steady(), builds).await
}

async fn start_on(network: MemoryNetwork, options: Config, builds: [Build; 3]) -> Cluster<Build> {
    Cluster::start_on(network, 3, options, move |id| builds[id as usize - 1]).await
}

/// Shuts a node down. The nodes that start from now on run `build`.
async fn stop_for(cluster: &mut Cluster<Build>, id: u64, build: Build) {
    cluster.shut_down(id).await;
    cluster.set_service(move |_| build);
}

async fn restart_with(cluster: &mut Cluster<Build>, id: u64, build: Build) {
    stop_for(cluster, id, build).await;
    cluster.restart(id).await;
}

fn client(cluster: &Cluster<Build>, ids: &[u64]) -> Client<Build> {
    cluster.client_at("client", ids).with_timeout(TIMEOUT)
}

fn refused<T: Debug>(outcome: Result<T, ProposeError>) -> String {
    match outcome {
        Err(ProposeError::NotCommitted { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

async fn await_version(cluster: &Cluster<Build>, id: u64, service: u32) {
    let versions = Versions::supported(service);
    until("the version is in force", || (cluster.node(id).status().versions == versions).then_some(())).await;
}

async fn sum(cluster: &Cluster<Build>, id: u64) -> u64 {
    cluster.node(id).client().with_timeout(TIMEOUT).query((), Read::Linearizable).await.unwrap().answer
}

async fn troubles_when_parked(cluster: &Cluster<Build>, id: u64) -> String {
    until("the replica parks", || (cluster.node(id).health() == Health::Stopped).then_some(())).await;
    let reader = cluster.client_at("reader", &[id]).with_timeout(Duration::from_secs(1));
    assert!(reader.query((), Read::Stale).await.is_err());
    operator(cluster, &[id]).reports().await.remove(0).1.unwrap().troubles.join("\n")
}

async fn change(cluster: &Cluster<Build>, change: Change) -> Result<(), String> {
    cluster.operator().change(change, None, drop).await.map(drop).map_err(|error| error.to_string())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_command_is_refused_until_all_nodes_are_upgraded_and_old_records_keep_their_meaning() {
    let mut cluster = start([Newer, Newer, Older]).await;
    let client = client(&cluster, &[1, 2]);
    assert_eq!(client.propose(Command::Add(5)).await.unwrap().reply, 5);
    // A leader with the older build would give another reason: it cannot decode the command.
    cluster.make_leader(1).await;
    let reason = refused(client.propose(Command::Set(10)).await);
    assert!(reason.contains("needs version 2 of the service, and version 1 is in force"), "{reason}");
    assert_eq!((sum(&cluster, 1).await, sum(&cluster, 3).await), (5, 5));

    restart_with(&mut cluster, 3, Newer).await;
    await_version(&cluster, 3, 2).await;
    assert_eq!(client.propose(Command::Set(10)).await.unwrap().reply, 10);
    assert_eq!(client.propose(Command::Add(1)).await.unwrap().reply, 12);

    // Node 2 replays the whole log with a build that knows both versions.
    restart_with(&mut cluster, 2, Newer).await;
    for id in ALL {
        assert_eq!(sum(&cluster, id).await, 12);
    }
    // The old build stops, because the log has a newer version now. The other nodes continue.
    stop_for(&mut cluster, 3, Older).await;
    match cluster.start_again(3, IfEmpty::Form).await {
        Ok(()) => {
            let stopped = stop_reason(cluster.node(3)).await;
            assert!(matches!(stopped, Stopped::Outdated(_)), "{stopped}");
            assert!(stopped.to_string().ends_with("this build supports 1: upgrade this node"), "{stopped}");
            cluster.shut_down(3).await;
        }
        Err(error) => assert!(error.to_string().contains("upgrade"), "{error}"),
    }
    assert_eq!(client.propose(Command::Add(1)).await.unwrap().reply, 14);
    cluster.set_service(|_| Newer);
    cluster.restart(3).await;
    assert_eq!(sum(&cluster, 3).await, 14);
}

#[tokio::test(start_paused = true)]
async fn a_replica_parks_at_a_committed_command_that_it_cannot_decode() {
    let mut cluster = start([SameVersion, SameVersion, Older]).await;
    cluster.make_leader(1).await;
    let client = client(&cluster, &[1, 2]);
    client.propose(Command::Add(5)).await.unwrap();
    client.propose(Command::Set(10)).await.unwrap();
    let troubles = troubles_when_parked(&cluster, 3).await;
    assert!(troubles.contains("cannot decode record 2"), "{troubles}");
    restart_with(&mut cluster, 3, SameVersion).await;
    assert_eq!(sum(&cluster, 3).await, 10);
}

#[tokio::test(start_paused = true)]
async fn a_new_build_that_cannot_decode_an_old_record_stays_up_and_waits_for_an_operator() {
    for failed_records in [None, Some(FailedRecords::skip())] {
        let options = Config { failed_records, ..steady() };
        let mut cluster = start_on(MemoryNetwork::new(), options, [SameVersion; 3]).await;
        cluster.make_leader(1).await;
        let client = client(&cluster, &[1, 2]);
        client.propose(Command::Add(5)).await.unwrap();
        client.propose(Command::Set(10)).await.unwrap();
        cluster.applied(2).await;
        cluster.config.build = 7;
        restart_with(&mut cluster, 3, Older).await;
        assert_eq!(client.propose(Command::Add(1)).await.unwrap().reply, 11);
        // A copy of another state would hide the fault of this build.
        tokio::time::sleep(Duration::from_secs(10)).await;
        let troubles = troubles_when_parked(&cluster, 3).await;
        assert!(troubles.contains("cannot decode record 2") && troubles.contains("go back"), "{troubles}");
        assert_eq!(cluster.node(3).status().last, 3, "it still stores the log");

        cluster.operator().repair(&cluster.network.transport("operator"), 3).await.unwrap();
        assert_eq!(client.propose(Command::Add(1)).await.unwrap().reply, 12);
        assert_eq!(sum(&cluster, 3).await, 12);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_an_older_build_cannot_be_added() {
    let mut cluster = start([Newer; 3]).await;
    await_version(&cluster, 1, 2).await;
    cluster.set_service(|_| Older);
    cluster.join(4).await;
    let add = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Voter };
    let error = change(&cluster, add).await.unwrap_err();
    assert!(error.contains("node 4 runs an older build") && error.contains("Upgrade it first"), "{error}");
}

/// A leader without a lease cannot write the version entry. If the leader continues to lead in the same term, it must try again.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_version_that_was_refused_once_takes_effect_later() {
    // While the firewall is closed, nodes can neither replicate nor vote.
    let (firewall, network) = Firewall::closed(Fault::Loss, |sending| {
        sending.kind.starts_with("append") || sending.kind.contains("vote")
    });
    firewall.open();
    let mut cluster = start_on(network, quick(), [Newer, Older, Older]).await;
    await_version(&cluster, 1, 1).await;
    cluster.make_leader(1).await;
    stop_for(&mut cluster, 2, Newer).await;
    stop_for(&mut cluster, 3, Newer).await;
    firewall.close();
    cluster.restart(2).await;
    cluster.restart(3).await;
    // Waits long enough for both nodes to tell the leader which versions they support.
    tokio::time::sleep(Duration::from_secs(1)).await;
    firewall.open();
    await_version(&cluster, 1, 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_command_may_be_large_but_not_deeply_nested() {
    const MANY: u64 = 2_200_000;
    let cluster = Cluster::start_with(1, quick(), |_| Trees::default()).await;
    let client = cluster.client_at("client", &[1]);
    assert_eq!(client.propose(Tree::new(0, MANY)).await.unwrap().reply, MANY);
    assert_eq!(client.query(MANY, Read::Linearizable).await.unwrap().answer.1.len() as u64, MANY);
    let reason = refused(client.propose(Tree::new(1000, 0)).await);
    assert!(reason.contains("nested too deeply"), "{reason}");
    let committed = client.propose(Tree::new(0, 1)).await.unwrap();
    assert_eq!((committed.index, committed.reply), (2, MANY + 1));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_hold_survives_snapshots_and_restarts_and_keeps_the_way_back_open_until_it_is_released() {
    let options = Config { snapshot_records: 1, keep_records: 0, ..quick() };
    let mut cluster = start_on(MemoryNetwork::new(), options, [Older; 3]).await;
    await_version(&cluster, 1, 1).await;
    change(&cluster, Change::Hold { version: 1 }).await.unwrap();
    let client = client(&cluster, &[1, 2, 3]);
    client.propose(Command::Add(5)).await.unwrap();
    until("all snapshots have the hold", || {
        ALL.iter().all(|id| cluster.node(*id).status().snapshot == 1).then_some(())
    })
    .await;

    for id in ALL {
        restart_with(&mut cluster, id, Newer).await;
    }
    // Each leader tries to raise the version as soon as it leads.
    for id in 1..=3 {
        cluster.make_leader(id).await;
        assert_eq!(client.propose(Command::Add(1)).await.unwrap().reply, 5 + id);
        let status = cluster.node(id).status();
        assert_eq!((status.hold, status.supported), (Some(1), Some(Versions::supported(2))));
    }
    assert!(refused(client.propose(Command::Set(10)).await).contains("needs version 2"));

    restart_with(&mut cluster, 3, Older).await;
    assert_eq!(sum(&cluster, 3).await, 8);
    restart_with(&mut cluster, 3, Newer).await;

    change(&cluster, Change::Release).await.unwrap();
    await_version(&cluster, 3, 2).await;
    assert_eq!(cluster.node(3).status().hold, None);
    assert_eq!(client.propose(Command::Add(1)).await.unwrap().reply, 10);
    let reason = change(&cluster, Change::Hold { version: 1 }).await.unwrap_err();
    assert!(reason.contains("version 2 is already in force"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn new_timers_wait_for_their_version() {
    let mut cluster = start([Timed, Timed, Older]).await;
    await_version(&cluster, 1, 1).await;
    cluster.make_leader(1).await;
    let client = client(&cluster, &[1, 2]);
    client.propose(Command::Add(1)).await.unwrap();
    assert_eq!(client.propose(Command::Add(1)).await.unwrap().reply, 2);
    restart_with(&mut cluster, 3, Timed).await;
    await_version(&cluster, 3, 2).await;
    assert_eq!(client.propose(Command::Add(1)).await.unwrap().reply, 101);
}

#[tokio::test(start_paused = true)]
async fn a_build_without_the_timers_of_the_leader_parks_at_a_wake() {
    let options = Config { repairs: false, ..steady() };
    let cluster = start_on(MemoryNetwork::new(), options, [TimedTooEarly, TimedTooEarly, Older]).await;
    await_version(&cluster, 1, 1).await;
    cluster.make_leader(1).await;
    client(&cluster, &[1, 2]).propose(Command::Add(1)).await.unwrap();
    let troubles = troubles_when_parked(&cluster, 3).await;
    assert!(troubles.contains("record 2 is a wake, but no timer is due here"), "{troubles}");
    assert_eq!(sum(&cluster, 1).await, 100);
}

/// The leader can decode `Set`, but does not know that it needs version 2. So it is with a new field inside opaque bytes.
#[tokio::test(start_paused = true)]
async fn a_command_that_needs_a_new_version_never_reaches_a_leader_that_would_take_it_for_an_old_one() {
    use Command::{Add, Set};

    let mut cluster = start([SameVersion, Newer, Newer]).await;
    cluster.make_leader(1).await;
    let client = client(&cluster, &ALL).retyped::<AddAndSet<2>>();
    let reason = refused(client.propose(Set(10)).await);
    assert!(reason.contains("needs version 2 of the service, and version 1 is in force"), "{reason}");
    refused(client.attempt(Set(10)).unwrap().outcome().await);
    let keyed = client.propose_once(&OnceKey::plain("set"), Set(10)).await;
    assert!(matches!(keyed, Err(ProposeError::Unknown { cause: Cause::Refused, .. })), "{keyed:?}");
    for (client, before) in [(client.clone(), 0), (client.without_session(), 3)] {
        let mut outcomes = client.propose_all(&[Add(1), Set(10), Add(2)]).await.unwrap();
        refused(outcomes.remove(1));
        let sums: Vec<u64> = outcomes.into_iter().map(|outcome| outcome.unwrap().reply).collect();
        assert_eq!(sums, [before + 1, before + 3]);
        refused(client.propose_all(&[Set(10)]).await.unwrap().remove(0));
    }

    // A later command does not overtake one for which the client asks first.
    restart_with(&mut cluster, 1, Newer).await;
    await_version(&cluster, 1, 2).await;
    let (set, added) = tokio::join!(biased; client.propose(Set(10)), client.propose(Add(1)));
    assert_eq!((set.unwrap().reply, added.unwrap().reply), (10, 12));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_may_only_propose_learns_the_version_too() {
    let only_proposals = |_: &Caller, action: &Action| match action {
        Action::Propose => Ok(()),
        _ => Err(Denied::new("no")),
    };
    let mut cluster = start([SameVersion, Newer, Newer]).await;
    cluster.make_leader(1).await;
    let restricted_client = |cluster: &Cluster<Build>| {
        cluster.network.register("door", cluster.node(1).endpoint_with(Arc::new(only_proposals)));
        let transport = Arc::new(cluster.network.transport("shop"));
        Client::<AddAndSet<2>>::discovering(transport, ["door".to_owned()], ClientOptions::default())
            .with_timeout(TIMEOUT)
    };
    let reason = refused(restricted_client(&cluster).propose(Command::Set(10)).await);
    assert!(reason.contains("needs version 2 of the service, and version 1 is in force"), "{reason}");

    restart_with(&mut cluster, 1, Newer).await;
    await_version(&cluster, 1, 2).await;
    assert_eq!(restricted_client(&cluster).propose(Command::Set(10)).await.unwrap().reply, 10);
    let door = cluster.network.transport("shop").endpoint("door");
    assert!(matches!(calls::zones(&*door, 0).await, Err(TransportError::Denied(_))));
}
