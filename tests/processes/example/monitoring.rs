//! The example's metrics, health checks and log.

use std::collections::BTreeSet;

use lovebird_tests::harness::process::Signal;
use lovebird_tests::harness::{Cluster, until};

/// All names of metrics in a text, without the endings that Prometheus adds to histograms.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words.filter(|word| word.starts_with("lovebird_"));
    names
        .map(|name| name.trim_end_matches("_bucket").trim_end_matches("_sum").trim_end_matches("_count"))
        .collect()
}

#[test]
#[ignore = "slow"]
fn the_metrics_are_those_of_the_table_and_of_the_grafana_dashboard() {
    let mut cluster = Cluster::start_shared(2, &["--snapshot-records", "5", "--election-ms", "1000"]);
    let leader = cluster.leader();
    (0..7).for_each(|_| _ = cluster.propose(leader, "x+=1"));
    let node = cluster.node(leader);
    node.wait_for_line("took a snapshot at log index");
    for (name, value) in [
        ("applied_index", 7.0),
        ("commit_index", 7.0),
        ("sessions", 1.0),
        ("voters", 2.0),
        ("in_flight_commands", 0.0),
    ] {
        node.wait_for_metric(name, "", value);
    }
    for name in [
        "reply_seconds_sum",
        "sync_seconds_sum",
        "snapshot_bytes",
        "log_bytes",
        "disk_free_bytes",
        "elections_total",
    ] {
        until(name, || node.metric(name, "").filter(|found| *found > 0.0));
    }
    let text = node.http.get_text("/metrics").unwrap();
    let mut served = metric_names(&text);
    // The tests of TLS check this metric.
    served.insert("lovebird_certificate_expiry_timestamp_seconds");
    // Only a node with many groups or with feeds serves these.
    let mut defined = metric_names(include_str!("../../../core/src/monitoring/metrics.rs"));
    defined.extend(metric_names(include_str!("../../../feeds/src/delivery/metrics.rs")));
    defined.extend(metric_names(include_str!("../../../feeds/src/streams/jobs/metrics.rs")));
    served.extend(defined.into_iter().filter(|name| {
        ["_group", "_limited_", "_feed_", "_source_", "_job_"].iter().any(|part| name.contains(part))
    }));
    let of_kafka = metric_names(include_str!("../../../integrations/kafka/src/groups/lag.rs"));
    served.extend(of_kafka.into_iter().filter(|name| name.contains("kafka_")));
    assert_eq!(served, metric_names(include_str!("../../../docs/monitoring.md")));
    assert_eq!(served, metric_names(include_str!("../../../docs/grafana.json")));
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_logs_few_lines_and_no_error() {
    let mut cluster = Cluster::start_shared(3, &[]);
    for id in cluster.ids() {
        cluster.propose(id, "x+=5");
        assert!(cluster.node(id).terminate().success());
        cluster.node(id).start();
        cluster.node(id).wait_for_readiness(200);
    }
    for node in &cluster.nodes {
        node.wait_for_line("was elected leader in term");
        node.wait_for_line("the members are 1 at");
        let log = node.output();
        assert!(!log.contains("ERROR") && log.lines().count() < 40, "{log}");
    }
}

#[test]
#[ignore = "slow"]
fn a_paused_leader_and_a_lost_majority_show_in_log_metrics_and_readiness() {
    let mut cluster = Cluster::start_shared(3, &["--election-ms", "1000"]);
    let paused = cluster.leader();
    cluster.node(paused).process().signal(Signal::STOP);
    let other = cluster.others(paused)[0];
    let leader =
        until("another node leads", || cluster.node(other).status()?.leader.filter(|id| *id != paused));
    // The paused node never answers the new leader. So its lag counts only the records after the leader's first sample of it.
    cluster.node(leader).wait_for_metric("peer_lag_records", &format!("peer=\"{paused}\""), 0.0);
    cluster.propose(leader, "x+=1");
    let leader = until("the leader reports the lost node and its lag", || {
        let id = cluster.node(other).status()?.leader.filter(|id| *id != paused)?;
        let node = cluster.node(id);
        let lag = node.metric("peer_lag_records", &format!("peer=\"{paused}\""))?;
        (lag == 1.0 && node.output().contains(&format!("lost contact with node {paused}"))).then_some(id)
    });
    cluster.node(paused).process().signal(Signal::CONT);
    cluster.node(paused).wait_for_line("its process was paused");
    cluster.node(leader).wait_for_line(&format!("regained contact with node {paused}"));
    assert!(cluster.node(paused).metric("pauses_total", "") >= Some(1.0));

    cluster.others(leader).into_iter().for_each(|id| cluster.node(id).kill());
    cluster.node(leader).wait_for_readiness(503);
    assert_eq!(cluster.http(leader).get("/health").unwrap().status, 200);
    cluster.node(leader).wait_for_metric("ready", "", 0.0);
}
