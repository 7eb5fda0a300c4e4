//! Kills one node, each node in turn, or all nodes at once, under load. All acknowledged commands must survive, the replicas must agree,
//! and service must resume.

use std::time::Instant;

use lovebird_tests::harness::load::Histories;
use lovebird_tests::harness::{Cluster, Layout, Load};

const CLIENTS: usize = 6;

/// Number of commands between two events: about ten for each client.
const COMMANDS: u64 = 60;

fn commands_through_every_node_reach_every_replica(layout: Layout) {
    let cluster = Cluster::start_shared(3, &layout.flags(&[]));
    let mut previous = vec![0; layout.groups()];
    for (round, value) in [(1, 1), (2, 2), (3, 3)] {
        for id in cluster.ids() {
            let (index, now) = cluster.propose(id, &format!("x_{id}+=1"));
            assert_eq!(now, value, "x_{id} in round {round}");
            let previous = &mut previous[layout.group_of(&format!("x_{id}"))];
            assert_eq!(
                index,
                *previous + 1,
                "commands sent one after another have consecutive log indexes in their group, from 1"
            );
            *previous = index;
        }
    }
    let variables = ["x_1", "x_2", "x_3"].map(str::to_owned);
    assert_eq!(cluster.agree(&variables), (9, vec![3, 3, 3]));
}

fn the_leader_is_killed_under_load(layout: Layout) {
    let mut cluster = Cluster::start_shared(3, &layout.flags(&[]));
    let load = Load::start(&cluster, CLIENTS);
    load.run(COMMANDS);
    let before = cluster.leaderships();
    let (leader, _) = before[0];
    cluster.node(leader).kill();
    let killed = Instant::now();
    let resumed = load.resumed_after(killed);
    println!("measured: service resumed {} ms after the leader was killed", resumed.as_millis());
    for ((next, next_term), (led, term)) in cluster.leaderships().into_iter().zip(before) {
        assert!(
            next != leader && (led != leader || next_term > term),
            "node {next} leads in term {next_term}, after node {led} in term {term}"
        );
    }
    load.run(COMMANDS);
    cluster.node(leader).start();
    load.run(COMMANDS);
    load.check(&cluster);
}

fn each_node_is_killed_in_turn_under_load(layout: Layout) {
    let mut cluster = Cluster::start_shared(3, &layout.flags(&[]));
    let mut histories = Histories::default();
    for id in cluster.ids() {
        let load = Load::start(&cluster, CLIENTS);
        load.run(COMMANDS);
        cluster.node(id).kill();
        load.resumed_after(Instant::now());
        load.run(COMMANDS);
        cluster.node(id).start();
        // Waits until this node runs again before the test kills the next node. With two stopped nodes, the cluster would have no majority.
        cluster.leader();
        load.run(COMMANDS);
        // Checks the answers of this load and of all earlier loads.
        histories.add(load.stop());
        histories.check(&cluster);
    }
}

fn all_nodes_are_killed_at_once_under_load(layout: Layout) {
    let mut cluster = Cluster::start_shared(3, &layout.flags(&[]));
    let mut histories = Histories::default();
    for _ in 0..3 {
        let load = Load::start(&cluster, CLIENTS);
        load.run(COMMANDS);
        cluster.kill_all();
        cluster.start_all();
        let resumed = load.resumed_after(Instant::now());
        println!(
            "measured: service resumed {} ms after all nodes were killed and started",
            resumed.as_millis()
        );
        load.run(COMMANDS);
        histories.add(load.stop());
        histories.check(&cluster);
    }
}

lovebird_tests::with_one_group_and_many!(
    commands_through_every_node_reach_every_replica,
    the_leader_is_killed_under_load,
    each_node_is_killed_in_turn_under_load,
    all_nodes_are_killed_at_once_under_load,
);
