//! Variables and files as people write them.

use std::fs;

use lovebird_tests::harness::process::Process;

use super::*;
use crate::support::run;
use crate::tls::Certificates;

/// Starts node 1 in the cluster's directory, with variables only.
fn start_with(cluster: &mut Cluster, variables: &[&str]) {
    let mut arguments = ["-c", r#"cd "$0" && exec env -i "$@""#, cluster.directory().to_str().unwrap()]
        .map(String::from)
        .to_vec();
    let node = cluster.node(1);
    arguments.extend([
        "LOVEBIRD_ID='1'".to_owned(),
        format!("LOVEBIRD_HTTP={}\r", node.http.address()),
        format!("LOVEBIRD_RAFT={}", node.raft),
        format!("LOVEBIRD_PEER=\"1={}\"", node.raft),
    ]);
    arguments.extend(variables.iter().copied().chain(node.program.to_str()).map(String::from));
    node.process = Some(Process::start("sh", &arguments, &node.output));
    node.wait_for_readiness(200);
}

#[test]
fn a_variable_is_understood_or_named_in_a_warning() {
    let mut cluster = Cluster::stopped_shared(1, &[]);
    let data = "LOVEBIRD_DATA=\"volume\"";
    let odd = [data, "LOVEBIRD_KEY_EXPIRY_MS=40000000000", "RUST_LOG='info'"];
    start_with(&mut cluster, &odd);
    assert_eq!(post(&cluster, 1, "/", "\"first\"", "x+=1").0, 200);
    cluster.node(1).wait_for_line("--key-expiry-ms must be");

    // Earlier releases have put the data there.
    cluster.node(1).kill();
    fs::rename(cluster.directory().join("volume"), cluster.directory().join("\"volume\"")).unwrap();
    start_with(&mut cluster, &[data]);
    assert_eq!(cluster.read(1, "x").1, 1);
    cluster.node(1).wait_for_line("LOVEBIRD_DATA counts with its quotes");

    cluster.node(1).kill();
    start_with(&mut cluster, &[data, "RUST_LOG=warning"]);
    cluster.node(1).wait_for_line("RUST_LOG=warning hides all");
}

#[test]
fn a_path_that_no_shell_has_expanded_gets_no_new_data() {
    let mut cluster = Cluster::stopped_shared(1, &[]);
    let folder = cluster.directory().to_owned();
    let node = cluster.node(1);
    node.launcher = vec!["env".into(), format!("--chdir={}", folder.display())];
    for path in ["~/data", "$STATE_DIRECTORY/data", "%S/data", "'data'", "“data”"] {
        node.data = path.into();
        let refusal = node.refusal();
        assert!(refusal.contains("write the path out") && !folder.join(path).exists(), "{refusal}");
    }
    // Earlier releases have put the data there.
    fs::create_dir(folder.join(&node.data)).unwrap();
    node.start();
    node.wait_for_readiness(200);
}

#[test]
fn a_preferred_zone_that_cannot_work_is_explained() {
    let mut cluster = Cluster::stopped_shared(1, &["--leader-zone=east"]);
    let refusal = cluster.node(1).refusal();
    assert!(refusal.contains("prefers zone east for the leaders, but has no zone itself"), "{refusal}");

    start_with(&mut cluster, &["LOVEBIRD_DATA=volume", "LOVEBIRD_ZONE=west", "LOVEBIRD_LEADER_ZONE=east"]);
    cluster.node(1).wait_for_line("the preferred zone east has no effect, because no voter is in it");
}

#[test]
fn fresh_empties_a_volume_and_keeps_it() {
    let mut cluster = Cluster::stopped_shared(1, &["--fresh"]);
    let of_file_system = cluster.node(1).data.join("lost+found");
    fs::create_dir_all(&of_file_system).unwrap();
    for _ in 0..2 {
        start(&mut cluster);
        assert_eq!(cluster.propose(1, "x+=1").1, 1);
        assert!(of_file_system.exists());
        cluster.node(1).kill();
    }
}

#[test]
fn a_ca_counts_if_it_was_appended_to_a_file_without_a_last_line_feed() {
    let mut cluster = Cluster::stopped_shared(1, &[]);
    let [old, new] = ["old", "new"].map(|name| Certificates::create_in(cluster.directory().join(name)));
    let files = ["old/ca.pem", "new/ca.pem"].map(|file| cluster.directory().join(file));
    let texts = files.each_ref().map(|file| fs::read_to_string(file).unwrap());
    let glued: String = texts.iter().map(|text| text[text.find("-----").unwrap()..].trim()).collect();
    files.iter().for_each(|file| fs::write(file, &glued).unwrap());
    old.give_to(&mut cluster, 1, "");
    start(&mut cluster);
    run(&format!("members --node {} {}", cluster.node(1).raft, new.flags("operator-admin"))).done();
}
