//! Sources: the changes of an outside system enter a topic, a table or a service, each once.
//! [The guide](crate::guide::sources) explains them.

pub use lovebird_feeds::sources::{
    Changes, Connector, Incoming, Lost, RowChange, SourceError, SourceFeed, connect,
};
