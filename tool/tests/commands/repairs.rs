//! An operator repairs real nodes that do not repair themselves.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use lovebird_tests::harness::webhook::Receiver;
use lovebird_tests::harness::{Cluster, Layout, until};

use crate::damage::{Damage, Site};
use crate::support::{at, run};
use crate::tls::Certificates;

/// Returns the operator's flags, too.
fn with_tls(layout: Layout, mode: &str) -> (Site, String) {
    let mut cluster = Cluster::stopped_shared(3, &[]);
    let certificates = Certificates::create_in(cluster.directory().join("tls"));
    let flags = layout.flags(&["--no-repair --history-hours 0 --keep-records 0 --mode", mode]).join(" ");
    (1..=3).for_each(|id| certificates.give_to(&mut cluster, id, &flags));
    (Site::start(cluster, layout), certificates.flags("operator-admin"))
}

#[test]
#[ignore = "slow"]
fn the_advice_of_a_node_that_cannot_start_works_for_each_kind_of_damage() {
    let (mut site, tls) = with_tls(Layout::OneGroup, "primary-backup");
    for damage in [
        Damage::LogBit,
        Damage::LogSector,
        Damage::LogEnd,
        Damage::ZeroedLogEnd,
        Damage::Snapshot,
        Damage::Metadata,
    ] {
        if damage == Damage::Snapshot {
            site.take_snapshots(&tls);
        }
        site.cluster.node(2).terminate();
        site.damage(2, damage);
        let node = site.cluster.node(2);
        let refusal = node.refusal();
        assert!(
            refusal.contains("Run `lovebird repair --data DIRECTORY`, and start the node again"),
            "{refusal}"
        );
        assert!(!["openraft", "when Read"].iter().any(|raw| refusal.contains(raw)), "{refusal}");
        run(&format!("repair --data {}", node.data.display())).done();
        node.start();
        site.write();
        assert_eq!(site.lost(), 0, "{damage:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_damaged_snapshot_stops_only_its_group_until_an_operator_repairs_it() {
    let (mut site, tls) = with_tls(Layout::FewGroups, "state-machine");
    site.take_snapshots(&tls);
    site.cluster.node(2).kill();
    site.damage(2, Damage::Snapshot);
    site.cluster.node(2).start();
    let repair = format!("repair 2 {}", site.group());
    site.cluster.node(2).wait_for_line(&format!("lovebird {repair}"));
    let repair = format!("{repair} {} {tls}", at(&site.cluster, &[1]));

    assert!(run(&repair.replace("operator-admin", "client-app")).refused().contains("operator"));
    run(&repair).done();
    site.write();
    assert_eq!(site.lost(), 0);
    assert_ne!(fs::read_dir(site.cluster.node(2).data.join("aside")).unwrap().count(), 0);
}

#[test]
fn a_directory_with_the_files_of_a_platform_works_and_a_wrong_flag_repairs_nothing() {
    let mut cluster = Cluster::stopped_shared(1, &["--election-ms", "300"]);
    let data = cluster.node(1).data.clone();
    ["lost+found", ".snapshot"].iter().for_each(|name| fs::create_dir_all(data.join(name)).unwrap());
    let mut site = Site::start(cluster, Layout::OneGroup);
    site.cluster.node(1).kill();
    for dir in ["", "log", "snapshots", "snapshots/group-0"] {
        fs::write(data.join(dir).join(".DS_Store"), "of a file browser").unwrap();
    }
    site.cluster.node(1).cluster = "other".to_owned();
    assert!(site.cluster.node(1).refusal().contains("\"other\""));
    site.cluster.node(1).cluster = "test".to_owned();
    site.cluster.start_all();
    assert_eq!(site.lost(), 0);
    assert!(!data.join("aside").exists());
    assert_eq!(fs::metadata(data.join("snapshots")).unwrap().permissions().mode() & 0o077, 0);
}

#[test]
#[ignore = "slow"]
fn a_lone_node_gives_up_the_lost_end_of_its_log_only_on_request() {
    let mut site = Site::start(Cluster::stopped_shared(1, &[]), Layout::OneGroup);
    site.cluster.node(1).terminate();
    site.damage(1, Damage::ZeroedLogEnd);
    let node = site.cluster.node(1);
    let refusal = node.refusal();
    assert!(refusal.contains("has lost its end") && refusal.contains("knows no other node"), "{refusal}");
    let rescue = format!("rescue --data {} --confirm test", node.data.display());
    assert!(run(&rescue).refused().contains("--cut-at-damage"));
    run(&format!("{rescue} --cut-at-damage")).done();
}

#[test]
#[ignore = "slow"]
fn an_emptied_node_returns_although_its_program_has_dropped_the_last_feed() {
    let receiver = Receiver::start();
    let cluster = Cluster::stopped_shared(3, &["--no-repair", "--webhook", &receiver.url()]);
    let mut site = Site::start(cluster, Layout::OneGroup);
    until("the feed delivers", || receiver.accepted().pop());
    site.cluster.node(2).terminate();
    site.damage(2, Damage::Metadata);
    let node = site.cluster.node(2);
    node.flags.retain(|flag| flag != "--webhook" && *flag != receiver.url());
    run(&format!("repair --data {}", node.data.display())).done();
    node.start();
    site.write();
    assert_eq!(site.lost(), 0);
}
