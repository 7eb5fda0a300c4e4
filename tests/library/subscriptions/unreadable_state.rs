//! A subscriber whose build cannot read the state gets neither a wrong state nor a gap.

use lovebird::subscriptions::{Event, SubscribeError};
use lovebird_tests::in_memory::{Cluster, HookedSnapshot, HookedSum};

#[tokio::test(start_paused = true)]
async fn a_state_that_is_too_short_or_too_long_is_an_error_and_is_fetched_again() {
    let cluster = Cluster::start(1, HookedSum::default).await;
    let client = cluster.client();
    client.propose(1000).await.unwrap();
    for bytes in [9, 1] {
        let mut subscription = client.subscribe_with_state();
        // The state has eight bytes. Only the subscriber reads it on the test's thread.
        HookedSnapshot::misread_next(bytes);
        let first = subscription.next().await;
        assert!(matches!(first, Err(SubscribeError::Codec { .. })), "{first:?}");
        client.propose(0).await.unwrap();
        let second = subscription.next().await;
        assert!(
            matches!(second, Ok(Event::State { snapshot: HookedSnapshot { sum: 1000, .. }, .. })),
            "{second:?}"
        );
    }
}
