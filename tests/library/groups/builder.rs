//! The public way to many groups, with real sockets and disks.

use futures_util::future::{join_all, try_join_all};
use lovebird::shards::{GroupLimits, connect_groups};
use lovebird::{NodeBuilder, StartError};
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{LONG, Sum};

use super::service::Counts;
use super::support::{NAME, write_to_all};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn groups_continue_after_a_restart_in_the_same_process_with_old_handles_alive() {
    let (folder, addresses) = (tempfile::tempdir().unwrap(), [(); 4].map(|()| free_address()));
    let builder = |id: u64| {
        let builder =
            NodeBuilder::new(Sum::default).groups(NAME, 8, Counts::new).replicas(3).cluster("built").id(id);
        let builder =
            (1..).zip(&addresses).fold(builder, |builder, (id, address)| builder.member(id, address));
        builder.listen(&addresses[id as usize - 1]).data_dir(folder.path().join(id.to_string()))
    };
    let mut old = Vec::new();
    for round in 0..2 {
        let nodes = try_join_all((1..=4).map(|id| builder(id).start())).await.unwrap();
        write_to_all(
            &connect_groups("built", [&addresses[0]], NAME).await.unwrap().with_timeout(LONG),
            2 * round + 1,
        )
        .await;
        let own = nodes[3].groups::<Counts>(NAME).await.unwrap().with_timeout(LONG);
        write_to_all(&own, 2 * round + 2).await;
        join_all(nodes.iter().map(|node| node.shutdown())).await;
        let ended = own.propose(super::service::count("a")).await.unwrap_err();
        assert!(!ended.is_retryable() && ended.to_string().contains("shut down"), "{ended}");
        old.push((nodes, own));
    }
}

#[tokio::test]
async fn wrong_settings_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let address = free_address();
    let alone = NodeBuilder::new(Sum::default)
        .cluster("built")
        .id(1)
        .member(1, &address)
        .listen(&address)
        .data_dir(folder.path());
    let named = |name: &str, count| alone.clone().groups(name, count, Counts::new);
    for (builder, text) in [
        (named("two words", 1), "invalid name"),
        (named("a", 5000), "from 1 to 4096"),
        (named("a", 3000).groups("b", 3000, Counts::new), "6000 groups together"),
        (named("a", 1).groups("a", 2, Counts::new), "defined twice"),
        (named("a", 1).replicas(0), "0 replicas"),
        (named("a", 1).group_limits("b", GroupLimits::default()), "limits for b, but no groups"),
        (alone.clone().replicas(3), "call `NodeBuilder::groups`"),
    ] {
        let refusal = builder.start().await.unwrap_err();
        assert!(matches!(&refusal, StartError::Config(reason) if reason.contains(text)), "{refusal}");
    }
}
