//! Feeds: other systems and other groups live off a log, each record once. [The guide](crate::guide::feeds) explains them.

#[cfg(not(madsim))]
pub use crate::connect::{run_feeds as run, run_feeds_tls as run_tls};
pub use lovebird_feeds::{
    Batch, Cursor, CursorMoved, DeadLetter, FIRST, Feed, FeedOperator, FeedStatus, GroupProgress, InMemory,
    InvalidCursor, ItemId, Kind, LiveFeeds, Mode, Sink, SinkError, SinkFailure, Source, SourceId, Start,
    View, ViewBehind, commands, conformance, events, link_replies,
};
