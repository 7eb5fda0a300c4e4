//! The command `reshape` of the arithmetic example, in both models and with TLS.

use lovebird_tests::harness::{Cluster, ports, program, until};

use crate::support::{ToolOutput, at, run, run_program};
use crate::tls::Certificates;

const VARIABLES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn reshape(arguments: &str) -> ToolOutput {
    run_program(program::arithmetic(), &format!("reshape {arguments}"))
}

/// Returns the reply to an addition with an idempotency key.
fn add(cluster: &Cluster, key: &str, variable: &str) -> (u64, i64) {
    let send = || cluster.http(1).post_keyed("/", &format!("{key:?}"), &format!("{variable}+=5")).ok();
    until("the node answers", || send().filter(|reply| ![503, 504].contains(&reply.status))).ok()
}

fn grow(mode: &str, has_tls: bool) {
    let mut cluster = Cluster::stopped(1, &[]);
    let folder = cluster.directory().to_owned();
    let certificates = has_tls.then(|| Certificates::create_in(folder.join("certs")));
    let tls = |owner| certificates.as_ref().map(|it| it.flags(owner)).unwrap_or_default();
    let start = |cluster: &mut Cluster, flags: &str| {
        cluster.node(1).set_flags(&format!("--mode {mode} {} --insecure-http {flags}", tls("node-1")));
        cluster.node(1).start();
    };
    start(&mut cluster, "");
    let first = VARIABLES.map(|variable| add(&cluster, variable, variable));

    let (node, admin) = (cluster.node(1).raft.clone(), tls("operator-admin"));
    for (round, groups) in [(2, 2), (3, 4)] {
        let (backup, data) = (folder.join(format!("backup-{groups}")), folder.join(format!("new-{groups}")));
        run(&format!("export --node {node} {admin} --out {}", backup.display())).done();
        let backup = backup.read_dir().unwrap().next().unwrap().unwrap().path();
        let shape = format!("--cluster test --mode {mode} --groups {groups} --data {}", data.display());
        let rehearsal = reshape(&format!("{shape} --rehearse {}", backup.display())).done();
        assert!(rehearsal.contains("The rehearsal has passed") && !data.exists(), "{rehearsal}");

        let output = reshape(&format!("{shape} --node {node} {admin}"));
        assert!(output.err.contains(&format!(": {} of", groups)), "no progress: {output:?}");
        assert!(output.done().contains(&format!("with --groups {groups} and --auto-join")));
        cluster.node(1).wait_for_readiness(503);
        let status = || run(&format!("status --node {node} {admin}")).out;
        until("the status names the reshape", || {
            status().contains("a reshape has replaced this cluster").then_some(())
        });
        let top = until("the view shows the node as retired", || {
            Some(run(&format!("top --once --node {node} {admin}")).out)
                .filter(|top| top.contains("  retired  "))
        });
        assert!(top.contains("is unavailable") && !top.contains("Ready:"), "{top}");
        assert!(cluster.node(1).terminate().success());

        // The three local nodes would form an empty cluster within that directory.
        let [http, raft] = [(); 2].map(|()| ports::free_range(3));
        let launch = format!("--http-port {http} --raft-port {raft} --data {}", data.display());
        assert!(
            run_program(program::arithmetic(), &launch)
                .refused()
                .contains("is the data directory of one node")
        );
        cluster.node(1).data = data;
        start(&mut cluster, &format!("--groups {groups} --auto-join"));
        for (variable, first) in VARIABLES.into_iter().zip(first) {
            assert_eq!(add(&cluster, variable, variable), first);
            assert_eq!(add(&cluster, &format!("{variable}-{round}"), variable).1, 5 * round);
        }
    }

    // Without the flag, the node would serve the empty first group.
    assert!(cluster.node(1).terminate().success());
    cluster.node(1).flags.retain(|flag| !["--groups", "4"].contains(&flag.as_str()));
    assert!(cluster.node(1).refusal().contains("groups"));
}

#[test]
#[ignore = "slow"]
fn the_arithmetic_service_moves_into_two_and_four_groups_with_tls() {
    grow("state-machine", true);
}

#[test]
#[ignore = "slow"]
fn the_arithmetic_service_grows_as_a_primary_with_backups() {
    grow("primary-backup", false);
}

#[test]
#[ignore = "slow"]
fn a_server_without_keyed_commands_stays_unsharded() {
    let mut cluster = Cluster::of("noisy", 1, &[]);
    cluster.start_all();
    cluster.node(1).wait_for_readiness(200);
    let data = cluster.directory().join("new");
    let line = format!("reshape --cluster test --groups 2 {} --data {}", at(&cluster, &[1]), data.display());
    let error = run_program(program::named("noisy"), &line).refused();
    assert!(error.contains("call `Server::groups`. Nothing was changed."), "{error}");
}

/// A volume that only this test sees.
#[cfg(target_os = "linux")]
struct Volume(std::path::PathBuf);

#[cfg(target_os = "linux")]
impl Volume {
    fn mount(&self, options: &str) {
        run_program("mount", &format!("-t tmpfs -o {options} tmpfs {}", self.0.display())).done();
    }
}

#[cfg(target_os = "linux")]
impl Drop for Volume {
    fn drop(&mut self) {
        run_program("umount", &self.0.display().to_string());
    }
}

#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn a_reshape_without_room_leaves_the_old_cluster_serving() {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    const AMPLE: &str = "size=64m,nr_inodes=1000";

    lovebird_tests::own_process::with_own_mounts(|| {
        let mut cluster = Cluster::start(1, &[]);
        let mut sum = add(&cluster, "first", "a").1;
        let volume = Volume(cluster.directory().join("volume"));
        std::fs::create_dir(&volume.0).unwrap();
        volume.mount(AMPLE);
        let resize = |options: &str| volume.mount(&format!("remount,{options}"));
        let (node, data) = (format!("--cluster test {}", at(&cluster, &[1])), volume.0.join("new"));
        let line = format!(
            "{node} --groups 8 --data {} --scratch {}",
            data.display(),
            cluster.directory().display()
        );

        // The volume is too small from the start, or has become so by the time that the cluster has stopped. With 36
        // inodes, the data itself fits, but a node could not run on it.
        let shortages = [
            (1, "size=64k", "more KiB"),
            (1, "nr_inodes=8", "more inodes"),
            (3, "size=64k", "No space left"),
            (3, "nr_inodes=8", "No space left"),
            (3, "nr_inodes=36", "more inodes"),
        ];
        for (step, options, reason) in shortages {
            resize(if step == 1 { options } else { AMPLE });
            let mut command = Command::new(program::arithmetic());
            let mut child =
                command.arg("reshape").args(line.split(' ')).stderr(Stdio::piped()).spawn().unwrap();
            let mut said = String::new();
            for line in BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap) {
                if line.starts_with("Step 2") {
                    resize(options);
                }
                said += &line;
            }
            assert_eq!(child.wait().unwrap().code(), Some(1), "{options}: {said}");
            assert!(
                said.contains(reason) && !said.contains(&format!("Step {}", step + 1)),
                "{options}: {said}"
            );
            assert!(!data.join("identity").exists() && !data.join("snapshots").exists());
            sum += 5;
            assert_eq!(add(&cluster, &format!("{step}-{options}"), "a").1, sum);
            reshape(&format!("{node} --abort")).done();
            resize(AMPLE);
        }

        reshape(&line).done();
        assert!(cluster.node(1).terminate().success());
        cluster.node(1).data = data;
        cluster.node(1).set_flags("--groups 8 --auto-join");
        cluster.node(1).start();
        assert_eq!(add(&cluster, "last", "a").1, sum + 5);
        cluster.kill_all();
    });
}
