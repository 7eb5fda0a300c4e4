//! Beyond loopback, only `init` founds a cluster. Each test has a network namespace of its own.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use lovebird::operations::{Change, OperatorError, Standing, init_cluster};
use lovebird::{Node, NodeBuilder, Read, StartError};
use lovebird_tests::in_memory::{LONG, Sum, until};
use lovebird_tests::own_process::in_own_network;
use tokio::time::timeout;

/// Twice as long as a founder listens for a former cluster.
const FOUNDING_TIME: Duration = Duration::from_secs(3);

const LOOPBACK: &str = "127.0.0.1:7001";

/// Runs `test` with a folder, on a machine that has the [`address`] of each node.
fn beyond_loopback(test: impl AsyncFnOnce(&Path)) {
    in_own_network(|| {
        for arguments in ["link set lo up", "address add 10.9.0.1/24 dev lo"] {
            assert!(Command::new("ip").args(arguments.split(' ')).status().unwrap().success());
        }
        let folder = tempfile::tempdir().unwrap();
        tokio::runtime::Runtime::new().unwrap().block_on(test(folder.path()));
    });
}

fn address(id: u64) -> String {
    format!("10.9.0.1:{}", 7000 + id)
}

fn node(folder: &Path, id: u64) -> NodeBuilder<Sum> {
    let builder = NodeBuilder::new(Sum::default).cluster("test").id(id).insecure();
    builder.listen(address(id)).data_dir(folder.join(id.to_string()))
}

async fn add(leader: &Node<Sum>, node: u64) -> Result<(), OperatorError> {
    let change = Change::Add { node, address: address(node), standing: Standing::Voter };
    leader.operator().with_timeout(LONG).change(change, None, drop).await.map(drop)
}

async fn sum(node: &Node<Sum>) -> u64 {
    node.client().with_timeout(LONG).query((), Read::Linearizable).await.unwrap().answer
}

#[test]
#[ignore = "slow"]
fn the_first_node_of_a_grown_cluster_founds_no_second_one_without_its_volume() {
    beyond_loopback(async |folder| {
        let data = folder.join("1");
        let first = node(folder, 1).member(1, address(1));
        let second = node(folder, 2).join([address(1)]);
        init_cluster(&data).unwrap();
        let one = first.clone().start().await.unwrap();
        one.client().with_timeout(LONG).propose(100).await.unwrap();
        let two = second.clone().start().await.unwrap();
        add(&one, 2).await.unwrap();
        tokio::join!(one.abort(), two.abort());

        let volume = folder.join("volume");
        fs::rename(&data, &volume).unwrap();
        let waiting = first.spawn();
        assert!(timeout(FOUNDING_TIME, waiting.started()).await.is_err(), "the empty node has started");
        assert!(!data.exists());

        // The node goes on as soon as its volume is back.
        fs::rename(&volume, &data).unwrap();
        let two = second.start().await.unwrap();
        let one = waiting.started().await.unwrap();
        assert_eq!([sum(&one).await, sum(&two).await], [100; 2]);
        tokio::join!(one.abort(), two.abort());
    });
}

#[test]
#[ignore = "slow"]
fn a_founder_waits_for_init_if_any_address_is_beyond_loopback() {
    beyond_loopback(async |folder| {
        let (own, other) = (address(1), address(2));
        let cases: [(&str, &[&str]); 3] =
            [(&own, &[&own]), ("0.0.0.0:7001", &[LOOPBACK]), (LOOPBACK, &[LOOPBACK, &other])];
        for (case, (listen, members)) in cases.into_iter().enumerate() {
            let data = folder.join(format!("case-{case}"));
            let builder = node(folder, 1).listen(listen).members((1..).zip(members.iter().copied()));
            let founder = builder.data_dir(&data).spawn();
            assert!(timeout(FOUNDING_TIME, founder.started()).await.is_err(), "{listen}, {members:?}");
            init_cluster(&data).unwrap();
            timeout(LONG, founder.started()).await.unwrap().unwrap();
            founder.shutdown().await;
        }
    });
}

#[test]
#[ignore = "slow"]
fn an_init_serves_for_one_start_and_a_lost_disk_is_named() {
    beyond_loopback(async |folder| {
        let data = folder.join("1");
        let member = |id| node(folder, id).member(1, address(1)).member(2, address(2));
        init_cluster(&data).unwrap();
        member(1).start().await.unwrap().shutdown().await;
        let two = member(2).start().await.unwrap();
        let refusal = member(1).start().await.unwrap_err().to_string();
        assert!(refusal.contains("empty the directory, and run `init`"), "{refusal}");

        fs::remove_dir_all(&data).unwrap();
        init_cluster(&data).unwrap();
        let one = member(1).start().await.unwrap();
        two.client().with_timeout(LONG).propose(5).await.unwrap();
        one.abort().await;
        fs::remove_dir_all(&data).unwrap();
        let refusal = timeout(LONG, member(1).start()).await.unwrap().unwrap_err();
        assert!(
            matches!(refusal, StartError::DiskLost { node: 1, peer: 2, .. }) && !data.exists(),
            "{refusal}"
        );
        two.abort().await;
    });
}

#[test]
#[ignore = "slow"]
fn a_cluster_on_loopback_founds_itself_and_grows_beyond_only_after_its_founder_has_moved() {
    beyond_loopback(async |folder| {
        let one = node(folder, 1).listen(LOOPBACK).member(1, LOOPBACK).start().await.unwrap();
        one.client().with_timeout(LONG).propose(5).await.unwrap();
        let two = node(folder, 2).join([LOOPBACK]).start().await.unwrap();
        let refusal = add(&one, 2).await.unwrap_err().to_string();
        assert!(refusal.contains("`lovebird move 1=ADDRESS`"), "{refusal}");
        one.shutdown().await;

        let one = node(folder, 1).member(1, address(1)).start().await.unwrap();
        one.operator().change(Change::Move { node: 1, address: address(1) }, None, drop).await.unwrap();
        add(&one, 2).await.unwrap();
        until("node 2 votes", || two.status().voters().contains(&2).then_some(())).await;
        assert_eq!(sum(&two).await, 5);
        tokio::join!(one.abort(), two.abort());
    });
}
