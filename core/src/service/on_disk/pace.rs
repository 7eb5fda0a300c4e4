//! Makes the copy of a store give way to the node's log.
//!
//! After each slice of work, a copy rests for as long as the log has waited for the disk during that slice. So it never
//! rests on an idle node. The more it delays the log's syncs, the longer it rests, up to half of its time. It must not
//! be slower than that, because a store grows while a view is open.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use crate::monitoring::load::Load;
use crate::ports::runtime;

const SLICE_BYTES: usize = 256 << 10;

/// A slice may have been slow for other reasons, such as a paused process.
const REST_MAX: Duration = Duration::from_millis(50);

/// One slice of work.
pub(crate) struct Slice {
    load: Arc<Load>,
    busy_before: Duration,
}

impl Slice {
    pub(crate) fn begin(load: &Arc<Load>) -> Slice {
        Slice { load: load.clone(), busy_before: load.busy_time() }
    }

    /// The rest that is due if the slice ends now.
    pub(crate) fn due_rest(&self) -> Option<Duration> {
        let waited = self.load.busy_time().saturating_sub(self.busy_before);
        (!waited.is_zero()).then(|| waited.min(REST_MAX))
    }

    /// Blocks the thread for the due rest, and begins the next slice.
    pub(super) fn rest(&mut self) {
        if let Some(rest) = self.due_rest() {
            runtime::rest(rest);
        }
        self.begin_again();
    }

    /// Call this after a wait for another node. Otherwise each side would rest for the rests of the other.
    pub(super) fn begin_again(&mut self) {
        self.busy_before = self.load.busy_time();
    }
}

/// A reader or a writer that rests between slices. An empty write ends a slice of work that has no output, such as a check.
pub(crate) struct Yielding<T> {
    inner: T,
    slice: Slice,
    bytes: usize,
}

impl<T> Yielding<T> {
    pub(crate) fn new(inner: T, load: &Arc<Load>) -> Self {
        Yielding { inner, slice: Slice::begin(load), bytes: 0 }
    }

    fn rest(&mut self) {
        self.slice.rest();
        self.bytes = 0;
    }
}

impl<T: Write> Write for Yielding<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes >= SLICE_BYTES && self.slice.due_rest().is_some() {
            // Many short syncs delay the log's own syncs less than a few long ones.
            self.inner.flush()?;
        }
        if self.bytes >= SLICE_BYTES || bytes.is_empty() {
            self.rest();
        }
        self.inner.write(bytes).inspect(|written| self.bytes += written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T: Read> Read for Yielding<T> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.bytes >= SLICE_BYTES {
            self.rest();
        }
        self.inner.read(bytes).inspect(|read| self.bytes += read)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::monitoring::metrics::Labels;

    #[tokio::test(start_paused = true)]
    async fn a_copy_rests_for_as_long_as_the_log_has_waited() {
        let pass = |ms| tokio::time::advance(Duration::from_millis(ms));
        let load = Arc::new(Load::new(&Labels::default()));
        let mut slice = Slice::begin(&load);
        pass(20).await;
        assert_eq!(slice.due_rest(), None);

        let first = load.begin_sync();
        pass(1).await;
        let second = load.begin_sync();
        pass(2).await;
        first.end();
        pass(4).await;
        second.end();
        pass(8).await;
        assert_eq!(slice.due_rest(), Some(Duration::from_millis(7)));

        slice.begin_again();
        let _hanging = load.begin_sync();
        assert_eq!(slice.due_rest(), None);
        pass(9000).await;
        assert_eq!(slice.due_rest(), Some(REST_MAX));
    }
}
