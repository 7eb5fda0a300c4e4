//! Waits for many futures at once.
//!
//! These functions behave like their namesakes in `futures_util`, which compile a whole scheduler for each type of
//! future. They box each future first, so all callers share that code. The price is two allocations for each future.

use std::convert::Infallible;

use futures_util::future::BoxFuture;

/// Returns the outputs in the order of the futures.
pub fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let mut boxed: Vec<BoxFuture<'a, Result<T, Infallible>>> = Vec::new();
    for future in futures {
        boxed.push(Box::pin(async move { Ok(future.await) }));
    }
    Box::pin(async move {
        let Ok(outputs) = collect(boxed).await;
        outputs
    })
}

/// Like [`join_all`], but an error ends the wait, and drops the remaining futures.
pub fn try_join_all<'a, T: Send + 'a, E: Send + 'a>(
    futures: impl IntoIterator<Item: Future<Output = Result<T, E>> + Send + 'a>,
) -> BoxFuture<'a, Result<Vec<T>, E>> {
    let mut boxed: Vec<BoxFuture<'a, Result<T, E>>> = Vec::new();
    for future in futures {
        boxed.push(Box::pin(future));
    }
    Box::pin(collect(boxed))
}

async fn collect<T: Send, E>(futures: Vec<BoxFuture<'_, Result<T, E>>>) -> Result<Vec<T>, E> {
    // Each future writes its output into a slot, so that the scheduler does not depend on `T`.
    let mut slots: Vec<Option<T>> = Vec::new();
    slots.resize_with(futures.len(), || None);
    let mut filling: Vec<BoxFuture<'_, Result<(), E>>> = Vec::new();
    for (future, slot) in futures.into_iter().zip(&mut slots) {
        filling.push(Box::pin(async move {
            *slot = Some(future.await?);
            Ok(())
        }));
    }
    futures_util::future::try_join_all(filling).await?;
    let mut outputs = Vec::with_capacity(slots.len());
    for slot in slots {
        outputs.push(slot.expect("each future has ended"));
    }
    Ok(outputs)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::ports::runtime::{Instant, sleep};

    async fn after<T>(seconds: u64, output: T) -> T {
        sleep(Duration::from_secs(seconds)).await;
        output
    }

    #[tokio::test(start_paused = true)]
    async fn the_futures_run_at_once_and_keep_their_order() {
        let begun = Instant::now();
        assert_eq!(join_all((0..100).map(|n| after(100 - n, n))).await, Vec::from_iter(0..100));
        assert_eq!(begun.until(Instant::now()).as_secs(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_ends_the_wait() {
        let begun = Instant::now();
        assert_eq!(try_join_all([after(9, Ok(1)), after(2, Err("no"))]).await, Err("no"));
        assert_eq!(begun.until(Instant::now()).as_secs(), 2);
    }
}
