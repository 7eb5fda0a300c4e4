//! Keys, names, and the independence of the groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use lovebird::clients::ClientOptions;
use lovebird::operations::OperatorError;
use lovebird::shards::{Arrangement, GroupLimits, GroupsError, group_of};
use lovebird::status::ReplicaActivity;
use lovebird::subscriptions::Event;
use lovebird::{Client, Primary, Read};
use lovebird_core::node::groups::GroupDefinition;
use lovebird_tests::in_memory::{Gate, HookedSum, LONG, List, ServiceCall, Sum};

use super::service::{Count, Counts, Get, count};
use super::support::{
    Cluster, FIRST, Groups, NAME, address, counts, defining, keys, with_counts, write_to_all,
};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_key_has_one_group_and_each_group_its_own_log() {
    let cluster = with_counts(3, 6, None).await;
    let client = cluster.counts().await;
    let mut logs = vec![Vec::new(); 6];
    let mut first_random_numbers = BTreeSet::new();
    for key in (0..60).map(|n| format!("key-{}", n % 40)) {
        let committed = client.propose(count(&key)).await.unwrap();
        assert_eq!(committed.reply.group, group_of(key.as_bytes(), 6));
        let log = &mut logs[committed.reply.group as usize];
        log.push(count(&key));
        assert_eq!(committed.index, log.len() as u64);
        if committed.index == 1 {
            assert!(first_random_numbers.insert(committed.reply.random), "two groups draw the same numbers");
        }
        for read in [Read::Linearizable, Read::Lease, Read::AtLeast(committed.index)] {
            assert_eq!(client.query(Get(key.clone()), read).await.unwrap().answer, committed.reply.count);
        }
    }
    for (number, log) in (0..).zip(logs) {
        let mut subscription = client.group(number).subscribe(1);
        for command in log {
            assert!(
                matches!(subscription.next().await.unwrap(), Event::Record(logged) if logged.command == command)
            );
        }
    }
    let leaders: Vec<u64> = cluster.leaders().into_values().collect();
    assert!((1..=3).all(|id| leaders.iter().filter(|leader| **leader == id).count() == 2), "{leaders:?}");
    assert_eq!(
        cluster.node(1).client().propose(5).await.unwrap().index,
        1,
        "the first group has a log of its own"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_node_reaches_the_groups_that_it_does_not_hold() {
    let cluster = with_counts(5, 10, Some(3)).await;
    for (id, node) in &cluster.nodes {
        assert_eq!(cluster.replicas(*id).len(), 6);
        write_to_all(&node.groups(NAME).await.unwrap().with_timeout(LONG), *id).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_rolling_restart_adds_the_first_groups_and_later_a_name_of_another_type() {
    let mut cluster = defining(3, |_| Vec::new()).in_place().await;
    cluster.node(1).client().propose(5).await.unwrap();
    for names in 1..=2 {
        cluster.define = Box::new(move |_| {
            [counts(4, None), GroupDefinition::new("lists", 2, |_| List::default())]
                .into_iter()
                .take(names)
                .collect()
        });
        for id in 1..=3 {
            assert_eq!(cluster.directory().names.len(), names - 1, "a name needs all nodes");
            cluster.shut_down(id).await;
            cluster.restart(id).await;
            cluster
                .until("the node is ready", || cluster.nodes[&id].health() == lovebird::status::Health::Ready)
                .await;
        }
        cluster.until_in_place().await;
        write_to_all(&cluster.counts().await, names as u64).await;
    }
    assert_eq!(cluster.groups::<List>("lists").await.group(1).propose(7).await.unwrap().index, 1);
    assert_eq!(cluster.node(1).client().propose(5).await.unwrap().reply, 10);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_operator_creates_a_name_on_a_running_cluster() {
    let cluster = defining(3, |_| vec![counts(0, None)]).in_place().await;
    let create = |name: &str, machine: &str, count| {
        let (name, machine, limits) = (name.to_owned(), machine.to_owned(), GroupLimits::default());
        let operator = cluster.operator();
        async move { operator.arrange(Arrangement::Create { name, machine, count, replicas: None, limits }).await }
    };
    for _ in 0..2 {
        create("tenant-1", NAME, 3).await.unwrap();
    }
    write_to_all(&cluster.groups("tenant-1").await, 1).await;
    for (name, machine, count, text) in [
        ("tenant-1", NAME, 4, "exists already, with 3 groups"),
        ("tenant-2", "orders", 1, "does not define the groups of \"orders\""),
        ("a/b", NAME, 1, "invalid name"),
        ("tenant-2", NAME, u32::MAX, "choose a number from 1 to 4096"),
        ("tenant-2", NAME, 4094, "at most 256 names and 4096 groups"),
    ] {
        let refusal = create(name, machine, count).await.unwrap_err();
        assert!(matches!(&refusal, OperatorError::Refused(reason) if reason.contains(text)), "{refusal}");
    }
    let unknown = cluster.nodes[&1].groups::<Counts>("tenant-2").await.unwrap_err();
    assert_eq!(
        unknown,
        GroupsError::UnknownName { name: "tenant-2".to_owned(), known: vec!["tenant-1".to_owned()] }
    );
}

#[tokio::test(start_paused = true)]
async fn clients_cannot_write_to_the_directory() {
    let cluster = with_counts(1, 1, None).await;
    let options = ClientOptions::default().with_group(1);
    let client = Client::<Sum>::over_with(&cluster.network.transport("client"), [address(1)], options);
    let refusal = client.propose(1).await.unwrap_err();
    assert!(refusal.to_string().contains("only the nodes write to the directory"), "{refusal}");
}

fn hooked(groups: u32, hook: impl Fn(u64, u32, &Count) + Clone + Send + Sync + 'static) -> Cluster {
    defining(3, move |id| {
        let hook = hook.clone();
        vec![GroupDefinition::new(NAME, groups, move |group| {
            let (hook, number) = (hook.clone(), group.number);
            Counts::hooked(group, Arc::new(move |command| hook(id, number, command)))
        })]
    })
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn blocked_groups_delay_no_other() {
    let gate = Gate::default();
    let blocking = gate.clone();
    let cluster = hooked(12, move |_, number, _| {
        if number > 0 {
            blocking.pass();
        }
    })
    .in_place()
    .await;
    let (client, closed) = (cluster.counts().await, gate.close());
    let write = |key| {
        let client = client.clone();
        tokio::spawn(async move { client.propose(count(key)).await.unwrap() })
    };
    let blocked: Vec<_> = keys(&client).into_iter().skip(1).map(write).collect();
    cluster.until("eleven groups block on each node", || gate.waiting() == 33).await;
    for _ in 0..20 {
        write(keys(&client).remove(0)).await.unwrap();
    }
    drop(closed);
    for committed in blocked {
        assert_eq!(committed.await.unwrap().reply.count, 1);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_panic_stops_one_group_on_one_node_and_the_others_elect_a_leader() {
    let mut cluster = hooked(3, |id, number, _| assert!((id, number) != (1, 0), "this replica is broken"));
    cluster.config.failed_records = None;
    let cluster = cluster.in_place().await;
    assert_eq!(cluster.leaders()[&FIRST], 1);
    let client = cluster.counts().await;
    write_to_all(&client, 1).await;
    write_to_all(&client, 2).await;
    let is_stopped =
        |replica: &lovebird::status::ReplicaStatus| matches!(replica.activity, ReplicaActivity::Stopped(_));
    assert_eq!(cluster.replicas(1).iter().map(is_stopped).collect::<Vec<_>>(), [true, false, false]);
    assert_ne!(cluster.leaders()[&FIRST], 1);
    assert_eq!(cluster.node(1).client().propose(5).await.unwrap().reply, 5);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_client_of_a_group_outlives_its_parent_and_the_runtime_of_its_first_use() {
    let mut cluster = with_counts(2, 2, Some(1)).await;
    let all = cluster.counts().await;
    let elsewhere = move || {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async move { all.group(1) })
    };
    let client = tokio::task::spawn_blocking(elsewhere).await.unwrap();
    let mut subscription = client.subscribe(1);
    cluster.join(3).await;
    cluster.change(lovebird::operations::Change::Replace { old: 2, node: 3, address: address(3) }).await;
    cluster.kill(2).await;
    assert_eq!(client.propose(count("a")).await.unwrap().index, 1);
    drop(client);
    assert!(matches!(subscription.next().await.unwrap(), Event::Record(_)));
}

#[tokio::test(start_paused = true)]
async fn groups_that_hang_at_their_start_hold_up_no_other_name() {
    let gate = Gate::default();
    let (blocking, _closed) = (gate.clone(), gate.close());
    let mut cluster = defining(1, move |_| {
        let blocking = blocking.clone();
        let hanging = GroupDefinition::new("a-hanging-one", 40, move |group| {
            blocking.pass();
            Counts::new(group)
        });
        vec![hanging, counts(2, None)]
    });
    cluster.start_all([1]).await;
    write_to_all(&cluster.counts().await, 1).await;
    cluster.until("all forty groups hang", || gate.waiting() == 40).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_stuck_primary_hands_its_quiet_group_over_and_declines_to_get_it_back() {
    let gate = Gate::default();
    let stuck = gate.clone();
    let cluster = defining(3, move |id| {
        let gate = if id == 1 { stuck.clone() } else { Gate::default() };
        let make = HookedSum::blocked_in(ServiceCall::Execute(1), &gate);
        vec![GroupDefinition::new(NAME, 1, move |_| Primary(make(id)))]
    });
    let (cluster, _closed) = (cluster.in_place().await, gate.close());
    let client = cluster.groups::<Primary<HookedSum>>(NAME).await.group(0);
    let hasty = client.without_session();
    tokio::select! {
        result = hasty.propose(1) => panic!("{result:?}"),
        () = cluster.until("the primary is stuck", || gate.arrivals() > 0) => {}
    }
    cluster
        .until("another node leads", || cluster.leaders().get(&FIRST).is_some_and(|leader| *leader != 1))
        .await;
    // Without a refusal, the group would return within two election timeouts.
    tokio::time::sleep(cluster.config.election * 6).await;
    client.propose(1).await.unwrap();
    assert_eq!(gate.arrivals(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clients_of_a_node_outlive_the_runtime_of_their_first_caller() {
    let cluster = with_counts(1, 2, None).await;
    let node = cluster.node(1).clone();
    let elsewhere = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async move { write_to_all(&node.groups::<Counts>(NAME).await.unwrap(), 1).await });
    };
    tokio::task::spawn_blocking(elsewhere).await.unwrap();
    write_to_all(&cluster.nodes[&1].groups::<Counts>(NAME).await.unwrap(), 2).await;
}
