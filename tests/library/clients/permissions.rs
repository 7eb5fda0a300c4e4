//! The program's own rules, and the checks of roles on a network in memory.

use std::sync::Arc;

use lovebird::clients::{Cause, ClientOptions, TransportError};
use lovebird::operations::OperatorError;
use lovebird::security::{Action, Caller, CallerRole, Denied, Tenants, default_rules};
use lovebird::subscriptions::SubscribeError;
use lovebird::{Client, NodeBuilder, ProposeError, Read};
use lovebird_core::ports::access::Authorizer;
use lovebird_core::ports::transport::{Hello, Transport};
use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::{ALL, Cluster, LONG, Sum, operator, quick, three_nodes, until};

/// Three nodes with certificates. Those in `ruled` use `rules`.
async fn cluster_with(ruled: &[u64], rules: Authorizer) -> Cluster<Sum> {
    let cluster = three_nodes::<Sum>(quick()).await;
    ALL.iter()
        .for_each(|id| cluster.network.certify(&cluster.address(*id), Caller::new(CallerRole::Node, id)));
    for name in ["shop", "reports", "operator"] {
        cluster.network.certify(name, Caller::new(CallerRole::Client, name));
    }
    for id in ruled {
        cluster.network.register(&cluster.address(*id), cluster.node(*id).endpoint_with(rules.clone()));
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn own_rules_decide_for_clients_but_not_for_nodes() {
    let rules = |caller: &Caller, action: &Action| match (&*caller.name, action) {
        ("shop", _) | ("reports", Action::Query) => Ok(()),
        ("reports", Action::Subscribe) => panic!("a secret"),
        ("operator", _) => default_rules(caller, action),
        _ => Err(Denied::new("not today")),
    };
    let cluster = cluster_with(&ALL, Arc::new(rules)).await;
    for id in ALL {
        cluster.client_at("shop", &[id]).propose(1).await.unwrap();
    }
    let reports = cluster.client_at("reports", &ALL);
    assert_eq!(
        reports.propose(1).await.unwrap_err(),
        ProposeError::NotCommitted { reason: "access denied: not today".to_owned(), cause: Cause::Denied }
    );
    assert_eq!(reports.query((), Read::Linearizable).await.unwrap().answer, 3);
    let ended = tokio::time::timeout(LONG, reports.subscribe(1).next()).await.unwrap().unwrap_err();
    assert!(
        matches!(&ended, SubscribeError::Ended { reason, cause: Cause::Denied } if !reason.contains("secret")),
        "{ended}"
    );
    let refused = operator(&cluster, &ALL).hand_over(None).await.unwrap_err();
    assert!(
        matches!(&refused, OperatorError::Refused(text) if text.contains("needs an operator")),
        "{refused}"
    );
    // The rules allow everything to the shop, but it still cannot act as a node.
    let as_node = cluster.network.transport("shop").endpoint("node-1").hello(Hello::default()).await;
    assert!(matches!(as_node, Err(TransportError::Denied(_))), "{as_node:?}");
    let wrong_node = cluster.network.transport("node-1").endpoint_of(3, "node-2").status(0).await;
    assert!(matches!(wrong_node, Err(TransportError::Denied(_))), "{wrong_node:?}");
}

#[tokio::test(start_paused = true)]
async fn one_node_that_denies_access_does_not_stop_a_client() {
    let cluster = cluster_with(&[1], Arc::new(|_, _| Err(Denied::new("a wrong setting")))).await;
    cluster.client_at("shop", &ALL).propose(1).await.unwrap();
    cluster.client_at("shop", &ALL).query((), Read::Linearizable).await.unwrap();
    cluster.client_at("shop", &ALL).subscribe(1).next().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_builder_keeps_to_loopback_and_applies_its_rules() {
    let (directory, address) = (tempfile::tempdir().unwrap(), ports::free_address());
    let data = directory.path().join("data");
    let builder = NodeBuilder::new(Sum::default).cluster("c").id(1).member(1, &address).data_dir(&data);
    let refused = builder.clone().listen("0.0.0.0:0").start().await.unwrap_err().to_string();
    assert!(refused.contains("only on loopback") && !data.exists(), "{refused}");
    let builder =
        builder.authorize(|caller, _| Err(Denied::new(format!("not {}", caller.address.unwrap().ip()))));
    lovebird::operations::init_cluster(&data).unwrap();
    builder.clone().listen("0.0.0.0:0").insecure().start().await.unwrap().shutdown().await;
    let node = builder.listen(&address).start().await.unwrap();
    let refused = lovebird::connect::<Sum>("c", [&address]).with_timeout(LONG).propose(1).await.unwrap_err();
    assert!(refused.to_string().starts_with("not committed: access denied: not 127."), "{refused}");
    node.client().with_timeout(LONG).propose(1).await.unwrap();
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_with_two_addresses_denies_only_once() {
    let rules: Authorizer =
        Arc::new(|_, action| if *action == Action::Status { Ok(()) } else { Err(Denied::new("no")) });
    let cluster = cluster_with(&[1], rules.clone()).await;
    cluster.network.register("alias", cluster.node(1).endpoint_with(rules));
    let transport = Arc::new(cluster.network.transport("shop"));
    let client = Client::<Sum>::discovering(transport, ["alias".to_owned()], ClientOptions::default());
    until("the client knows all members", || (client.addresses().len() == 4).then_some(())).await;
    client.with_timeout(LONG).propose(1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_without_tls_need_insecure() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let address = ports::free_address();
    let builder = NodeBuilder::new(Sum::default).cluster("c").id(1).member(1, &address).listen(&address);
    let builder = builder.data_dir(&data).tenants(Tenants::new("only for this test", |_, _, _| false));
    let refused = builder.clone().start().await.unwrap_err().to_string();
    assert!(refused.contains("the rules for tenants need TLS") && !data.exists(), "{refused}");
    builder.insecure().start().await.unwrap().shutdown().await;
}
