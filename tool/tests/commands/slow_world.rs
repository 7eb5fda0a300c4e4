//! A slow name server, and wall clocks that jump together.

use std::time::SystemTime;

use lovebird_tests::harness::shim::Shim;
use lovebird_tests::harness::{Cluster, Layout, until};

use crate::support::run;
use crate::tls::Certificates;

#[test]
#[ignore = "slow"]
fn a_cluster_with_tls_forms_although_each_name_look_up_takes_five_seconds() {
    let mut cluster = Cluster::stopped_shared(3, &[]);
    let certificates = Certificates::create_in(cluster.directory().join("certs"));
    for id in cluster.ids() {
        certificates.give_to(&mut cluster, id, "");
        for (_, address) in cluster.node(id).peers.iter_mut() {
            *address = address.replace("127.0.0.1", "localhost");
        }
    }
    Shim::load(&mut cluster).set("lookup_ms", 5000);
    cluster.start_all();
    cluster.propose_with_retries(1, "x+=1");
    cluster.node(1).wait_for_line("check the name servers");
}

/// For each group, the whole hours by which the time of a new record is ahead of the true time.
fn hours_ahead(cluster: &Cluster) -> [u64; 4] {
    std::array::from_fn(|group| {
        let (index, _) =
            cluster.propose_with_retries(1, &(Layout::FewGroups.variable_in(group, "x") + "+=1"));
        let path = format!("/log?group={group}&from={index}");
        let time_ms =
            until("node 1 has the record", || cluster.http(1).get(&path).ok()?.body[0]["time_ms"].as_u64());
        (time_ms / 1000 + 1800 - SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()) / 3600
    })
}

#[test]
#[ignore = "slow"]
fn log_time_follows_a_jump_only_by_the_command_in_its_warning() {
    let mut cluster = Cluster::stopped_shared(3, &Layout::FewGroups.flags(&[]));
    let shim = Shim::load(&mut cluster);
    cluster.start_all();
    assert_eq!(hours_ahead(&cluster), [0; 4]);

    shim.set("ahead_s", 8 * 3600);
    cluster.node(1).wait_for_line("run `lovebird correct-time`");
    assert_eq!(hours_ahead(&cluster), [0; 4]);
    let command = format!("correct-time --node {}", cluster.node(2).raft);
    run(&command).done();
    assert_eq!(hours_ahead(&cluster), [8; 4]);
}
