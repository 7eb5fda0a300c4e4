//! What takes the room on the disk of a node.

use std::fs;
use std::io::Write;
use std::process::Command;

use lovebird_tests::harness::{Cluster, until};
use lovebird_tests::own_process;

use crate::support::{json, run};

#[test]
#[ignore = "slow"]
fn the_status_shows_a_full_disk_and_its_advice_lets_commands_through() {
    own_process::with_own_mounts(|| {
        let mut cluster = Cluster::stopped_shared(1, &[]);
        let node = cluster.node(1);
        fs::create_dir_all(&node.data).unwrap();
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=25m", "tmpfs"]).arg(&node.data).status();
        assert!(mounted.unwrap().success());
        node.start();
        let add = || node.http.statement("a+=1").ok().filter(|reply| reply.status == 200);
        until("a command is committed", add);
        let target = format!("--node {}", node.raft);
        let shows =
            |text: &str| until(text, || run(&format!("status {target}")).done().contains(text).then_some(()));

        let mut other = fs::File::create(node.data.join("other")).unwrap();
        while other.write_all(&[1; 1 << 16]).is_ok() {}
        shows("has paused");
        assert_eq!(node.http.statement("a+=1").unwrap().text("outcome"), "not-committed");

        // This gives back two floors and a half.
        other.set_len(other.metadata().unwrap().len() - (1280 << 10)).unwrap();
        shows("run `lovebird use-reserve`");
        assert!(
            node.http
                .get_text("/metrics")
                .unwrap()
                .lines()
                .any(|line| line.starts_with("lovebird_disk_shortage") && line.ends_with(" 1"))
        );
        run(&format!("use-reserve {target}")).done();
        until("a command uses the reserve", add);

        drop(other);
        assert!(node.terminate().success());
        assert!(Command::new("umount").arg(&node.data).status().unwrap().success());
    });
}

#[test]
#[ignore = "slow"]
fn no_node_may_stop_while_the_majority_needs_one_with_a_full_disk() {
    own_process::with_own_mounts(|| {
        let mut cluster = Cluster::stopped_shared(3, &[]);
        let data = cluster.node(2).data.clone();
        fs::create_dir_all(&data).unwrap();
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=25m", "tmpfs"]).arg(&data).status();
        assert!(mounted.unwrap().success());
        cluster.start_all();
        let check = format!("drain 1 --check --node {}", cluster.node(1).raft);
        until("node 1 may stop", || (run(&check).code == 0).then_some(()));

        let mut other = fs::File::create(data.join("other")).unwrap();
        while other.write_all(&[1; 1 << 16]).is_ok() {}
        until("node 1 must stay", || {
            let output = run(&check);
            (output.code == 1 && output.out.contains("node 2 has a full disk")).then_some(())
        });

        drop(other);
        cluster.kill_all();
        assert!(Command::new("umount").arg(&data).status().unwrap().success());
    });
}

#[test]
#[ignore = "slow"]
fn the_status_names_what_holds_the_log() {
    let mut cluster = Cluster::start_shared(1, &["--history-hours", "1"]);
    let address = cluster.node(1).raft.clone();
    let status = format!("status --node {address}");
    let text = run(&status).done();
    assert!(text.contains("the log is held by the history ("), "{text}");
    assert_eq!(json(&status)["holds"][&address][0]["holder"], "the history");
}
