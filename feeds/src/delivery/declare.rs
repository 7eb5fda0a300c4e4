//! What a feed reads, and the calls that give it a destination.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::FutureExt;
use lovebird_core::client::{Keyed, group_of_command};
use lovebird_core::format::codec::Data;
use lovebird_core::format::reply::push_reply;
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::on_disk::{self, DiskStateMachine, OnDisk, Store};

use crate::delivery::dead_letters::DeadLetters;
use crate::delivery::outlets::items::{Decoder, ReadStore};
use crate::delivery::outlets::{AtLeastOnce, ExactlyOnce, Link, Outlet};
use crate::delivery::registry::Definition;
use crate::delivery::scan::ReadRows;
use crate::{Feed, ItemId, Kind, Sink, SinkError, Start, View};

/// Stands for the node's first state machine, where a name of groups is expected.
pub const FIRST: &str = "";

/// The commands or the events of a service `S`, as items of the type `T`.
#[must_use = "a source does nothing until it is part of a feed"]
pub struct Source<S, T> {
    pub(crate) name: String,
    only_group: Option<u32>,
    start: Start,
    begins_at_oldest: bool,
    pub(crate) decoder: Decoder<T>,
    rows: Option<ReadRows>,
    store: Option<ReadStore>,
    pub(crate) dead_letters: Option<DeadLetters>,
    service: PhantomData<fn() -> S>,
}

/// The commands in the logs of all groups of `name`, or of [`FIRST`].
pub fn commands<S: Service>(name: impl Into<String>) -> Source<S, S::Command> {
    Source::new(name.into(), Decoder::commands::<S>())
}

/// The events that all groups of `name`, or [`FIRST`], have emitted. All of them must have the type `E`.
pub fn events<S: Service, E: Data>(name: impl Into<String>) -> Source<S, E> {
    Source::new(name.into(), Decoder::events::<S>())
}

/// The commands that links have brought into the groups of `name`, or into [`FIRST`], each with its reply. The
/// commands of clients are left out.
///
/// Link them back to hand each reply to its sender **exactly once**, for example to refund a transfer that its
/// target has refused. If several links lead into `name`, this source has the commands of all of them.
#[doc(alias("refund", "saga", "compensation"))]
pub fn link_replies<S: Service>(name: impl Into<String>) -> Source<S, (S::Command, S::Reply)> {
    Source::new(name.into(), Decoder::link_replies::<S>())
}

impl<S: DiskStateMachine, T: Data> Source<OnDisk<S>, T> {
    /// Like [`Source::starting_with_state`], for a state on disk. `items` reads a view of the group's store, on the
    /// feed's thread. The items must fit into memory, because they form one batch.
    ///
    /// The feed must run on a node that holds the group. That is so for all feeds of nodes but views.
    pub fn starting_with_store<I: IntoIterator<Item = T>>(
        self,
        items: impl Fn(&<S::Store as Store>::View) -> on_disk::Result<I> + Send + Sync + 'static,
    ) -> Self {
        let read: ReadStore = Arc::new(move |view| {
            let view = view.downcast_ref().ok_or("the source has another kind of store")?;
            let mut batch = BytesMut::new();
            for item in items(view).map_err(|error| error.to_string())? {
                let encoded = Values::<OnDisk<S>>::encode(Values::<OnDisk<S>>::NEWEST, &item);
                push_reply(&mut batch, Ok(&encoded.map_err(|error| error.0)?));
            }
            Ok(batch.freeze())
        });
        let decoder = self.decoder.with_encoded_state::<OnDisk<S>>();
        Source { start: Start::State, decoder, rows: None, store: Some(read), ..self }
    }
}

impl<S: Service, T: Send + 'static> Source<S, T> {
    fn new(name: String, decoder: Decoder<T>) -> Self {
        Source {
            name,
            only_group: None,
            start: Start::First,
            begins_at_oldest: false,
            decoder,
            rows: None,
            store: None,
            dead_letters: None,
            service: PhantomData,
        }
    }

    /// Begins with the live rows of a table.
    pub(crate) fn compacted(self, read: ReadRows) -> Self {
        Source { start: Start::State, rows: Some(read), ..self }
    }

    /// Decodes the commands or events of the log as `W`, and passes them through `from_log`. The items of a state, and
    /// the replies of links, pass through `from_item`. Dead letters keep the type `T`.
    #[doc(hidden)]
    pub fn decoded_as<W: Data, U: 'static>(
        self,
        from_log: fn(W) -> U,
        from_item: fn(T) -> U,
    ) -> Source<S, U> {
        let Source { name, only_group, start, begins_at_oldest, decoder, rows, store, dead_letters, service } =
            self;
        let decoder = decoder.decoded_as::<S, W, U>(from_log, from_item);
        Source { name, only_group, start, begins_at_oldest, decoder, rows, store, dead_letters, service }
    }

    /// If this source has [`link_replies`], decodes them as `C` and `R`, and passes them through `convert`.
    #[doc(hidden)]
    pub fn link_replies_decoded_as<C: Data, R: Data>(self, convert: fn((C, R)) -> T) -> Self {
        Source { decoder: self.decoder.link_replies_decoded_as::<S, C, R>(convert), ..self }
    }

    /// Reads only the group with this number.
    pub fn only_group(self, number: u32) -> Self {
        Source { only_group: Some(number), ..self }
    }

    /// Leaves out the records that the log has when the feed first runs: a moment after the programs of all nodes have it. In a new
    /// cluster, it leaves out none. By default, a new feed begins with the first record.
    pub fn starting_now(self) -> Self {
        Source { start: Start::Now, ..self }
    }

    /// Begins with the oldest record that each group still has, such as the oldest one that a topic retains. So does a reset to the
    /// first record. By default, a new feed is lost if the first record is gone. Once it has begun, the feed leaves nothing out.
    pub fn starting_with_oldest(self) -> Self {
        Source { start: Start::First, begins_at_oldest: true, ..self }
    }

    /// Begins with each group's present state, which `items` turns into one batch. The records after that state follow. If the feed
    /// moves or restarts before that batch is delivered, it takes a newer state, whose items have other ids. A link takes
    /// only one state: the cluster keeps its commands until they are delivered.
    #[doc(alias("initial_snapshot", "backfill"))]
    pub fn starting_with_state<I: IntoIterator<Item = T>>(
        self,
        items: impl Fn(S::Snapshot) -> I + Send + Sync + 'static,
    ) -> Self {
        Source {
            start: Start::State,
            decoder: self.decoder.with_state::<S, _>(items),
            rows: None,
            store: None,
            ..self
        }
    }

    /// Delivers each item **exactly once** into `sink`, in order for each group. The feed moves between the nodes, so all of them must
    /// reach the same store. For a file or a value that each node has for itself, use [`Source::view`].
    pub fn exactly_once(self, name: impl Into<String>, sink: impl Sink<T>) -> Feed {
        self.feed(name.into(), Kind::ExactlyOnce, |decoder| Arc::new(ExactlyOnce::new(decoder, sink)))
    }

    /// Calls `deliver` **at least once** for each item, in order for each group. After an error it is called again. When the feed moves
    /// or restarts, it gets the items of about the last second again, with the same ids.
    pub fn at_least_once<F>(
        self,
        name: impl Into<String>,
        deliver: impl Fn(ItemId, T) -> F + Send + Sync + 'static,
    ) -> Feed
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        let deliver = move |id, item| deliver(id, item).boxed();
        self.feed(name.into(), Kind::AtLeastOnce, |decoder| Arc::new(AtLeastOnce::each(decoder, deliver)))
    }

    /// Like [`Source::at_least_once`], with the items of several records of one group in each call.
    pub fn at_least_once_in_batches<F>(
        self,
        name: impl Into<String>,
        deliver: impl Fn(Vec<(ItemId, T)>) -> F + Send + Sync + 'static,
    ) -> Feed
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        let deliver = move |items| deliver(items).boxed();
        self.feed(name.into(), Kind::AtLeastOnce, |decoder| Arc::new(AtLeastOnce::batches(decoder, deliver)))
    }

    /// Proposes the commands that `map` returns to the groups of `target`, whose service is `G`. Each command goes to the group of its key,
    /// **exactly once**, and in order for each source group. `map` must always return the same commands for the same item.
    pub fn link<G: Service, I>(
        self,
        name: impl Into<String>,
        target: impl Into<String>,
        map: impl Fn(T) -> I + Send + Sync + 'static,
    ) -> Feed
    where
        G::Proposal: Keyed,
        I: IntoIterator<Item = G::Proposal>,
    {
        let target = target.into();
        self.feed(name.into(), Kind::Link(target.clone()), |decoder| {
            Arc::new(Link::new::<G, _, _>(decoder, target, map, group_of_command))
        })
    }

    /// Like [`Source::link`], into the first state machine. Its commands need no key.
    pub fn link_to_first<G: Service, I: IntoIterator<Item = G::Proposal>>(
        self,
        name: impl Into<String>,
        map: impl Fn(T) -> I + Send + Sync + 'static,
    ) -> Feed {
        let link = |decoder| -> Arc<dyn Outlet> {
            Arc::new(Link::new::<G, _, _>(decoder, FIRST.to_owned(), map, |_, _| Ok(0)))
        };
        self.feed(name.into(), Kind::Link(FIRST.to_owned()), link)
    }

    /// Delivers each item exactly once into a sink that belongs to this node alone. Every node runs its own view.
    ///
    /// **Give a view [a state](Source::starting_with_state)**: it then begins again by itself when it is lost. Only its own node holds the
    /// log for it. So a new disk, an empty sink, a long outage, or a lag in a group of other nodes can lose it.
    pub fn view(self, name: impl Into<String>, sink: impl Sink<T>) -> View {
        View::new(self.feed(name.into(), Kind::View, |decoder| Arc::new(ExactlyOnce::of_view(decoder, sink))))
    }

    pub(crate) fn feed(
        self,
        name: String,
        kind: Kind,
        outlet: impl FnOnce(Decoder<T>) -> Arc<dyn Outlet>,
    ) -> Feed {
        let Source {
            name: source,
            only_group,
            start,
            begins_at_oldest,
            decoder,
            rows,
            store,
            dead_letters,
            ..
        } = self;
        let dead_letters = dead_letters.map(DeadLetters::for_feed);
        let reads_link_replies = decoder.reads_link_replies;
        let definition = Definition { source, only_group, reads_events: decoder.reads_events, kind };
        Feed {
            begins_at_oldest: begins_at_oldest && start == Start::First,
            rows,
            store,
            dead_letters,
            reads_link_replies,
            ..Feed::new(name, definition, start, outlet(decoder))
        }
    }
}

impl<S, T> Clone for Source<S, T> {
    fn clone(&self) -> Self {
        Source {
            name: self.name.clone(),
            decoder: self.decoder.clone(),
            store: self.store.clone(),
            dead_letters: self.dead_letters.clone(),
            ..*self
        }
    }
}

impl<S, T> fmt::Debug for Source<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").field("name", &self.name).finish_non_exhaustive()
    }
}
