//! The leaders stay in the preferred zone, unless an outage, a trouble or an operator takes them away.

use std::collections::BTreeMap;
use std::time::Duration;

use lovebird::NodeId;
use lovebird::operations::Change;
use lovebird::shards::{Arrangement, GroupId};
use lovebird::status::Role;
use lovebird_core::node::formation::IfEmpty;
use lovebird_tests::in_memory::LONG;
use tokio::time::{Instant, sleep};

use super::support::{Cluster, FIRST, Groups, Load, counts, defining};

const GROUPS: u32 = 4;

/// The stories run with group 0 alone, and with shards.
const SHARDS: [u32; 2] = [0, GROUPS];

/// Longer than the time for which a node must be well, plus the pause before a leader's second attempt.
const A_WHILE: Duration = Duration::from_secs(15);

/// The part of a small disk that a node keeps free. It takes commands only while three such parts are free.
const FLOOR: u64 = 1 << 20;

/// The nodes 1 to 3 are in the zones `a`, `b` and `c`. Further nodes begin with `a` again.
fn zone_of(node: NodeId) -> String {
    ["a", "b", "c"][(node as usize - 1) % 3].to_owned()
}

fn zoned(size: u64, shards: u32) -> Cluster {
    defining(size, move |_| Vec::from_iter((shards > 0).then(|| counts(shards, None)))).with_zones(zone_of)
}

/// Starts nodes that prefer zone `c`, and waits until the leaders are there.
async fn settled(size: u64, shards: u32) -> Cluster {
    let cluster = zoned(size, shards).with_leader_zone("c").in_place().await;
    until_led(&cluster, "zone c leads", |node| zone_of(node) == "c").await;
    cluster
}

/// The term and the leader of group 0 and of each shard that has a leader.
fn leaderships(cluster: &Cluster) -> BTreeMap<GroupId, (u64, NodeId)> {
    let mut claims = Vec::new();
    for (id, node) in &cluster.nodes {
        let first = node.status();
        let shards = cluster.replicas(*id).into_iter().map(|it| (it.group, it.role, it.term));
        let led = shards.chain([(0, first.role, first.term)]).filter(|(_, role, _)| *role == Role::Leader);
        claims.extend(led.map(|(group, _, term)| (group, (term, *id))));
    }
    // The claim with the highest term comes last, and so stays in the map.
    claims.sort_unstable();
    claims.into_iter().collect()
}

/// Waits until group 0 and all shards have leaders that fit.
async fn until_led(cluster: &Cluster, what: &str, fits: impl Fn(NodeId) -> bool) {
    let count = 1 + cluster.directory().placements.len();
    cluster
        .until(what, || leaderships(cluster).values().filter(|(_, node)| fits(*node)).count() == count)
        .await;
}

/// Checks that no group has an election for a while.
async fn assert_calm(cluster: &Cluster) {
    let before = leaderships(cluster);
    sleep(A_WHILE).await;
    assert_eq!(leaderships(cluster), before);
}

async fn troubles(cluster: &Cluster, node: NodeId) -> String {
    cluster.node(node).endpoint().report(0).await.unwrap().troubles.join("\n")
}

async fn restart(cluster: &mut Cluster, node: NodeId) {
    cluster.shut_down(node).await;
    cluster.restart(node).await;
}

#[tokio::test(start_paused = true)]
async fn leaders_go_to_any_preferred_zone_and_stay_there() {
    for (shards, zone) in [(0, "a"), (0, "b"), (GROUPS, "b")] {
        let cluster = zoned(3, shards).with_leader_zone(zone).in_place().await;
        until_led(&cluster, "the zone leads", |node| zone_of(node) == zone).await;
        assert_calm(&cluster).await;
        assert_eq!(troubles(&cluster, 1).await, "");
    }
}

#[tokio::test(start_paused = true)]
async fn leaders_leave_in_an_outage_and_return_after_it_while_clients_write() {
    let mut cluster = settled(6, GROUPS).await;
    let placed =
        |cluster: &Cluster| Vec::from_iter(cluster.directory().placements.values().map(|at| at.leader));
    assert_eq!(placed(&cluster), [3, 6, 3, 6]);
    let load = Load::start(&cluster.counts().await.with_timeout(LONG)).await;

    cluster.kill(3).await;
    until_led(&cluster, "the rest of the zone leads", |node| node == 6).await;
    cluster.kill(6).await;
    until_led(&cluster, "the other zones lead", |_| true).await;
    assert_calm(&cluster).await;

    cluster.start_all([3, 6]).await;
    until_led(&cluster, "the leaders return", |node| zone_of(node) == "c").await;
    cluster.until_in_place().await;
    assert_eq!(placed(&cluster), [3, 6, 3, 6]);
    load.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_misses_another_node_still_gets_leaders() {
    let mut cluster = settled(3, GROUPS).await;
    cluster.kill(1).await;
    sleep(Duration::from_secs(3)).await;
    assert!(troubles(&cluster, 3).await.contains("lost contact with node 1"));
    cluster.operator().for_group(FIRST).hand_over(Some(2)).await.unwrap();
    cluster.until("node 2 leads the shard", || cluster.leaders().get(&FIRST) == Some(&2)).await;
    until_led(&cluster, "the shard returns", |node| node == 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_room_leaves_the_zone_until_it_has_room_again() {
    for shards in SHARDS {
        let cluster = zoned(3, shards).with_leader_zone("c");
        cluster.disk(3).set_size(Some(50 * FLOOR));
        let cluster = cluster.in_place().await;
        until_led(&cluster, "zone c leads", |node| node == 3).await;
        cluster.disk(3).leave_free(5 * FLOOR / 2);
        until_led(&cluster, "the other zones lead", |node| node != 3).await;
        assert_calm(&cluster).await;
        cluster.disk(3).leave_free(20 * FLOOR);
        until_led(&cluster, "the leaders return", |node| node == 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_zone_that_keeps_failing_gets_the_leaders_less_and_less_often() {
    for shards in SHARDS {
        let mut cluster = settled(3, shards).await;
        // A node that never runs for long gets nothing.
        cluster.kill(3).await;
        until_led(&cluster, "the other zones lead", |_| true).await;
        let before = leaderships(&cluster);
        for _ in 0..5 {
            cluster.restart(3).await;
            sleep(Duration::from_secs(3)).await;
            cluster.kill(3).await;
        }
        assert_eq!(leaderships(&cluster), before);

        // A node that fails whenever it leads has to wait longer, whichever of the others leads meanwhile.
        let mut waits = Vec::new();
        for _ in 0..5 {
            cluster.restart(3).await;
            let begun = Instant::now();
            while leaderships(&cluster)[&if shards > 0 { FIRST } else { 0 }].1 != 3 {
                sleep(Duration::from_millis(100)).await;
                assert!(begun.elapsed() < 20 * A_WHILE, "the leader does not return");
                until_led(&cluster, "all groups have leaders", |_| true).await;
            }
            waits.push(begun.elapsed());
            cluster.kill(3).await;
            until_led(&cluster, "the other zones lead", |_| true).await;
        }
        assert!(
            *waits.iter().max().unwrap() > *waits.iter().min().unwrap() + Duration::from_secs(4),
            "{waits:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_gets_no_leader_while_it_has_a_trouble() {
    for shards in SHARDS {
        let cluster = settled(3, shards).await;
        cluster.node(3).set_free_disk_bytes(Some(5 << 20));
        cluster.isolate(3);
        until_led(&cluster, "the other zones lead", |node| node != 3).await;
        cluster.rejoin(3);
        assert_calm(&cluster).await;
        assert!(troubles(&cluster, 3).await.contains("the disk is almost full"));

        cluster.node(3).set_free_disk_bytes(None);
        until_led(&cluster, "the leaders return", |node| node == 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_about_to_stop_or_to_be_removed_does_not_get_its_leaders_back() {
    for shards in SHARDS {
        let cluster = settled(3, shards).await;
        cluster.node(3).become_follower().await;
        until_led(&cluster, "the other zones lead", |node| node != 3).await;
        assert_calm(&cluster).await;

        let cluster = settled(4, shards).await;
        cluster.change(Change::Remove { node: 3 }).await;
        sleep(A_WHILE).await;
        assert!(troubles(&cluster, 1).await.contains("no voter is in it"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_outranks_the_preference_until_the_chosen_node_restarts() {
    for to in [Some(1), Some(2), None] {
        let mut cluster = settled(3, 0).await;
        let chosen = cluster.operator().hand_over(to).await.unwrap();
        assert_calm(&cluster).await;
        assert_eq!(cluster.leader().await, chosen);
        restart(&mut cluster, chosen).await;
        until_led(&cluster, "the leader returns", |node| node == 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_to_the_present_leader_keeps_it_outside_the_zone() {
    let mut cluster = settled(3, 0).await;
    cluster.kill(3).await;
    cluster.make_leader(cluster.leader().await).await;
    cluster.restart(3).await;
    assert_calm(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_transferred_shard_returns_only_after_a_rebalance_or_a_restart_of_its_node() {
    let mut cluster = zoned(3, GROUPS).with_leader_zone("c");
    cluster.config.rebalances = true;
    let mut cluster = cluster.in_place().await;
    for restarts in [false, true] {
        until_led(&cluster, "zone c leads", |node| node == 3).await;
        cluster.operator().arrange(Arrangement::Lead { group: FIRST, node: 1 }).await.unwrap();
        cluster.until("node 1 leads the shard", || cluster.leaders().get(&FIRST) == Some(&1)).await;
        assert_calm(&cluster).await;
        // The choice does not depend on the node that leads the directory.
        for node in 1..=3 {
            cluster.operator().for_group(1).hand_over(Some(node)).await.unwrap();
            sleep(Duration::from_secs(2)).await;
        }
        assert_eq!(Vec::from_iter(cluster.leaders().into_values()), [1, 3, 3, 3]);
        match restarts {
            true => restart(&mut cluster, 1).await,
            false => _ = cluster.operator().arrange(Arrangement::Rebalance { at_once: 1 }).await.unwrap(),
        }
    }
    until_led(&cluster, "zone c leads", |node| node == 3).await;
}

#[tokio::test(start_paused = true)]
async fn an_old_transfer_gives_no_shard_to_a_node_in_trouble() {
    let cluster = settled(3, GROUPS).await;
    for node in [1, 3] {
        cluster.operator().arrange(Arrangement::Lead { group: FIRST, node }).await.unwrap();
        cluster.until("the node leads the shard", || cluster.leaders().get(&FIRST) == Some(&node)).await;
        sleep(Duration::from_secs(2)).await;
    }
    cluster.node(3).set_free_disk_bytes(Some(5 << 20));
    cluster.isolate(3);
    until_led(&cluster, "the other zones lead", |node| node != 3).await;
    sleep(Duration::from_secs(3)).await;
    cluster.rejoin(3);
    assert_calm(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_rebalance_spreads_the_leaders_while_the_settings_differ() {
    let mut cluster = settled(3, GROUPS).await.with_leader_zone("a");
    restart(&mut cluster, 1).await;
    cluster.until_in_place().await;
    assert_calm(&cluster).await;
    cluster.operator().arrange(Arrangement::Rebalance { at_once: 1 }).await.unwrap();
    let all_lead = || (1..=3).all(|node| cluster.leaders().values().any(|leader| *leader == node));
    cluster.until("each node leads a shard", all_lead).await;
}

#[tokio::test(start_paused = true)]
async fn leaders_move_only_at_the_end_of_a_rolling_change() {
    for shards in SHARDS {
        let mut cluster = zoned(3, shards).in_place().await;
        // At first, some nodes prefer no zone. In the second change, two nodes each prefer their own zone.
        for (zone, order) in [("c", [3, 2, 1]), ("a", [1, 2, 3])] {
            cluster = cluster.with_leader_zone(zone);
            for node in &order[..2] {
                let placements = cluster.directory().placements.into_values().map(|at| at.leader);
                let placements = Vec::from_iter(placements);
                restart(&mut cluster, *node).await;
                cluster.until_in_place().await;
                assert_calm(&cluster).await;
                assert!(cluster.directory().placements.values().map(|at| at.leader).eq(placements));
            }
            let expected =
                format!("zone {zone} has no effect, because the nodes [{}] prefer another zone", order[2]);
            assert!(troubles(&cluster, order[0]).await.contains(&expected));
            restart(&mut cluster, order[2]).await;
            until_led(&cluster, "the new zone leads", |node| zone_of(node) == zone).await;
            sleep(Duration::from_secs(2)).await;
            assert_eq!(troubles(&cluster, order[0]).await, "");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_zone_without_a_voter_gets_a_warning_and_changes_nothing() {
    let cluster = zoned(3, 3).with_leader_zone("d").in_place().await;
    assert_calm(&cluster).await;
    assert_eq!(Vec::from_iter(cluster.leaders().into_values()), [1, 2, 3]);
    assert_eq!(
        troubles(&cluster, 2).await,
        "the preferred zone d has no effect, because no voter is in it: set --leader-zone to one of a, b, c"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_refuses_a_preference_that_cannot_work() {
    for (cluster, expected) in [
        (
            defining(1, |_| Vec::new()).with_leader_zone("a"),
            "has no zone itself: give each node its zone with --zone",
        ),
        (zoned(1, 0).with_leader_zone("a, b"), "the leaders' zone has an invalid name"),
        (zoned(1, 0).with_leader_zone(""), "the leaders' zone has an invalid name"),
    ] {
        let error = { cluster }.start_again(1, IfEmpty::Form).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
