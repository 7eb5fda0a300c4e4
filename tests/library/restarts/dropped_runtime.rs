//! A client depends on the runtime in which it was created.

use std::time::Duration;

use lovebird::{Client, ProposeError, QueryError, Read, connect};
use tokio::runtime::Runtime;

use super::single_node::{GatedSum, NodeSetup, add};
use lovebird_tests::in_memory::{HookedSum, LONG};

const RUNTIME_HAS_ENDED: &str = "the runtime that this client was made in has ended";

/// Checks that commands, queries and subscriptions return an error soon.
async fn assert_fails(client: &Client<HookedSum>, reasons: &[&str]) {
    let client = client.with_timeout(Duration::from_secs(1));
    let proposed =
        tokio::time::timeout(LONG, client.propose(1)).await.expect("a proposal must end").unwrap_err();
    assert!(matches!(proposed, ProposeError::NotCommitted { .. }), "{proposed}");
    let asked = tokio::time::timeout(LONG, client.query((), Read::Stale))
        .await
        .expect("a query must end")
        .unwrap_err();
    assert!(matches!(asked, QueryError::Unavailable { .. }), "{asked}");
    for error in [proposed.to_string(), asked.to_string()] {
        assert!(reasons.iter().any(|reason| error.contains(reason)), "{error}");
    }
    let followed =
        tokio::time::timeout(LONG, client.subscribe(1).next()).await.expect("a subscription must end");
    followed.map(drop).unwrap_err();
}

#[test]
fn a_client_whose_runtime_has_ended_returns_errors() {
    let setup = NodeSetup::new();
    let (first, second) = (Runtime::new().unwrap(), Runtime::new().unwrap());
    let node = second.block_on(setup.node(GatedSum::default()).start()).unwrap();
    let client: Client<HookedSum> =
        first.block_on(async { connect("restarts", [setup.address.clone()]).with_timeout(LONG) });
    assert_eq!(first.block_on(client.propose(1)).unwrap().reply, 1);
    assert_eq!(second.block_on(client.propose(1)).unwrap().reply, 2);
    drop(first);
    second.block_on(async {
        assert_fails(&client, &[RUNTIME_HAS_ENDED]).await;
        assert_eq!(add(&node, 1).await, 3);
        node.shutdown().await;
    });
}

#[test]
fn a_node_whose_runtime_has_ended_frees_its_directory() {
    let setup = NodeSetup::new();
    let (first, second) = (Runtime::new().unwrap(), Runtime::new().unwrap());
    let node = first.block_on(setup.node(GatedSum::default()).start()).unwrap();
    assert_eq!(first.block_on(add(&node, 3)), 3);
    let client = node.client();
    drop(first);
    second.block_on(async {
        // A runtime drops its tasks one by one. The node may notice the loss of one before the client's task is dropped.
        assert_fails(&client, &[RUNTIME_HAS_ENDED, "the node has stopped because it failed", "shut down"])
            .await;
        node.shutdown().await;
        assert_eq!(setup.open_files(), [""; 0]);
        let next = setup.node(GatedSum::default()).start().await.unwrap();
        assert_eq!(add(&next, 1).await, 4);
        next.shutdown().await;
    });
}
