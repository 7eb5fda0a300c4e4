//! A node of a release older than 0.2.4 cannot join, and the members beside one name the way on.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use lovebird_core::format::identity::{NodeId, Standing};
use lovebird_core::ports::transport::{
    Change, Endpoint, Hello, HelloReply, Replies, Status, TransportError, TransportResult, refusal_wire,
};
use lovebird_tests::fake_node::{FakeHandler, FakeNode};
use lovebird_tests::in_memory::{Cluster, Sum, quick, three_nodes};
use tokio::time::sleep;

const ADVICE: &str = "runs a release older than 0.2.4: stop all nodes and upgrade them together, or go through release 0.2.4 first";

/// Answers like release 0.2.3, which lacks the call `ancestry`.
struct OlderRelease(Arc<dyn Endpoint>);

#[async_trait]
impl FakeHandler for OlderRelease {
    async fn hello(&self, hello: Hello) -> TransportResult<HelloReply> {
        self.0.hello(hello).await
    }

    async fn status(&self, group: u32) -> TransportResult<Status> {
        self.0.status(group).await
    }

    async fn call(&self, name: String, request: Bytes) -> TransportResult<Replies<Bytes>> {
        if name == "ancestry" {
            let text = "the node or its transport lacks this call: upgrade them".to_owned();
            return Err(TransportError::Refused(refusal_wire::read(text, "unknown-call", true)));
        }
        self.0.call(name, request).await
    }
}

/// Takes the node off the network for a while, as a restart does.
async fn replace(cluster: &Cluster<Sum>, id: NodeId, endpoint: Arc<dyn Endpoint>) {
    cluster.network.unregister(&cluster.address(id));
    sleep(Duration::from_secs(3)).await;
    cluster.network.register(&cluster.address(id), endpoint);
}

fn older(cluster: &Cluster<Sum>, id: NodeId) -> Arc<dyn Endpoint> {
    Arc::new(FakeNode(OlderRelease(cluster.node(id).endpoint())))
}

#[tokio::test(start_paused = true)]
async fn a_node_of_an_older_release_is_added_only_after_its_upgrade() {
    let mut cluster = three_nodes::<Sum>(quick()).await;
    cluster.join(4).await;
    replace(&cluster, 4, older(&cluster, 4)).await;
    let add = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Voter };
    let error = cluster.operator().change(add.clone(), None, |_| {}).await.unwrap_err().to_string();
    assert!(error.contains(&format!("node 4 {ADVICE}")), "{error}");

    replace(&cluster, 4, cluster.node(4).endpoint()).await;
    cluster.operator().change(add, None, |_| {}).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_member_of_an_older_release_is_a_trouble_until_its_upgrade() {
    let mut cluster = three_nodes::<Sum>(quick()).await;
    cluster.make_leader(1).await;
    let is_named = async |cluster: &Cluster<Sum>| {
        sleep(Duration::from_secs(60)).await;
        let report = cluster.node(1).endpoint().report(0).await.unwrap();
        report.troubles.iter().any(|trouble| trouble.contains(&format!("node 3 {ADVICE}")))
    };
    assert!(!is_named(&cluster).await);
    replace(&cluster, 3, older(&cluster, 3)).await;
    assert!(is_named(&cluster).await);
    replace(&cluster, 3, cluster.node(3).endpoint()).await;
    assert!(!is_named(&cluster).await);
    cluster.kill_all().await;
}
