//! Takes openraft's requests back from the transport when their stream has failed.
//!
//! These requests hold a lock while they read the log. A transport with a full window neither polls nor drops them. But openraft needs
//! that lock before it purges the log or opens the next stream.

use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};

use crate::ports::runtime::lock;

/// The only owner of the requests.
pub(super) type Loan<T> = Arc<Mutex<BoxStream<'static, T>>>;

/// Returns a stream that passes the requests on until the loan is dropped.
pub(super) fn lend<T: 'static>(requests: BoxStream<'static, T>) -> (BoxStream<'static, T>, Loan<T>) {
    let loan = Arc::new(Mutex::new(requests));
    let lent = Arc::downgrade(&loan);
    let passed = stream::poll_fn(move |context| {
        lent.upgrade().map_or(Poll::Ready(None), |requests| lock(&requests).poll_next_unpin(context))
    });
    (passed.boxed(), loan)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_stream_that_nobody_polls_gives_up_its_lock_with_the_loan() {
        let reader = Arc::new(tokio::sync::Mutex::new(()));
        let reading = reader.clone().lock_owned().then(async |_held| std::future::pending::<()>().await);
        let (mut passed, loan) = lend(stream::once(reading).boxed());
        assert!(passed.next().now_or_never().is_none() && reader.try_lock().is_err());
        drop(loan);
        assert!(reader.try_lock().is_ok());
        assert_eq!(passed.next().now_or_never(), Some(None));
    }
}
