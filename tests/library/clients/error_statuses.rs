//! Errors say whether a retry helps, and which HTTP status and gRPC code match them.

use std::sync::Arc;
use std::time::Duration;

use lovebird::clients::Key;
use lovebird::operations::Change;
use lovebird::security::Denied;
use lovebird::{Client, ProposeError, Read};
use lovebird_tests::in_memory::{Cluster, Gate, HookedSum, ServiceCall, Sizes, Sum, operator, quick};

/// Returns whether an error is retryable, its HTTP status, and its gRPC code.
macro_rules! verdict {
    ($result:expr) => {{
        let error = $result.unwrap_err();
        (error.is_retryable(), error.http_status(), error.grpc_code())
    }};
}

const SHORT: Duration = Duration::from_millis(100);

fn key(number: u64) -> Key {
    Key { name: "alice".to_owned(), number }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_reaches_no_node_is_retryable() {
    let cluster = Cluster::start(1, Sum::default).await;
    let transport = cluster.network.transport("client");
    let client = Client::<Sum>::over(&transport, ["nobody".to_owned()]).with_timeout(SHORT);
    assert_eq!(verdict!(client.propose(1).await), (true, 503, 14));
    assert_eq!(verdict!(client.propose_as(&key(1), 1).await), (true, 504, 4));
    assert_eq!(verdict!(client.query((), Read::Stale).await), (true, 503, 14));
    let operator = lovebird::Operator::over(&transport, ["nobody".to_owned()]).with_timeout(SHORT);
    assert_eq!(verdict!(operator.hand_over(None).await), (true, 503, 14));
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_is_retryable_only_under_a_key() {
    let gate = Gate::default();
    let cluster = Cluster::start_with(1, quick(), HookedSum::blocked_in(ServiceCall::Apply(1), &gate)).await;
    let (patient, closed) = (cluster.client(), gate.close());
    patient.propose(0).await.unwrap();
    patient.propose_as(&key(1), 0).await.unwrap();
    let client = patient.with_timeout(SHORT);
    // On a busy machine, the timeout may pass before the command is sent.
    let mut plain = client.propose(1).await;
    while plain.as_ref().is_err_and(ProposeError::is_retryable) {
        plain = client.propose(1).await;
    }
    assert_eq!(verdict!(plain), (false, 504, 4));
    for _ in 0..3 {
        assert_eq!(verdict!(client.propose_as(&key(2), 10).await), (true, 504, 4));
    }
    drop(closed);
    patient.propose_as(&key(2), 10).await.unwrap();
    assert_eq!(patient.propose(0).await.unwrap().reply, 11, "each command takes effect once");
}

#[tokio::test(start_paused = true)]
async fn a_final_refusal_is_not_retryable() {
    let cluster = Cluster::start(1, Sizes::default).await;
    let client = cluster.client();
    assert_eq!(verdict!(client.propose(Sizes::TOO_NEW).await), (false, 400, 3));
    assert_eq!(verdict!(client.without_session().propose(Sizes::TOO_NEW).await), (false, 400, 3));
    assert_eq!(verdict!(client.propose(Sizes::command(17 << 20)).await), (false, 400, 3));
    assert_eq!(verdict!(client.propose_as(&key(0), Sizes::command(0)).await), (false, 400, 3));
    // An earlier command under this key may have taken effect, so the status must not rule that out.
    assert_eq!(verdict!(client.propose_as(&key(1), Sizes::TOO_NEW).await), (false, 500, 2));
    client.propose_as(&key(5000), Sizes::command(0)).await.unwrap();
    assert_eq!(verdict!(client.propose_as(&key(2), Sizes::command(0)).await), (false, 410, 9));
    let removal = operator(&cluster, &[1]).change(Change::Remove { node: 1 }, None, |_| {}).await;
    assert_eq!(verdict!(removal), (false, 409, 9));
}

#[tokio::test(start_paused = true)]
async fn a_denied_call_is_not_retryable() {
    let cluster = Cluster::start(1, Sum::default).await;
    let denying = cluster.node(1).endpoint_with(Arc::new(|_, _| Err(Denied::new("not today"))));
    cluster.network.register(&cluster.address(1), denying);
    let client = cluster.client();
    assert_eq!(verdict!(client.propose(1).await), (false, 403, 7));
    assert_eq!(verdict!(client.propose_as(&key(1), 1).await), (false, 500, 2));
    assert_eq!(verdict!(client.query((), Read::Stale).await), (false, 403, 7));
    assert_eq!(verdict!(client.subscribe(1).next().await), (false, 403, 7));
}

#[tokio::test(start_paused = true)]
async fn the_client_of_a_stopped_node_does_not_ask_for_retries() {
    let mut cluster = Cluster::start(1, Sum::default).await;
    let client = cluster.node(1).client();
    cluster.kill(1).await;
    assert_eq!(verdict!(client.propose(1).await), (false, 503, 14));
    assert_eq!(verdict!(client.propose_as(&key(1), 1).await), (false, 504, 4));
    assert_eq!(verdict!(client.query((), Read::Stale).await), (false, 503, 14));
    assert_eq!(verdict!(client.subscribe(1).next().await), (false, 503, 14));
}
