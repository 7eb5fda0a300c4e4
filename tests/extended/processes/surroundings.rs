//! Neither signals nor the reader of its output stop a node.

use std::io::{BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use lovebird_tests::harness::process::Signal;
use lovebird_tests::harness::{Cluster, Http, ports, program, until};

#[test]
fn signals_that_ask_for_a_reload_do_not_end_a_node_without_tls() {
    let mut cluster = Cluster::start_shared(1, &[]);
    let node = cluster.node(1);
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2, Signal::PIPE, Signal::XFSZ] {
        node.process().signal(signal);
        node.http.statement("x+=1").unwrap().ok();
    }
    assert!(node.terminate().success());
}

/// Lets a node write far more through each of `routes` than its unread `output` can hold. The node ends after
/// `afterwards`.
fn serve_with_output(output: OwnedFd, routes: [&str; 4], afterwards: impl FnOnce()) {
    let folder = tempfile::tempdir().unwrap();
    let http = Http::new(ports::free_address());
    let raft = ports::free_address();
    // The node also ends if this test fails, because its standard input is closed then.
    let mut node = Command::new(program::named("noisy"))
        .args(["node", "--id=1", "--until-stdin-ends", "--http", http.address(), "--raft", &raft])
        .args([format!("--peer=1={raft}"), format!("--data={}", folder.path().join("data").display())])
        .env_remove("RUST_LOG")
        .env_remove("RUST_BACKTRACE")
        .stdin(Stdio::piped())
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .spawn()
        .unwrap();
    let is_ready = || http.get("/ready").ok().filter(|reply| reply.status == 200);
    until("the node is ready", is_ready);
    for route in routes {
        assert_eq!(http.get_text(route).as_deref(), Ok("done"), "{route}");
    }
    until("the node is still ready", is_ready);
    afterwards();
    drop(node.stdin.take());
    until("the node ends", || node.try_wait().unwrap());
    assert!(node.wait().unwrap().success());
}

#[test]
#[ignore = "slow"]
fn a_node_serves_and_ends_whatever_fills_its_unread_output() {
    let mut routes = ["/log", "/stdout", "/stderr", "/panic"];
    for _ in 0..routes.len() {
        let (_unread, pipe) = std::io::pipe().unwrap();
        serve_with_output(pipe.into(), routes, || ());
        routes.rotate_left(1);
    }
}

/// systemd's journal is such a socket.
#[test]
fn the_reader_of_a_socket_learns_that_it_has_missed_lines() {
    let (reader, socket) = UnixStream::pair().unwrap();
    reader.set_read_timeout(Some(lovebird_tests::harness::node::LONG)).unwrap();
    serve_with_output(socket.into(), ["/stderr", "/log", "/stdout", "/panic"], || {
        assert!(BufReader::new(reader).lines().any(|line| line.unwrap().contains("lines were dropped")));
    });
}
