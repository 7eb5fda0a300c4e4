//! What browsers and proxies need. `tests/python/neighbours` runs the real ones.

use super::*;

#[test]
fn a_foreign_page_cannot_write() {
    const FOREIGN: &str = "Origin: https://other.example";
    let mut cluster = stopped_with("market", 1);
    let status = |cluster: &Cluster, headers: &[&str]| {
        let url = format!("{}/commands?timeout_ms=50000", cluster.http(1).address());
        send(curl().args([&url, "-d", "\"tea\""]).args(headers.iter().flat_map(|header| ["-H", header]))).0
    };
    let needs_consent: [&[&str]; 3] = [
        &[FOREIGN, "Content-Type: application/json"],
        &[FOREIGN, "X-Forwarded-For: ::1"],
        &[FOREIGN, "Host: other.example"],
    ];

    start(&mut cluster);
    for origin in [FOREIGN, "Origin: null", "Origin: http://localhost.other.example"] {
        assert_eq!(
            status(&cluster, &[origin, "Sec-Fetch-Site: cross-site", "Content-Type: text/plain"]),
            403
        );
    }
    assert_eq!(post(&cluster, 1, "/queries", "", "\"tea\"").1["answer"], 0);
    assert_eq!(needs_consent.map(|headers| status(&cluster, headers)), [403; 3]);

    cluster.node(1).kill();
    cluster.node(1).flags.push("--trusted-origin=HTTPS://shop.example:443/".into());
    start(&mut cluster);
    assert_eq!(needs_consent.map(|headers| status(&cluster, headers)), [403; 3]);
    for own in ["Origin: https://shop.example", "Origin: http://localhost:5173", "Origin:"] {
        assert_eq!(status(&cluster, &[own]), 200, "{own}");
    }
}

#[test]
#[ignore = "slow"]
fn a_node_without_a_leader_ends_its_streams_and_lets_a_browser_try_again() {
    let mut cluster = Cluster::start_shared(2, &FLAGS);
    cluster.propose_with_retries(1, "x+=1");
    cluster.node(2).kill();
    let url = format!("{}/events", cluster.http(1).address());
    let stream = output(curl().args(["--include", &url]));
    assert!(stream.contains("x-accel-buffering: no") && stream.contains("data: "), "{stream}");
    assert!(!stream.contains("timed out"), "{stream}");

    let from_now = format!("{url}?from=now");
    assert_eq!(send(curl().arg(&from_now)).0, 503);
    let for_browser = output(curl().args(["--include", "-H", "Accept: text/event-stream", &from_now]));
    assert!(for_browser.starts_with("HTTP/1.1 200") && for_browser.contains("retry: 1000"), "{for_browser}");
}
