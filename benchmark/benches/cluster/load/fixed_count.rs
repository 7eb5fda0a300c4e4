//! A closed loop that ends after a number of calls, and not after a time.

use std::cell::Cell;

use futures_util::future::try_join_all;

use crate::system::Outcome;

/// Makes `count` calls in all. `call` gets the number of its caller, which waits for each answer before it calls again.
pub(crate) async fn call_in_all(
    count: u64,
    callers: usize,
    call: impl AsyncFn(usize) -> Outcome<()>,
) -> Outcome<()> {
    let left = &Cell::new(count);
    let call = &call;
    let calling = (0..callers).map(|caller| async move {
        while left.get() > 0 {
            left.set(left.get() - 1);
            call(caller).await?;
        }
        Outcome::Ok(())
    });
    try_join_all(calling).await?;
    Ok(())
}
