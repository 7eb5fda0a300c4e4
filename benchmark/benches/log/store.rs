//! The interface of every store. A store keeps payloads under consecutive numbers from 1, like a raft log.

use std::error::Error;
use std::ops::Range;

/// Every error ends the run. So an error is only a text that names the store and the reason.
pub(crate) type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// An open store. Only one caller appends to the store, and the same caller reads from it.
pub(crate) trait Store {
    /// Creates the entries of the next batch in the form that the store needs. The benchmark measures only the store, so the time of this
    /// call does not count.
    fn prepare(&mut self, numbers: Range<u64>);

    /// Writes the prepared batch. The batch is durable when this method returns.
    fn append(&mut self) -> Outcome<()>;

    /// Calls `visit` for each existing entry whose number is in `numbers`, in order.
    fn read(&self, numbers: Range<u64>, visit: &mut dyn FnMut(u64, &[u8])) -> Outcome<()>;

    /// Waits until the store has finished its background work. Does nothing if the store does not report when this work ends. Unfinished
    /// background work would disturb the measurement of the next store.
    fn settle(&mut self) -> Outcome<()> {
        Ok(())
    }
}
