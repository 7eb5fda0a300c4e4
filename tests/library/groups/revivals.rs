//! A group that has lost its majority for good continues from its last replica.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird::status::Health;
use lovebird::subscriptions::SubscribeError;
use lovebird_core::node::formation::IfEmpty;
use lovebird_tests::network::{Fault, Firewall, faulty_network};
use lovebird_tests::services::fragile::{troubles, until_trouble};

use super::support::{FIRST, Groups, counts, defining, with_counts, write_to_all};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_operator_revives_a_group_only_after_naming_all_lost_nodes() {
    let mut cluster = with_counts(5, 1, Some(3)).await;
    let holders: Vec<u64> = cluster.directory().placements[&FIRST].voting_nodes().into_iter().collect();
    let (client, lost) = (cluster.counts().await, &holders[..2]);
    write_to_all(&client, 1).await;
    cluster.until_asleep().await;
    let operator = cluster.operator().for_group(FIRST);
    let refusal = operator.revive(lost).await.unwrap_err().to_string();
    assert!(refusal.contains("still has a majority"), "{refusal}");

    for id in lost {
        cluster.kill(*id).await;
    }
    tokio::time::sleep(cluster.config.election * 10).await;
    assert!(cluster.leaders().is_empty(), "silence alone must not revive a group");
    let refusal = operator.revive(&lost[..1]).await.unwrap_err().to_string();
    assert!(refusal.contains(&format!("node {} does not answer", lost[1])), "{refusal}");
    assert!(operator.revive(lost).await.unwrap().contains("up to log index 1"));
    write_to_all(&client, 2).await;
    cluster.until_in_place().await;
    cluster.kill(holders[2]).await;
    write_to_all(&client, 3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_group_of_two_revives_itself_when_one_disk_is_replaced() {
    let mut cluster = with_counts(3, 1, Some(2)).await;
    let (client, lost) = (cluster.counts().await, cluster.leaders()[&FIRST]);
    write_to_all(&client, 1).await;
    cluster.kill(lost).await;
    cluster.lose_disk(lost);
    cluster.start_again(lost, IfEmpty::Replace).await.unwrap();
    write_to_all(&client, 2).await;
    cluster.until_in_place().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_directory_continues_from_its_last_replica() {
    // The directory promotes a new replica only after it has read that replica's status.
    let (firewall, network) =
        Firewall::closed(Fault::Loss, |envelope| envelope.kind == "status" && envelope.to == "node-3");
    firewall.open();
    let mut cluster = defining(3, |_| vec![counts(1, None)]).on(network).in_place().await;
    write_to_all(&cluster.counts().await, 1).await;
    cluster.until_asleep().await;
    firewall.close();
    for id in [3, 2] {
        super::readiness::replace_disk(&mut cluster, id).await;
        cluster.until("the new disk votes", || super::readiness::votes_in_group_0(&cluster, id)).await;
    }
    firewall.open();
    tokio::time::sleep(cluster.config.election * 10).await;
    assert_ne!(cluster.nodes[&2].health(), Health::Ready);
    until_trouble(&cluster.operator(), "`lovebird groups revive directory").await;
    for group in [1, FIRST] {
        cluster.operator().for_group(group).revive(&[]).await.unwrap();
    }
    cluster.until_in_place().await;
    cluster.kill(1).await;
    write_to_all(&cluster.counts().await, 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn after_a_revival_neither_the_lost_nodes_nor_their_positions_count() {
    let mut cluster = with_counts(5, 1, Some(3)).await;
    let holders: Vec<u64> = cluster.directory().placements[&FIRST].voting_nodes().into_iter().collect();
    let (client, lost) = (cluster.counts().await, &holders[..2]);
    let (mut records, mut positions) = (client.group(0).subscribe(1), Vec::new());
    for nth in 1..=2 {
        write_to_all(&client, nth).await;
        records.next().await.unwrap();
        positions.push(records.position().unwrap());
        if nth == 1 {
            cluster.until_asleep().await;
            cluster.kill(holders[2]).await;
        }
    }
    for id in lost {
        cluster.kill(*id).await;
    }
    cluster.restart(holders[2]).await;
    tokio::time::sleep(cluster.config.election * 10).await;
    cluster.operator().for_group(FIRST).revive(lost).await.unwrap();
    let client = cluster.counts().await;
    for nth in 2..=4 {
        write_to_all(&client, nth).await;
    }
    client.group(0).subscribe_after(positions[0]).next().await.unwrap();
    let next = client.group(0).subscribe_after(positions[1]).next().await;
    assert!(matches!(next, Err(SubscribeError::OtherCluster { .. })));

    for id in lost {
        if cluster.start_again(*id, IfEmpty::Form).await.is_ok() {
            super::support::until_stopped(cluster.node(*id)).await;
        }
    }
    write_to_all(&client, 5).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nodes_name_a_lost_majority_until_it_is_revived_and_do_not_call_it_lag() {
    let mut cluster = with_counts(5, 1, Some(3)).await;
    let holders: Vec<u64> = cluster.directory().placements[&FIRST].voting_nodes().into_iter().collect();
    for id in &holders[1..] {
        cluster.kill(*id).await;
        cluster.lose_disk(*id);
    }
    for id in &holders[1..] {
        cluster.start_again(*id, IfEmpty::Replace).await.unwrap();
    }
    let operator = cluster.operator();
    until_trouble(&operator, &format!("`lovebird groups revive {}`", cluster.directory().label(FIRST))).await;
    until_trouble(&operator, "it waits for some of its groups").await;
    tokio::time::sleep(cluster.config.election * 10).await;
    let said = troubles(&operator).await.concat();
    assert!(!said.contains("has not applied"), "{said}");

    cluster.operator().for_group(FIRST).revive(&[]).await.unwrap();
    cluster.until_in_place().await;
    tokio::time::sleep(cluster.config.election * 5).await;
    let said = troubles(&operator).await.concat();
    assert!(!said.contains("revive"), "{said}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_revival_that_another_one_overtakes_has_succeeded() {
    // The operator's order to the last replica is late, and the cluster's own order is not.
    let is_first = AtomicBool::new(true);
    let network = faulty_network(move |envelope| {
        let is_late = envelope.kind == "continue alone" && is_first.swap(false, Ordering::SeqCst);
        is_late.then_some(Fault::Delay(Duration::from_millis(1990)))
    });
    let mut cluster = defining(3, |_| vec![counts(1, Some(2))]).on(network).in_place().await;
    let client = cluster.counts().await;
    write_to_all(&client, 1).await;
    let lost = [cluster.leaders()[&FIRST]];
    cluster.kill(lost[0]).await;
    tokio::time::sleep(cluster.config.election * 10).await;
    cluster.make_leader(3).await;
    let operator = cluster.operator().for_group(FIRST);
    let said = operator.revive(&lost).await.unwrap();
    assert!(said.contains("No acknowledged record is lost"), "{said}");
    write_to_all(&client, 2).await;
}
