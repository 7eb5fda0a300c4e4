//! `lovebird feeds`, with the webhook of the arithmetic example.

use lovebird_tests::harness::webhook::Receiver;
use lovebird_tests::harness::{Cluster, until};
use serde_json::{Value, json};

use crate::support::{at, json, run};

#[test]
fn an_operator_sees_a_webhook_fail_and_skips_pauses_resets_and_removes_it() {
    let receiver = Receiver::start();
    let mut cluster = Cluster::start_shared(1, &["--webhook", &receiver.url()]);
    let node = at(&cluster, &[1]);
    let feeds = |arguments: &str| run(&format!("feeds {arguments} {node}"));
    let until_row = |field: &str, value: Value| {
        until(field, || {
            Some(json(&format!("feeds {node}"))["feeds"][0].clone()).filter(|row| row[field] == value)
        })
    };
    let texts = || {
        Vec::from_iter(receiver.accepted().iter().map(|record| record["text"].as_str().unwrap().to_owned()))
    };

    cluster.propose(1, "x+=1");
    let row = until_row("cursor", json!(1));
    assert_eq!(
        (&row["feed"], &row["node"], &row["state"], &row["lag_records"]),
        (&json!("webhook"), &json!(1), &json!("running"), &json!(0))
    );
    let mut log = cluster.http(1).get("/log").unwrap().body;
    log[0]["group"] = json!(0);
    assert_eq!(json!(receiver.accepted()), log);

    receiver.answer(500);
    cluster.propose(1, "x+=2");
    until_row("failing_record", json!(2));
    let text = feeds("").done();
    assert!(
        text.contains("! webhook in group 0: record 2: the webhook has answered 500")
            && text.contains("feeds skip webhook 2 --group 0"),
        "{text}"
    );
    cluster.node(1).wait_for_metric("feed_stopped", "feed=\"webhook\"", 1.0);
    cluster.node(1).wait_for_metric("feed_lag_records", "feed=\"webhook\"", 1.0);
    assert!(feeds("skip webhook 3").refused().contains("has stopped at record 2, not at 3"));
    assert!(feeds("pause hook").refused().contains("there is no feed \"hook\""));
    feeds("skip webhook 2 --group first/0").done();
    assert_eq!(until_row("cursor", json!(2))["skipped"][0]["record"], 2);
    receiver.answer(200);

    feeds("pause webhook").done();
    until_row("state", json!("paused"));
    feeds("reset webhook --from first --even-healthy").done();
    assert_eq!(until_row("cursor", json!(0))["state"], "paused");
    feeds("resume webhook").done();
    until_row("cursor", json!(2));
    assert_eq!(texts(), ["x+=1", "x+=1", "x+=2"]);
    feeds("remove webhook").done();
    until_row("state", json!("removed"));
}

#[test]
#[ignore = "slow"]
fn the_webhook_gets_the_records_of_all_groups_although_a_node_dies() {
    let receiver = Receiver::start();
    let mut cluster = Cluster::start_shared(
        3,
        &["--webhook", &receiver.url(), "--groups", "3", "--mode", "primary-backup"],
    );
    for number in 0..20 {
        if number == 10 {
            cluster.node(1).kill();
        }
        cluster.propose_with_retries(2, &format!("v{number}+={number}"));
    }
    for group in 0..3 {
        let mut log =
            cluster.http(2).get(&format!("/log?group={group}")).unwrap().body.as_array().unwrap().clone();
        log.iter_mut().for_each(|record| record["group"] = json!(group));
        assert!(!log.is_empty());
        until("the webhook has the group's log", || {
            log.iter().all(|record| receiver.accepted().contains(record)).then_some(())
        });
    }
}

#[test]
#[ignore = "slow"]
fn one_address_is_enough_to_see_that_the_view_of_another_node_fails() {
    use lovebird::feeds::{InMemory, commands};
    use lovebird_tests::in_memory::HookedSum;

    use crate::groups::nodes::{Nodes, column};

    let nodes = Nodes::start_with(2, 1, |node, builder| {
        let sink = InMemory::new(move |(): &mut (), _, _| assert_eq!(node, 1));
        builder.feed(commands::<HookedSum>("orders").view("index", sink).feed())
    });
    nodes.fill("orders");
    until("the second view fails", || {
        (column(&nodes.json("feeds")["feeds"], "state") == json!(["running", "failing"])).then_some(())
    });
}

#[test]
fn a_hold_that_needs_more_open_files_is_shown_as_it_is() {
    let receiver = Receiver::start();
    let mut cluster = Cluster::stopped_shared(1, &["--webhook", &receiver.url()]);
    cluster.node(1).launcher = ["prlimit", "--nofile=90", "env", "RUST_LOG=warn"].map(Into::into).into();
    cluster.start_all();
    cluster.leader();
    let command = format!("feeds {}", at(&cluster, &[1]));
    assert_eq!(until("the feed is listed", || json(&command)["feeds"][0]["hold_bytes"].as_u64()), 960 << 20);
    assert!(cluster.node(1).output().contains("at most 960 MiB of log for its history and feeds"));
}

#[test]
#[ignore = "slow"]
fn a_reset_leaves_the_shards_alone_that_are_not_lost() {
    use lovebird_tests::services::shop::{Ledger, Shop, sales, sell};

    use crate::groups::nodes::{Nodes, column};

    let ledger = Ledger::new();
    let feed = sales("shops").exactly_once("report", ledger.clone());
    let nodes = Nodes::start_with(1, 1, move |_, builder| {
        builder.groups("shops", 3, Shop::for_group).feed(feed.clone())
    });
    let shops = nodes.runtime.block_on(nodes.cluster.node(1).groups::<Shop>("shops")).unwrap();
    let sell_in = |group, number| nodes.runtime.block_on(shops.group(group).propose(sell([number]))).unwrap();
    let until_states = |states: Value| {
        until("the states", || (column(&nodes.json("feeds")["feeds"], "state") == states).then_some(()));
    };
    let until_sink = |expected: [&[u64]; 3]| {
        until("the sink has the sales", || ledger.numbers().values().eq(expected).then_some(()));
    };
    for group in 0..3 {
        sell_in(group, 1);
    }
    until_sink([&[1], &[1], &[1]]);
    for from in ["first", "now", "state"] {
        let refusal = nodes.tool(&format!("feeds reset report --from {from}")).refused();
        assert!(refusal.contains("report is not lost") && refusal.contains("--even-healthy"), "{refusal}");
    }
    assert!(nodes.tool("feeds reset reprot --from now").refused().contains("there is no feed"));

    // Shard 1 has a backlog, which a reset would skip. Shard 0 is lost, because the sink has a cursor from another log.
    ledger.refuse(|number| number == 3);
    sell_in(1, 3);
    {
        let cursors = &mut ledger.stored().cursors;
        let foreign = *cursors.last_entry().unwrap().get();
        cursors.first_entry().unwrap().insert(foreign);
    }
    sell_in(0, 2);
    until_states(json!(["lost", "failing", "running"]));
    nodes.tool("feeds reset report --from now").done();
    ledger.refuse(|_| false);
    nodes.tool("feeds resume report").done();
    sell_in(0, 4);
    until_sink([&[1, 4], &[1, 3], &[1]]);

    nodes.tool("feeds reset report --from first --group 2").done();
    until_sink([&[1, 4], &[1, 3], &[1, 1]]);
    nodes.tool("feeds reset report --from first --even-healthy").done();
    until_sink([&[1, 4, 1, 2, 4], &[1, 3, 1, 3], &[1, 1, 1]]);
}
