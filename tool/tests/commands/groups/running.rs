//! An operator looks at the groups of a running cluster, and changes them.

use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::snapshot::inspect::{Depth, inspect_file};
use lovebird_tests::harness::{Cluster, until};
use serde_json::json;

use super::nodes::{Nodes, PANIC_ON_NODE_2, column};
use crate::support::{at, run};

#[test]
#[ignore = "slow"]
fn names_are_created_limited_and_held_and_trouble_is_shown() {
    let mut nodes = Nodes::start(3, 3, None);
    let created = nodes.json("groups create eu --machine orders --count 3 --replicas 2 --sessions 9");
    assert_eq!((&created["name"]["count"], &created["name"]["replicas"]), (&json!(3), &json!(2)));
    assert_eq!(nodes.fill("eu"), [1, 2, 3]);
    assert!(nodes.tool("groups create eu --machine orders --count 4").refused().contains("exists already"));
    nodes.tool("groups limit eu --commands-per-second 500 --state-bytes 1048576").done();
    let limited = nodes.tool("groups limit eu --state-bytes none").done();
    assert!(
        limited.starts_with("The limits of eu are now: 500 commands/s, 9 sessions a group."),
        "{limited}"
    );
    assert!(nodes.tool("groups limit us --sessions 1").refused().contains("no such name"));
    nodes.wait_until_settled();
    let listed = nodes.json("groups");
    assert_eq!((column(&listed["nodes"], "replicas"), &listed["groups"]), (json!([5, 5, 5]), &json!([])));
    assert_eq!(column(&nodes.json("groups eu")["groups"], "group"), json!(["eu/0", "eu/1", "eu/2"]));

    // The rows are group 0, the directory, orders and eu.
    let held = |command: &str| column(&nodes.json(command)["names"], "held");
    until("all groups can have a hold", || {
        let in_force = column(&nodes.json("versions --all")["names"], "in_force");
        in_force
            .as_array()
            .unwrap()
            .iter()
            .all(|versions| versions["library"][0].as_u64() >= Some(2))
            .then_some(())
    });
    assert!(nodes.tool("versions --hold 1").refused().contains("would cover only group 0"));
    assert!(nodes.tool("versions").done().contains("This covers only group 0."));
    nodes.tool("versions --hold-all").done();
    let outlook = nodes.tool("versions").done();
    let advice = outlook.split('`').nth(1).and_then(|command| command.strip_prefix("lovebird ")).unwrap();
    nodes.tool(advice).done();
    assert!(nodes.tool("versions").done().contains("There is no hold."), "after {advice}");
    assert_eq!(held("versions --hold 1 --group eu"), json!([3]));
    assert_eq!(nodes.json("versions --hold 1 --group orders/1")["hold"], 1);
    assert_eq!(held("versions --all"), json!([0, 0, 1, 3]));
    assert_eq!(held("versions --hold-all"), json!([1, 1, 3, 3]));
    assert_eq!(held("versions --all --release"), json!([0, 0, 0, 0]));

    nodes.add("orders", 0, PANIC_ON_NODE_2);
    until("the replica has stopped", || (nodes.row("orders/0")["state"] == "stopped").then_some(()));
    assert!(nodes.tool("groups").done().contains("with a stopped replica; on node 2: "));
    for command in ["status", "top --once"] {
        until(command, || nodes.tool(command).done().contains("In trouble: orders/0.").then_some(()));
    }

    // Node 1 leads this group, and does not step down when it loses its majority.
    nodes.tool("transfer 1 --group orders/0").done();
    nodes.stop(3);
    until("the group has no leader", || (nodes.row("orders/0")["state"] == "no_leader").then_some(()));
}

#[test]
#[ignore = "slow"]
fn commands_find_the_nodes_of_one_group() {
    let nodes = Nodes::start(3, 3, Some(2));
    nodes.fill("orders");
    // The tool knows only node 1, which does not hold this group.
    let number =
        (0..3).find(|number| nodes.row(&format!("orders/{number}"))["voters"] == json!([2, 3])).unwrap();
    let group = format!("orders/{number}");
    let on_group = |command: &str| nodes.json(&format!("{command} --group {group}"));
    nodes.add("orders", number, 10);
    let before = on_group("status")["leader"].take();
    assert_eq!((&before["voters"], &before["applied"]), (&json!([2, 3]), &json!(2)));
    until("the group sleeps", || {
        nodes.tool(&format!("members --group {group}")).done().contains("asleep").then_some(())
    });

    let next = on_group("transfer")["leader"].take();
    assert_ne!(next, before["node"]);
    let row = nodes.row(&group);
    assert_eq!((&row["leader"], &row["intended_leader"]), (&next, &next));
    assert!(
        nodes.tool(&format!("transfer 1 --group {group}")).refused().contains("does not vote in this group")
    );
    assert_eq!(nodes.json("transfer 3 --group directory")["leader"], 3);

    until("the snapshot has both commands", || (on_group("snapshot")["index"] == 2).then_some(()));
    let file = nodes.path("state");
    let export = format!("export {}", file.display());
    assert!(nodes.tool(&export).refused().contains("would cover only group 0") && !file.exists());
    on_group(&export);
    assert_eq!(inspect_file(&ReadOnlyDisk, &file, Depth::Everything).unwrap().meta.group, number + 2);
    assert_eq!(nodes.json(&format!("{export} --force --group 0"))["index"], 0);
    let unknown = nodes.tool("status --group orders/3").refused();
    assert!(unknown.contains("the groups are 0, directory, orders/0 to orders/2"), "{unknown}");
}

#[test]
#[ignore = "slow"]
fn a_new_node_gets_its_share_and_a_leaving_node_gives_it_up() {
    let mut nodes = Nodes::start(3, 8, Some(3));
    let sums = nodes.fill("orders");
    let spread = |nodes: &Nodes, field| column(&nodes.json("groups")["nodes"], field);
    nodes.join(4);
    nodes.tool(&format!("add 4={}", nodes.cluster.address(4))).done();
    assert_eq!(spread(&nodes, "replicas"), json!([8, 8, 8, 0]));
    let done = nodes.json("rebalance --at-once 2");
    assert_eq!(column(&done["nodes"], "replicas"), json!([6, 6, 6, 6]));
    assert_eq!(column(&done["nodes"], "leaders"), json!([2, 2, 2, 2]));
    assert_eq!(column(&nodes.json("rebalance")["nodes"], "replicas"), json!([6, 6, 6, 6]));
    assert_eq!(nodes.json("rebalance --stop")["moving"], 0);
    nodes.tool("remove 2").done();
    assert_eq!(column(&nodes.json("groups orders")["groups"], "voters"), json!(vec![[1, 3, 4]; 8]));
    until("the directory drops the node", || (spread(&nodes, "replicas") == json!([8, 8, 8])).then_some(()));
    assert_eq!(nodes.sums("orders"), sums);
}

#[test]
fn a_cluster_with_one_group_says_so() {
    let cluster = Cluster::start_shared(1, &[]);
    for command in ["groups", "status --group orders/1", "versions --all"] {
        let refused = run(&format!("{command} {}", at(&cluster, &[1]))).refused();
        assert!(refused.contains("this cluster has only one group"), "{refused}");
    }
    run(&format!("status --group 0 {}", at(&cluster, &[1]))).done();
}
