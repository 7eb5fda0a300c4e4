//! A cluster under load switches to TLS, and to another CA.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

use lovebird_tests::harness::process::{Process, Signal};
use lovebird_tests::harness::{Load, until};

use super::*;
use crate::archive::{FOLLOW, catch_up, stop};
use crate::support::{at, command, finish, spawn};

#[test]
#[ignore = "slow"]
fn all_certificates_and_the_ca_change_without_a_failed_request() {
    let (mut cluster, live, runtime) = start(3);
    let new = Certificates::create(&cluster, "new");
    let [old_ca, new_ca] =
        [&live, &new].map(|certificates| fs::read_to_string(certificates.0.join("ca.pem")).unwrap());
    let (tls, is_over) = (live.tls("client-app"), Arc::new(AtomicBool::new(false)));
    let (writer, stops) = (client(&cluster, tls.clone(), &runtime), is_over.clone());
    let writes = runtime.spawn(async move {
        for sum in (1..).take_while(|_| !stops.load(Ordering::Relaxed)) {
            assert_eq!(writer.propose(increment()).await.unwrap().reply, Ok(sum));
        }
    });
    let load = Load::with_timeout(&cluster, 3, WAIT_TIMEOUT);
    let reload_all = |cluster: &mut Cluster, round| {
        tls.reload().unwrap();
        for node in &mut cluster.nodes {
            node.process().signal(Signal::HUP);
            until("the node reloads", || {
                (node.output().matches("reloaded the").count() == round).then_some(())
            });
            load.run(20);
        }
    };
    // A broken file changes nothing.
    fs::write(live.0.join("ca.pem"), "").unwrap();
    cluster.node(1).process().signal(Signal::HUP);
    cluster.node(1).wait_for_line("the old certificates stay in use");

    fs::write(live.0.join("ca.pem"), old_ca + &new_ca).unwrap();
    load.worst_gap();
    reload_all(&mut cluster, 1);
    let left_behind = client(&cluster, live.tls("client-app"), &runtime);
    let query = || runtime.block_on(left_behind.query("tls".to_owned(), lovebird::Read::Stale));
    for owner in ["node-1", "node-2", "node-3", "client-app"] {
        for file in [format!("{owner}.pem"), format!("{owner}.key")] {
            fs::copy(new.0.join(&file), live.0.join(&file)).unwrap();
        }
    }
    reload_all(&mut cluster, 2);
    query().unwrap();
    fs::write(live.0.join("ca.pem"), new_ca).unwrap();
    reload_all(&mut cluster, 3);
    println!("measured: worst gap between writes {} ms, by a rotation", load.worst_gap().as_millis());

    let refused = until("the old certificate is refused", || query().err()).to_string();
    assert!(refused.contains("not signed by a CA that the node trusts"), "{refused}");
    let expiry = new.tls("node-1").expiry().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
    cluster.node(1).wait_for_metric("certificate_expiry_timestamp_seconds", "", expiry);
    is_over.store(true, Ordering::Relaxed);
    runtime.block_on(writes).unwrap();
    let histories = load.stop();
    histories.check(&cluster);
    assert_eq!(histories.unsuccessful(), 0);
}

/// The commands of each numbered step in a section of the manual.
fn steps_of(heading: &str) -> Vec<&'static str> {
    let (_, rest) = include_str!("../../../../docs/security.md").split_once(heading).unwrap();
    let section = rest.split("\n## ").next().unwrap();
    let steps = section.lines().filter(|line| line.starts_with(|first: char| first.is_ascii_digit()));
    steps.map(|step| step.rsplit('`').nth(1).unwrap()).collect()
}

#[test]
#[ignore = "slow"]
fn the_manual_changes_the_ca_of_a_node_and_of_all_commands_that_keep_running() {
    let (mut cluster, live, _runtime) = start(1);
    let folder = cluster.directory().to_owned();
    Certificates::create(&cluster, "new");
    let flags = format!("{} {}", at(&cluster, &[1]), live.flags("operator-admin"));
    let commands = [
        (format!("{FOLLOW} --out archive"), "\"point\""),
        ("export --every 1h --out backups".to_owned(), "Check:"),
        ("dashboard --listen 127.0.0.1:0".to_owned(), "The dashboard is at"),
        ("top".to_owned(), "commands/s"),
    ];
    let mut tools = Vec::new();
    for (number, (line, greeting)) in commands.into_iter().enumerate() {
        let log = folder.join(format!("tool-{number}.log"));
        let tool = Process::logged(command(&format!("{line} {flags}")).current_dir(&folder), &log);
        until(&format!("{line} has begun"), || tool.output().find(greeting));
        tools.push(tool);
    }
    let hang_up = |tool: &mut Process, text: &str, count: usize| {
        tool.signal(Signal::HUP);
        until(text, || {
            assert_eq!(tool.ended(), None, "{}", tool.output());
            (tool.output().to_lowercase().matches(text).count() == count).then_some(())
        });
    };

    let steps = steps_of("## Change the CA");
    assert_eq!(steps.len(), 3);
    for (number, step) in steps.into_iter().enumerate() {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-ec", step]).current_dir(&folder);
        finish(shell).done();
        hang_up(cluster.node(1).process(), "reloaded", number + 1);
        tools.iter_mut().for_each(|tool| hang_up(tool, "reloaded", number + 1));
    }
    catch_up(&tools[0]);
    run(&format!("certificates --cluster test --operators later --out {}", live.0.display())).done();
    run(&format!("snapshot {} {}", at(&cluster, &[1]), live.flags("operator-later"))).done();

    // A broken file changes nothing.
    fs::write(live.0.join("ca.pem"), "").unwrap();
    tools.iter_mut().for_each(|tool| hang_up(tool, "the old certificates stay in use", 1));
    catch_up(&tools[0]);
    tools.into_iter().for_each(stop);
}

#[test]
#[ignore = "slow"]
fn an_archive_continues_with_a_renewed_certificate() {
    let (mut cluster, live, _runtime) = start(1);
    let archive = cluster.directory().join("archive");
    let flags = format!("--patience 1 {} {}", at(&cluster, &[1]), live.flags("operator-admin"));
    let tool = spawn(&cluster, &format!("{FOLLOW} --out {} {flags}", archive.display()));
    catch_up(&tool);
    let new = Certificates::create(&cluster, "new");
    cluster.kill_all();
    new.give_to(&mut cluster, 1, "");
    cluster.start_all();
    until("the tool warns", || tool.output().find("certificate"));
    for file in ["ca.pem", "operator-admin.pem", "operator-admin.key"] {
        fs::copy(new.0.join(file), live.0.join(file)).unwrap();
    }
    catch_up(&tool);
    stop(tool);
}

#[test]
#[ignore = "slow"]
fn a_running_cluster_switches_to_tls_node_by_node() {
    let mut cluster = Cluster::start_shared(3, &["--election-ms", "1000"]);
    let certificates = Certificates::create(&cluster, "certs");
    let plain = format!("status {}", at(&cluster, &[1]));
    let encrypted = format!("{plain} {}", certificates.flags("operator-admin"));
    assert!(run(&encrypted).err.contains("does not use TLS"));
    let load = Load::with_timeout(&cluster, 3, WAIT_TIMEOUT);
    for flags in ["--insecure", ""] {
        run(&plain).done();
        for id in cluster.ids() {
            assert!(cluster.node(id).terminate().success());
            load.run(20);
            certificates.give_to(&mut cluster, id, flags);
            cluster.node(id).start();
            cluster.node(id).wait_for_readiness(200);
            cluster.propose(id, "y+=1");
        }
        run(&encrypted).done();
    }
    assert!(run(&plain).err.contains("requires TLS"));
    load.check(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_node_warns_about_an_expired_ca() {
    let mut cluster = Cluster::stopped_shared(1, &[]);
    let certificates = Certificates::create(&cluster, "tls");
    let mut params = rcgen::CertificateParams::default();
    (params.is_ca, params.not_after) =
        (rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained), rcgen::date_time_ymd(2020, 1, 1));
    let (expired, file) =
        (params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap(), certificates.0.join("ca.pem"));
    fs::write(&file, fs::read_to_string(&file).unwrap() + &expired.pem()).unwrap();
    certificates.give_to(&mut cluster, 1, "");
    cluster.start_all();
    cluster.node(1).wait_for_line("has expired: renew it. This also counts each CA");
}
