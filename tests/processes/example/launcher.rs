//! The first command of the README starts three nodes through a launcher. When the launcher ends, for any reason, its nodes end, too.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use lovebird_tests::harness::http::NoReply;
use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::{Http, ports, program, until};
use tempfile::TempDir;

/// A launcher and the addresses of its nodes.
struct Launcher {
    launcher: Process,
    nodes: Vec<Http>,
    raft_port: u16,
    data: PathBuf,
}

/// The directory and the ports that several launchers use one after another.
struct Workspace {
    directory: TempDir,
    http_port: u16,
    raft_port: u16,
}

impl Workspace {
    fn new() -> Workspace {
        let (http_port, raft_port) = (ports::free_range(3), ports::free_range(3));
        Workspace { directory: tempfile::tempdir().unwrap(), http_port, raft_port }
    }

    fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    fn run(&self, flags: &[&str]) -> Process {
        let mut command = Command::new(program::arithmetic());
        command.args([
            "--http-port",
            &self.http_port.to_string(),
            "--raft-port",
            &self.raft_port.to_string(),
        ]);
        command.arg("--data").arg(self.data()).args(flags);
        Process::logged(&mut command, &self.directory.path().join("launcher.log"))
    }

    /// Runs a launcher and waits until it has printed the addresses of its nodes.
    fn launch(&self, flags: &[&str]) -> Launcher {
        let before = fs::read_to_string(self.directory.path().join("launcher.log")).unwrap_or_default().len();
        let mut launcher = self.run(flags);
        until("the launcher reports a leader", || {
            let output = launcher.output();
            assert!(launcher.ended().is_none(), "the launcher has ended; output: {output:?}");
            output[before..].contains("curl -d 'x+=5'").then_some(())
        });
        let nodes = (0..3).map(|at| Http::new(format!("127.0.0.1:{}", self.http_port + at))).collect();
        Launcher { launcher, nodes, raft_port: self.raft_port, data: self.data() }
    }
}

impl Launcher {
    fn value(&self, at: usize, statement: &str) -> i64 {
        self.nodes[at].statement_within(statement, Duration::from_secs(30)).unwrap().ok().1
    }

    /// Waits until no node answers any more, and all ports and directories are free.
    fn await_end(&self) {
        for node in &self.nodes {
            until("the nodes are gone", || (node.get("/status") == Err(NoReply::Refused)).then_some(()));
        }
        // The nodes keep listening to their peers for a moment, so that the leader can hand over its leadership.
        for port in self.raft_port..self.raft_port + 3 {
            until("the nodes' ports are free", || TcpListener::bind(("127.0.0.1", port)).ok());
        }
        // A node closes its ports first. It keeps its directory until its last write has ended.
        for node in 1..=3 {
            let lock = File::open(self.data.join(format!("{node}/lock"))).unwrap();
            until("the nodes' directories are free", || lock.try_lock().ok());
            lock.unlock().unwrap();
        }
    }
}

#[test]
#[ignore = "slow"]
fn three_launched_nodes_keep_their_data_over_a_restart() {
    let workspace = Workspace::new();
    let mut launched = workspace.launch(&[]);
    let output = launched.launcher.output();
    for node in &launched.nodes {
        assert!(output.contains(node.address()), "{} is not in {output:?}", node.address());
    }
    assert_eq!(launched.value(0, "x+=5"), 5);
    assert_eq!(launched.value(1, "x?"), 5);
    launched.launcher.terminate();
    let status = launched.launcher.wait();
    assert!(
        status.success(),
        "the launcher ended with {status} after SIGTERM: {}",
        launched.launcher.output()
    );
    launched.await_end();

    let mut launched = workspace.launch(&[]);
    assert_eq!(launched.value(2, "x?"), 5, "the data must still be there");
    launched.launcher.terminate();
    assert!(launched.launcher.wait().success());

    let mut launched = workspace.launch(&["--fresh"]);
    assert_eq!(launched.value(2, "x?"), 0, "--fresh must delete the data");
    launched.launcher.terminate();
    assert!(launched.launcher.wait().success());
}

#[test]
#[ignore = "slow"]
fn the_launcher_passes_the_groups_to_its_nodes() {
    let workspace = Workspace::new();
    let mut launched = workspace.launch(&["--groups", "3", "--replicas", "1"]);
    assert_eq!(launched.value(0, "x+=5"), 5);
    for (at, node) in launched.nodes.iter().enumerate() {
        assert_eq!(launched.value(at, "x?"), 5);
        assert_eq!(node.get("/status").unwrap().body["groups"].as_array().unwrap().len(), 1);
        let log = node.get(&format!("/log?group={}", lovebird::shards::group_of(b"x", 3))).unwrap();
        assert_eq!(log.body[0]["text"], "x+=5", "{log:?}");
    }
    launched.launcher.terminate();
    assert!(launched.launcher.wait().success());
}

#[test]
#[ignore = "slow"]
fn a_killed_launcher_leaves_no_node_behind() {
    let workspace = Workspace::new();
    let mut launched = workspace.launch(&[]);
    assert_eq!(launched.value(0, "x+=5"), 5);
    launched.launcher.kill();
    launched.await_end();
    // All locks and ports are free again, so another launcher can start.
    let mut launched = workspace.launch(&[]);
    assert_eq!(launched.value(0, "x?"), 5);
    launched.launcher.terminate();
    assert!(launched.launcher.wait().success());
}

#[test]
fn the_launcher_names_a_port_that_is_in_use() {
    let workspace = Workspace::new();
    for (port, flag) in [(workspace.http_port + 1, "--http-port"), (workspace.raft_port + 2, "--raft-port")] {
        let _taken = until("the port is free", || TcpListener::bind(("127.0.0.1", port)).ok());
        let mut launcher = workspace.run(&[]);
        assert!(!launcher.wait().success());
        let output = launcher.output();
        assert!(output.contains(&port.to_string()) && output.contains(flag), "{output:?}");
    }
    assert!(!workspace.data().exists(), "no data may be written");
}

#[test]
fn fresh_deletes_only_directories_of_nodes() {
    let workspace = Workspace::new();
    let precious = workspace.data().join("2").join("thesis.txt");
    fs::create_dir_all(precious.parent().unwrap()).unwrap();
    fs::write(&precious, "all my work").unwrap();
    let mut launcher = workspace.run(&["--fresh"]);
    assert!(!launcher.wait().success());
    assert!(launcher.output().contains("--fresh cannot delete"), "{:?}", launcher.output());
    assert_eq!(fs::read_to_string(&precious).unwrap(), "all my work");
}
