//! Replies that are far larger than their commands.

use lovebird::ProposeError;
use lovebird_tests::in_memory::{Cluster, Sizes, quick};

const MIB: usize = 1 << 20;

#[tokio::test(start_paused = true)]
async fn a_reply_that_is_too_large_for_a_message_is_reported_as_gone() {
    let mut cluster = Cluster::start_with(1, quick(), Sizes::for_node).await;
    let client = cluster.client_at("client", &[1]);
    let plain = client.without_session();
    let outcomes =
        plain.propose_all(&[10 * MIB, 1, 10 * MIB, 20 * MIB, 1].map(Sizes::replying)).await.unwrap();
    let results: Vec<_> =
        outcomes.into_iter().map(|outcome| outcome.map(|it| (it.index, it.reply.len()))).collect();
    let gone = |index| Err(ProposeError::ReplyGone { index: Some(index) });
    assert_eq!(results, [Ok((1, 10 * MIB)), Ok((2, 1)), Ok((3, 10 * MIB)), gone(4), gone(5)]);
    // With a session, the client can ask for the replies again, because the session keeps them.
    let outcomes = client.propose_all(&[20 * MIB, 20 * MIB, 1].map(Sizes::replying)).await.unwrap();
    let results: Vec<_> = outcomes.into_iter().map(|outcome| outcome.map(|it| it.reply.len())).collect();
    assert_eq!(results, [Ok(20 * MIB), Ok(20 * MIB), Ok(1)]);
    assert_eq!(
        client.propose(Sizes::replying(40 * MIB)).await.unwrap_err(),
        ProposeError::ReplyGone { index: Some(9) }
    );
    cluster.kill_all().await;
}
