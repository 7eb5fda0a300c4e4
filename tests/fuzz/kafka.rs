//! The target `kafka`. Sends the input as requests to the Kafka port of a live node. Each whole response must belong to its request.

use std::sync::LazyLock;
use std::time::Duration;

use lovebird::Node;
use lovebird::security::Caller;
use lovebird::services::NoService;
use lovebird::testing::Cluster;
use lovebird_kafka::{Offsets, Port, commands, events};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, Runtime};

/// Ends a long poll.
const WAIT: Duration = Duration::from_millis(50);

const MEMBER: &[u8] = b"\0\x01@";

static NODE: LazyLock<(Runtime, Node<NoService>)> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().enable_time().build().expect("a runtime can be started");
    let node = runtime.block_on(async {
        let cluster =
            Cluster::new(1, |_| NoService::default()).with_groups(Offsets::NAME, 1, |_| Offsets::default());
        let cluster = Box::leak(Box::new(cluster.started().await));
        cluster.groups::<Offsets>(Offsets::NAME).await;
        for _ in 0..5 {
            cluster.client().propose(()).await.expect("the node runs");
        }
        cluster.node(1).clone()
    });
    (runtime, node)
});

/// Each request in the input follows one byte with its length. Member ids are random, so `MEMBER` stands for the last one.
pub(crate) fn run(mut input: &[u8]) {
    let (runtime, node) = &*NODE;
    let exchanges = async {
        let port = Port::new()
            .topic(commands::<NoService>("").named("c"))
            .topic(events::<NoService, ()>("").named("e"));
        let mut stream = port.in_memory(node, Caller::default());
        let mut member = MEMBER.to_vec();
        while let Some((length, rest)) = input.split_first() {
            let request;
            (request, input) = rest.split_at(rest.len().min((*length).into()));
            let request = with_member(request, &member);
            stream.write_u32(request.len() as u32).await?;
            stream.write_all(&request).await?;
            let mut response = vec![0; stream.read_u32().await? as usize];
            stream.read_exact(&mut response).await.expect("a response is as long as it says");
            assert_eq!(response[..4], request[4..8], "the correlation id");
            // Without a client id, a member's id is a dash and 16 digits.
            if let Some(id) = response.windows(19).find(|text| text.starts_with(b"\0\x11-")) {
                member = id.to_vec();
            }
        }
        std::io::Result::Ok(())
    };
    // The port closes the connection after an invalid request.
    runtime.block_on(async { drop(tokio::time::timeout(WAIT, exchanges).await) });
}

fn with_member(mut rest: &[u8], member: &[u8]) -> Vec<u8> {
    let mut request = Vec::new();
    while let Some(at) = rest.windows(MEMBER.len()).position(|bytes| bytes == MEMBER) {
        request.extend([&rest[..at], member].concat());
        rest = &rest[at + MEMBER.len()..];
    }
    [&request, rest].concat()
}
