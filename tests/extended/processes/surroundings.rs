//! Neither signals nor the reader of its output stop a node.

use std::io::{BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use lovebird_tests::harness::Cluster;
use lovebird_tests::harness::process::{Process, Signal};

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
    // The node also ends if the test's process dies, because its standard input is closed then.
    let mut cluster = Cluster::of("noisy", 1, &["--until-stdin-ends"]);
    let node = cluster.node(1);
    node.process = Some(Process::spawn(
        node.command()
            .env_remove("RUST_LOG")
            .env_remove("RUST_BACKTRACE")
            .stdin(Stdio::piped())
            .stdout(output.try_clone().unwrap())
            .stderr(output),
    ));
    node.wait_for_readiness(200);
    for route in routes {
        assert_eq!(node.http.get_text(route).as_deref(), Ok("done"), "{route}");
    }
    node.wait_for_readiness(200);
    afterwards();
    node.process().close_stdin();
    assert!(node.wait().success());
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
