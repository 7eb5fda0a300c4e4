//! `groups delete`, and the other commands after it.

use std::fs;

use lovebird::feeds::commands;
use lovebird_tests::harness::until;
use lovebird_tests::in_memory::HookedSum;
use serde_json::json;

use super::nodes::{Nodes, column};
use crate::support::{json, run};

#[test]
#[ignore = "slow"]
fn a_name_is_deleted_after_its_feed_and_stays_deleted_in_a_restore_and_a_rescue() {
    let mut nodes = Nodes::start_with(1, 2, |_, builder| {
        builder.feed(commands::<HookedSum>("orders").link_to_first::<HookedSum, _>("total", Some))
    });
    nodes.fill("orders");
    until("the feed runs", || (nodes.json("feeds")["feeds"][0]["cursor"] == 1).then_some(()));
    nodes.tool("groups create kept --machine orders --count 2").done();
    let kept = nodes.fill("kept");
    let delete = "groups delete orders --destroy-data";
    assert!(nodes.tool(delete).refused().contains("still read or write orders: total"));
    nodes.tool("feeds remove total").done();
    assert!(nodes.tool("groups delete orders").refused().contains("add --destroy-data"));
    assert!(nodes.tool("groups delete order --destroy-data").refused().contains("no such name"));
    assert!(
        nodes
            .tool("groups delete lovebird.feeds --destroy-data")
            .refused()
            .contains("belongs to the library")
    );
    assert_eq!(nodes.sums("orders"), [1, 2]);
    assert_eq!(nodes.json(delete)["done"], "delete");
    nodes.tool(delete).done();

    let check = |nodes: &Nodes| {
        nodes.wait_until_settled();
        assert_eq!(column(&nodes.json("groups")["names"], "name"), json!(["kept", "lovebird.feeds"]));
        assert!(nodes.tool("groups orders/1").refused().contains("orders was deleted"));
        assert_eq!(nodes.sums("kept"), kept);
    };
    check(&nodes);
    for command in ["status", "rebalance", "feeds", "audit", "history"] {
        let text = nodes.tool(command).done();
        assert!(!text.contains("deleted") && !text.contains('!'), "{text}");
    }
    let backup = nodes.json(&format!("export --out {}", nodes.path("backups").display()));
    let (data, address) = (nodes.cluster.data_dir(1), nodes.cluster.address(1));
    nodes.stop(1);
    fs::remove_dir_all(&data).unwrap();
    let (backup, data) = (backup["file"].as_str().unwrap(), data.display());
    run(&format!("import {backup} --data {data} --cluster test --id 1 --address {address}")).done();
    nodes.resume(1);
    check(&nodes);
    nodes.join(2);
    nodes.tool(&format!("add 2={}", nodes.cluster.address(2))).done();
    nodes.stop_all();
    let look = json(&format!("rescue --data {data} --look"));
    assert_eq!(look["groups"]["lost_in_rescue"], json!([]), "deleted groups are no loss");
    run(&format!("rescue --data {data} --confirm test")).done();
    nodes.resume(1);
    check(&nodes);
}
