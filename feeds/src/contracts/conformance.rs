//! Tests that a [`Sink`] keeps its contract. Call [`check`] in a test of your own.

use futures_util::future::join_all;
use lovebird_core::format::position::Position;

use crate::{Batch, Cursor, CursorMoved, ItemId, Sink, SourceId};

/// A sink under test, and its store, which must be empty at first.
pub trait Subject {
    /// The type of the items.
    type Item;
    /// The type of the sink.
    type Sink: Sink<Self::Item>;

    /// Opens a sink, as a new process would. All sinks use the same store.
    fn open(&self) -> Self::Sink;

    /// Returns an item that stands for `number`. The numbers are below 10,000.
    fn item(&self, number: u64) -> Self::Item;

    /// Returns an item that the sink refuses with an error, if there is such an item.
    fn bad_item(&self) -> Option<Self::Item>;

    /// Reads the numbers of all items that have taken effect, with any repeats, in any order.
    fn stored(&self) -> impl Future<Output = Vec<u64>>;
}

/// What the store must hold.
struct Expected<'a, S> {
    subject: &'a S,
    source: SourceId,
    cursor: Option<Cursor>,
    count: u64,
}

impl<S: Subject> Expected<'_, S> {
    /// The batch that follows the stored cursor.
    fn batch(&self, items: u64) -> Batch<S::Item> {
        let id =
            |index| ItemId { feed: 1, group: self.source.group(), index, number: 0, term: 1, time_ns: index };
        // The largest numbers that a cursor can have.
        let position = Position::new(
            u64::MAX,
            self.cursor.map_or(0, |cursor| cursor.position.index()) + items + 1,
            u64::MAX,
        );
        Batch {
            source: self.source.clone(),
            group_count: u32::MAX,
            cluster: "conformance".into(),
            after: self.cursor,
            cursor: Cursor { epoch: u64::MAX, position },
            is_beginning: self.cursor.is_none(),
            follows_gap: false,
            items: (self.count..self.count + items)
                .map(|number| (id(number + 1), self.subject.item(number)))
                .collect(),
            has_advanced: Default::default(),
        }
    }

    fn advance(&mut self, items: u64) {
        (self.cursor, self.count) = (Some(self.batch(items).cursor), self.count + items);
    }

    async fn stored_cursor(&self) -> Option<Cursor> {
        self.subject
            .open()
            .cursor(&self.source)
            .await
            .unwrap_or_else(|error| panic!("cannot read the cursor: {error}"))
    }

    async fn assert(&self, when: &str) {
        assert_eq!(self.stored_cursor().await, self.cursor, "the cursor {when}");
        let mut stored = self.subject.stored().await;
        stored.sort_unstable();
        assert_eq!(stored, Vec::from_iter(0..self.count), "the items {when}");
    }

    async fn deliver(&mut self, sink: &S::Sink, items: u64, when: &str) {
        sink.deliver(self.batch(items))
            .await
            .unwrap_or_else(|error| panic!("the sink fails {when}: {error}"));
        self.advance(items);
        self.assert(when).await;
    }

    async fn refuse(&self, sink: &S::Sink, after: Option<Cursor>, what: &str) {
        let result = sink.deliver(Batch { after, ..self.batch(2) }).await;
        assert!(
            result.as_ref().is_err_and(|error| error.is::<CursorMoved>()),
            "{what} must fail with `CursorMoved`, not with {result:?}"
        );
        self.assert(&format!("after {what}")).await;
    }

    /// Four processes deliver the same batch at once.
    async fn race(&mut self) {
        let sinks = [(); 4].map(|()| self.subject.open());
        let results = join_all(sinks.iter().map(|sink| sink.deliver(self.batch(3)))).await;
        assert_eq!(
            results.iter().filter(|result| result.is_ok()).count(),
            1,
            "one of four equal batches must succeed: {results:?}"
        );
        self.advance(3);
        self.assert("after four equal batches at once").await;
    }
}

/// Delivers, repeats, skips, races, fails and cancels batches, and checks the store after each step. It cannot cut the store's power.
///
/// # Panics
/// If the sink breaks its contract. The text names the step.
pub async fn check<S: Subject>(subject: &S) {
    let (sink, source) = (subject.open(), SourceId::new("conformance", 0));
    let mut expected = Expected { subject, source, cursor: None, count: 0 };
    expected.assert("of an empty store").await;
    expected.refuse(&sink, Some(expected.batch(1).cursor), "a batch that follows a missing cursor").await;
    expected.race().await;
    let earlier = expected.cursor;
    expected.deliver(&sink, 5, "after a second batch").await;
    expected.refuse(&sink, None, "a repeated first batch").await;
    expected.refuse(&sink, earlier, "a repeated batch").await;
    expected.refuse(&sink, Some(expected.batch(1).cursor), "a batch after a gap").await;
    expected
        .refuse(
            &sink,
            expected.cursor.map(|cursor| Cursor { epoch: 0, ..cursor }),
            "a batch from before a reset",
        )
        .await;
    expected.deliver(&sink, 0, "after a batch without items").await;
    expected.deliver(&sink, 2_000, "after a large batch").await;
    expected.race().await;

    if let Some(bad) = subject.bad_item() {
        let mut batch = expected.batch(3);
        batch.items[2].1 = bad;
        assert!(sink.deliver(batch).await.is_err(), "the sink has taken the bad item");
        expected.assert("after a batch with a bad item").await;
        expected.deliver(&sink, 3, "after a failed batch").await;
    }

    for polls in [1, 2, 3, 5, 8, 13] {
        let mut delivery = Box::pin(sink.deliver(expected.batch(3)));
        let mut left = polls;
        let cancelled = std::future::poll_fn(|cx| {
            left -= 1;
            if delivery.as_mut().poll(cx).is_ready() || left == 0 {
                std::task::Poll::Ready(())
            } else {
                std::task::Poll::Pending
            }
        });
        cancelled.await;
        drop(delivery);
        // Either of the two may take effect.
        let again = sink.deliver(expected.batch(3)).await;
        assert!(
            again.as_ref().err().is_none_or(|error| error.is::<CursorMoved>()),
            "the sink fails after a cancelled batch: {again:?}"
        );
        expected.advance(3);
        expected.assert("after a cancelled batch and its repeat").await;
    }

    for (feed, group) in [("conformance", 4095), ("Conformance", 0), ("conformance.2", 0)] {
        (expected.source, expected.cursor) = (SourceId::new(feed, group), None);
        expected.assert("of a new source").await;
        expected.deliver(&sink, 2, "after the first batch of another source").await;
    }
}
