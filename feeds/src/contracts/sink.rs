//! The contract of a destination that gets each record exactly once.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird_core::planted::{self, Bug};
use thiserror::Error;

use crate::{Cursor, ItemId, SourceId};

/// Any error. The feed shows its text, and tries again. A [`SinkFailure`](crate::SinkFailure) also tells it how.
pub type SinkError = Box<dyn Error + Send + Sync>;

/// A store that can write a cursor in the same transaction as the effect of a batch. Test yours with
/// [`conformance`](crate::conformance).
///
/// The calls run on a thread of the feed, in a tokio runtime of its own. So they may block. Calls for different sources may overlap, and
/// so may calls for the same source in two processes. A call that takes too long is dropped.
pub trait Sink<T>: Send + Sync + 'static {
    /// Set this if the store can lose commits, as in a failover to an asynchronous standby. An idle feed then reads the
    /// cursor at this interval, and delivers again what is missing. Otherwise it notices the loss at its next batch.
    const CHECK_INTERVAL: Option<Duration> = None;

    /// Whether the sink reads [`Batch::cluster`].
    #[doc(hidden)]
    const NEEDS_CLUSTER_NAME: bool = false;

    /// The cursor that the last delivery has stored for this source, if any. To notice that it was renamed, a new feed may also ask
    /// for the cursor of another feed.
    fn cursor(&self, source: &SourceId) -> impl Future<Output = Result<Option<Cursor>, SinkError>> + Send;

    /// Does all this in one durable transaction, or none of it:
    ///
    /// 1. Reads the source's cursor, and passes it to [`Batch::follows`].
    /// 2. Applies the items, in their order.
    /// 3. Stores [`Batch::cursor`].
    fn deliver(&self, batch: Batch<T>) -> impl Future<Output = Result<(), SinkError>> + Send;

    /// Lets an idle feed's sink check more than its cursor, at each [`Sink::CHECK_INTERVAL`]. The batch has no items, and
    /// leaves the cursor where it is. The sink may deliver it, or drop it.
    #[doc(hidden)]
    fn verify(&self, _batch: Batch<T>) -> impl Future<Output = Result<(), SinkError>> + Send {
        std::future::ready(Ok(()))
    }
}

impl<T, K: Sink<T>> Sink<T> for Arc<K> {
    const CHECK_INTERVAL: Option<Duration> = K::CHECK_INTERVAL;
    const NEEDS_CLUSTER_NAME: bool = K::NEEDS_CLUSTER_NAME;

    fn cursor(&self, source: &SourceId) -> impl Future<Output = Result<Option<Cursor>, SinkError>> + Send {
        K::cursor(self, source)
    }

    fn deliver(&self, batch: Batch<T>) -> impl Future<Output = Result<(), SinkError>> + Send {
        K::deliver(self, batch)
    }

    fn verify(&self, batch: Batch<T>) -> impl Future<Output = Result<(), SinkError>> + Send {
        K::verify(self, batch)
    }
}

/// The items of some whole records of one group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Batch<T> {
    /// The feed and the group.
    pub source: SourceId,
    /// The number of groups that the source has now. A sink may have items of further ones, if a reshape was undone.
    #[doc(hidden)]
    pub group_count: u32,
    /// The name of the source's cluster, if the sink has set [`Sink::NEEDS_CLUSTER_NAME`].
    #[doc(hidden)]
    pub cluster: Arc<str>,
    /// The cursor that the sink must have now.
    pub after: Option<Cursor>,
    /// The cursor to store.
    pub cursor: Cursor,
    /// Whether the source begins with this batch, perhaps once more: with its first record, or with a state. A
    /// sink that mirrors its source should first delete what it has from that source.
    pub is_beginning: bool,
    /// Whether records may be missing before this batch, because an operator has reset the feed to
    /// [now](crate::Start::Now). That is no beginning, because the earlier items do not come again.
    pub follows_gap: bool,
    /// The commands or events, in the order of the log. A state, or the batch of a view, may have none.
    pub items: Vec<(ItemId, T)>,
    /// Whether the sink has made progress since the feed last looked.
    pub(crate) has_advanced: Arc<AtomicBool>,
}

impl<T> Batch<T> {
    /// Returns a function for the sink to call whenever a part of the batch has arrived. The feed's timeout then starts again.
    #[doc(hidden)]
    pub fn progress(&self) -> Box<dyn Fn() + Send + Sync> {
        let has_advanced = self.has_advanced.clone();
        Box::new(move || has_advanced.store(true, Ordering::Relaxed))
    }

    /// The same batch, with other items in place of its own.
    #[doc(hidden)]
    pub fn map<U>(self, convert: impl Fn(T) -> U) -> Batch<U> {
        let Batch {
            source,
            group_count,
            cluster,
            after,
            cursor,
            is_beginning,
            follows_gap,
            items,
            has_advanced,
        } = self;
        let items = items.into_iter().map(|(id, item)| (id, convert(item))).collect();
        Batch { source, group_count, cluster, after, cursor, is_beginning, follows_gap, items, has_advanced }
    }

    /// For a sink that cannot delete what it has.
    ///
    /// # Errors
    /// If a view begins again with the state by itself. No operator has then accepted that items come twice.
    #[doc(hidden)]
    pub fn only_adds(&self) -> Result<(), SinkError> {
        if self.is_beginning && self.after.is_some_and(|after| after.epoch == self.cursor.epoch) {
            return Err("the view begins again with the state, so its old rows must go: delete them with the sink's `on_beginning`".into());
        }
        Ok(())
    }

    /// Checks the cursor that the sink has stored.
    ///
    /// # Errors
    /// If another pump was faster. Return this error from [`Sink::deliver`], and change nothing.
    pub fn follows(&self, stored: Option<Cursor>) -> Result<(), CursorMoved> {
        if stored == self.after || planted::is(Bug::TwoPumps) { Ok(()) } else { Err(CursorMoved) }
    }
}

/// A batch does not follow the stored cursor. The feed then reads the cursor again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Error)]
#[error("the batch does not follow the cursor that the sink has stored")]
#[non_exhaustive]
pub struct CursorMoved;
