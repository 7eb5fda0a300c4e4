//! Sources: the changes of an outside system enter a topic, a table or a service, each once.
//! [The guide](crate::guide::sources) explains them.

pub use lovebird_feeds::sources::{
    Changes, Connector, Incoming, KeyedChange, Lost, Patch, RowChange, SourceError, SourceFeed, connect,
};
