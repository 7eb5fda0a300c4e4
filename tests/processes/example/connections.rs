//! Connections that are open but unused harm no other caller.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use lovebird_tests::harness::node::LONG;
use lovebird_tests::harness::{Cluster, Node, until};

use crate::service::{Arithmetic, Command, Operator};

const HEALTH: &str = "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n";
const WRITE: &str = "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\nx+=1";

/// Reads time out before the server would close a silent connection by itself.
fn send(node: &Node, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.http.address()).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

#[track_caller]
fn expect_ok(stream: &TcpStream) {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).unwrap();
    assert_eq!(line, "HTTP/1.1 200 OK\r\n");
}

#[test]
#[ignore = "slow"]
fn unused_connections_make_room_but_a_stream_keeps_its_place() {
    let cluster = Cluster::start_shared(1, &["--http-connections", "3"]);
    let node = &cluster.nodes[0];
    let events = send(node, "GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n");
    expect_ok(&events);
    let answered = "GET /status HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let without_body = WRITE.trim_end_matches("x+=1");
    for (request, count) in [(answered, 4), ("", 200), ("GET /sta", 4), (without_body, 2)] {
        let _unused: Vec<_> = (0..count).map(|_| send(node, request)).collect();
        expect_ok(&send(node, HEALTH));
        expect_ok(&send(node, WRITE));
    }
    assert!(BufReader::new(events).lines().any(|line| line.unwrap().contains(r#""index":4"#)));
    until("the node counts them", || {
        node.metric("rejections_total", "connections").filter(|count| *count > 0.0)
    });
}

#[test]
fn a_health_check_passes_while_all_places_are_busy() {
    let cluster = Cluster::start_shared(1, &["--http-connections", "1"]);
    let node = &cluster.nodes[0];
    let events = send(node, "GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n");
    expect_ok(&events);
    let waiting = send(node, WRITE);
    // The check's connection serves nothing else.
    let mut replies = String::new();
    send(node, &[HEALTH, WRITE].concat()).read_to_string(&mut replies).unwrap();
    assert!(replies.starts_with("HTTP/1.1 200") && replies.matches("HTTP/1.1").count() == 1, "{replies}");
    drop(events);
    expect_ok(&waiting);
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn an_open_subscription_keeps_no_buffer_for_the_records_that_it_has_sent() {
    let mut cluster = Cluster::start_shared(1, &[]);
    let node = cluster.node(1);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = lovebird::connect::<Arithmetic>(&node.cluster, [&node.raft]).with_timeout(LONG);
        let command = Command { name: "x".repeat(1 << 20), operator: Operator::Add, operand: 1 };
        client.propose(command).await.unwrap();
        let before = node.process().memory().resident_bytes;
        let mut subscriptions: Vec<_> = (0..150).map(|_| client.subscribe(1)).collect();
        for subscription in &mut subscriptions {
            subscription.next().await.unwrap();
        }
        let mebibytes = node.process().memory().resident_bytes.saturating_sub(before) >> 20;
        println!("150 subscriptions take {mebibytes} MiB");
        assert!(mebibytes < 75);
    });
}
