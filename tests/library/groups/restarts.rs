//! Nodes with many groups stop and start.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird::operations::Change;
use lovebird::status::{Health, ReplicaActivity, ReplicaStatus, Role};
use lovebird::{GroupClient, Node, Read, StartError};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_core::ports::runtime::unix_time;
use lovebird_storage::Disk;
use lovebird_tests::in_memory::LONG;
use lovebird_tests::network::{Fault, Firewall};

use super::service::{Count, Counts, Get};
use super::support::{Groups, Load, NAME, counts, defining, keys, until_stopped, with_counts, write_to_all};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn leaders_leave_and_come_back_in_a_rolling_restart_without_an_error() {
    let mut cluster = with_counts(3, 9, None).await;
    let load = Load::start(&cluster.counts().await).await;
    for id in 1..=3 {
        cluster.shut_down(id).await;
        cluster.restart(id).await;
        cluster.until_in_place().await;
    }
    load.finish().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_hands_its_groups_over_before_it_shuts_down() {
    let mut cluster = defining(3, |_| vec![counts(9, None)]);
    cluster.config.election = Duration::from_secs(1);
    let mut cluster = cluster.in_place().await;
    cluster.until_asleep().await;
    cluster.shut_down(1).await;
    assert_eq!(cluster.leaders().len(), 9);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_groups_survive_power_cuts_of_all_nodes() {
    let mut cluster = with_counts(3, 8, None).await;
    let client = cluster.counts().await;
    for round in 0..3 {
        for nth in 1..=15 {
            write_to_all(&client, round * 15 + nth).await;
        }
        for id in 1..=3 {
            cluster.disk(id).crash();
            cluster.kill(id).await;
        }
        cluster.start_all(1..=3).await;
    }
    write_to_all(&client, 46).await;
    cluster.until_in_place().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_refuses_a_program_or_a_disk_that_contradicts_its_groups() {
    let mut cluster = with_counts(1, 4, None).await;
    write_to_all(&cluster.counts().await, 1).await;
    cluster.shut_down(1).await;
    for (groups, text) in [
        (Some(5), "was created with 4 groups, but this program asks for 5"),
        (None, "start it with `NodeBuilder::groups`"),
    ] {
        cluster.define = Box::new(move |_| groups.map(|groups| counts(groups, None)).into_iter().collect());
        let refusal = cluster.start_again(1, IfEmpty::Form).await.unwrap_err();
        assert!(matches!(&refusal, StartError::Config(reason) if reason.contains(text)), "{refusal}");
    }
    cluster.define = Box::new(|_| vec![counts(4, None)]);
    cluster.config.repairs = false;
    let sound = cluster.disk(1).copy();
    cluster.disk(1).remove(Path::new("metadata")).unwrap();
    let refusal = cluster.start_again(1, IfEmpty::Form).await.unwrap_err();
    assert!(refusal.to_string().contains("the file `metadata`, which lists them, is lost"), "{refusal}");
    cluster.put_disk(1, sound);
    cluster.restart(1).await;
    write_to_all(&cluster.counts().await, 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_older_copy_is_refused_even_if_only_a_further_group_has_written_since() {
    let mut cluster = with_counts(3, 3, None).await;
    let client = cluster.counts().await;
    cluster.until_asleep().await;
    let copy = cluster.disk(3).copy();
    write_to_all(&client, 1).await;
    cluster.until_asleep().await;
    cluster.kill(3).await;
    cluster.put_disk(3, copy);
    let refusal = match cluster.start_again(3, IfEmpty::Form).await {
        Err(refusal) => refusal.to_string(),
        Ok(()) => {
            until_stopped(cluster.node(3)).await;
            let reason = cluster.nodes[&3].stopped().await.to_string();
            cluster.kill(3).await;
            reason
        }
    };
    assert!(refusal.contains("older copy"), "{refusal}");
    write_to_all(&client, 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn lost_disks_are_replaced_one_after_the_other_as_soon_as_each_node_is_ready() {
    let mut cluster = with_counts(3, 12, None).await;
    let load = Load::start(&cluster.counts().await).await;
    for id in 1..=3 {
        cluster.kill(id).await;
        cluster.lose_disk(id);
        cluster.start_again(id, IfEmpty::Replace).await.unwrap();
        cluster.until("the node is ready", || cluster.nodes[&id].health() == Health::Ready).await;
    }
    load.finish().await;
    cluster.until_in_place().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_disk_that_has_not_heard_of_its_groups_is_not_ready() {
    let (firewall, network) = Firewall::closed(Fault::Loss, |envelope| {
        envelope.kind.starts_with("pulse") && [envelope.from, envelope.to].contains(&"node-3")
    });
    firewall.open();
    let mut cluster = defining(3, |_| vec![counts(2, None)]).on(network).in_place().await;
    write_to_all(&cluster.counts().await, 1).await;
    cluster.kill(3).await;
    cluster.lose_disk(3);
    firewall.close();
    cluster.start_again(3, IfEmpty::Replace).await.unwrap();
    // The node can get its groups without pulses. But it must not take the silence as proof that the cluster has none.
    let mut states = cluster.nodes[&3].watch();
    let is_ready = async { while states.next().await.unwrap().health != Health::Ready {} };
    tokio::time::timeout(LONG, is_ready).await.unwrap();
    let is_back = |replica: &&ReplicaStatus| replica.role != Role::Learner && replica.applied > 0;
    assert_eq!(cluster.replicas(3).iter().filter(is_back).count(), 2, "{:?}", cluster.replicas(3));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_build_that_breaks_or_lacks_the_groups_of_its_node_stops_a_rolling_restart() {
    let mut cluster = with_counts(3, 2, None).await;
    write_to_all(&cluster.counts().await, 1).await;
    cluster.until_asleep().await;
    cluster.shut_down(1).await;
    cluster.define = Box::new(|_| vec![GroupDefinition::new("misspelled", 2, Counts::new)]);
    let refusal = cluster.start_again(1, IfEmpty::Form).await.unwrap_err();
    assert!(refusal.to_string().contains("the program does not define counts"), "{refusal}");
    cluster.define = Box::new(|_| {
        vec![GroupDefinition::new(NAME, 2, |group| {
            Counts::hooked(group, Arc::new(|_| panic!("a bad build")))
        })]
    });
    cluster.config.failed_records = None;
    cluster.restart(1).await;
    let has_failed = |replica: &ReplicaStatus| matches!(&replica.activity, ReplicaActivity::Stopped(why) if why.contains("panicked"));
    cluster
        .until("both groups have failed", || {
            cluster.replicas(1).iter().filter(|replica| has_failed(replica)).count() == 2
        })
        .await;
    // A sound node is ready well within this time.
    tokio::time::sleep(cluster.config.election * 4).await;
    assert_eq!(cluster.nodes[&1].health(), Health::CatchingUp);
}

#[tokio::test(start_paused = true)]
async fn a_hold_delays_the_first_groups_so_that_the_old_program_can_return() {
    let mut cluster = defining(1, |_| Vec::new()).in_place().await;
    cluster.node(1).client().propose(1).await.unwrap();
    cluster.until("a hold is possible", || cluster.nodes[&1].status().versions.allow_hold()).await;
    cluster.change(Change::Hold { version: 1 }).await;
    for groups in [1, 0, 1] {
        cluster.shut_down(1).await;
        cluster.define = Box::new(move |_| vec![counts(2, None); groups]);
        cluster.restart(1).await;
        cluster.node(1).client().propose(1).await.unwrap();
        // One node founds its directory well within this time.
        tokio::time::sleep(cluster.config.election * 2).await;
    }
    cluster.change(Change::Release).await;
    write_to_all(&cluster.counts().await, 1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_only_replica_of_a_group_does_not_believe_its_wrong_clock_after_a_restart() {
    const HOUR: Duration = Duration::from_secs(3600);
    let mut cluster = with_counts(3, 3, Some(1)).await;
    let client = cluster.counts().await;
    for key in keys(&client) {
        client.propose(Count::Later(key, HOUR)).await.unwrap();
    }
    // A follower of group 0 learns log time soonest, however busy the machine is.
    let id = (1..=3).find(|id| cluster.nodes[id].status().role == Role::Follower).unwrap();
    cluster.shut_down(id).await;
    cluster.config.wall_clock = || unix_time() + 24 * HOUR.as_nanos() as u64;
    cluster.restart(id).await;
    assert_no_timer_has_fired(&client, 1).await;
    // After a restart of all nodes, the group can elect its leader before group 0 knows the time. It waits for up to 30 heartbeats.
    for id in 1..=3 {
        cluster.kill(id).await;
    }
    cluster.config.heartbeat = cluster.config.election / 2;
    let mut opened = vec![cluster.open(id, IfEmpty::Form).await.unwrap()];
    cluster.config.wall_clock = unix_time;
    for other in (1..=3).filter(|other| *other != id) {
        opened.push(cluster.open(other, IfEmpty::Form).await.unwrap());
    }
    try_join_all(opened.iter().map(Node::join)).await.unwrap();
    assert_no_timer_has_fired(&client, 2).await;
}

/// Counts each key once more, and checks its count.
async fn assert_no_timer_has_fired(client: &GroupClient<Counts>, count: u64) {
    write_to_all(client, count).await;
    for key in keys(client) {
        assert_eq!(client.query(Get(key), Read::Linearizable).await.unwrap().answer, count);
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_node_refuses_a_program_that_contradicts_the_groups_of_its_cluster() {
    let mut cluster = with_counts(3, 2, None).await;
    cluster.kill(3).await;
    cluster.lose_disk(3);
    cluster.define = Box::new(|_| vec![counts(1, None)]);
    for (if_empty, is_automatic) in [(IfEmpty::Wait, false), (IfEmpty::Replace, false), (IfEmpty::Form, true)]
    {
        cluster.joins_automatically = is_automatic;
        let refusal = cluster.start_again(3, if_empty).await.unwrap_err().to_string();
        assert!(refusal.contains("was created with 2 groups, but this program asks for 1"), "{refusal}");
    }
    cluster.define = Box::new(|_| vec![counts(2, None)]);
    cluster.restart(3).await;
    cluster.until_in_place().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_learns_of_a_contradiction_after_its_start_is_not_ready() {
    let mut cluster = with_counts(1, 2, None).await;
    // The second start finds a data directory, so it asks nobody. But that directory knows no groups yet.
    cluster.join(2).await;
    cluster.shut_down(2).await;
    cluster.define = Box::new(|_| vec![counts(1, None)]);
    cluster.restart(2).await;
    let standing = lovebird::operations::Standing::Learner;
    cluster.change(Change::Add { node: 2, address: cluster.address(2), standing }).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let report = cluster.node(2).endpoint().report(0).await.unwrap();
    assert_ne!(report.health, Health::Ready);
    assert!(report.troubles.concat().contains("was created with 2 groups"), "{:?}", report.troubles);
}
