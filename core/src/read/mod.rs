//! The node's side of queries and subscriptions.
//!
//! - [`query_server`] answers queries as soon as the replica's state is fresh enough. [`read_index`] finds out which entry the replica must
//!   apply before it may answer, and [`round`] sends the messages for that.
//! - [`subscription_server`] sends the log to subscribers. If this node has purged a record, [`other_logs`] finds another node that still
//!   has the record. If no node has the record, the subscriber can get the state instead. [`state_reader`] reads the state from a snapshot.
//! - [`event_hub`] tells waiting clients which keys have had events.
//! - [`history_server`] answers questions about past states.

pub(crate) mod query_server;
pub(crate) mod read_index;
pub(crate) mod round;
pub(crate) mod subscription_server;
pub(crate) mod event_hub;
pub(crate) mod history_server;
pub(crate) mod other_logs;
pub(crate) mod state_reader;
