//! Tells operators and programs what a node is doing.
//!
//! The parts of a node write their measurements to its `Telemetry`. Four times a second, and at each change of the leader or the members,
//! the node's monitor (`node/monitor.rs`) takes a sample. The sample goes four ways:
//!
//! | to | through |
//! |---|---|
//! | the program's metrics exporter | `metrics` |
//! | the log | `troubles` finds what is wrong, and `journal` decides which lines to write |
//! | the program | [`NodeWatch`] |
//! | the dashboard | [`Report`](crate::ports::transport::Report) |
//!
//! `spans` follows single commands. Only the times of the log's syncs in `load` influence what a node does.

pub(crate) mod load;
mod telemetry;
pub(crate) mod metrics;
pub(crate) mod troubles;
pub(crate) mod journal;
pub(crate) mod keys;
mod watch;
pub(crate) mod spans;

pub(crate) use telemetry::{InFlightCommands, StateCopy, Summary, Telemetry};
pub use watch::{NodeState, NodeWatch};
