//! Tells operators and programs what a node is doing.
//!
//! The parts of a node write their measurements to its `Telemetry`. Four times a second, and at each change of the leader or the members,
//! the node's monitor (`node/monitor.rs`) takes a `sample`, and finds the `troubles` in it. Other tasks add theirs as alarms. All that says
//! whether a node is well derives from this one list:
//!
//! | to | through |
//! |---|---|
//! | readiness probes, and the errors of requests | `Troubles` |
//! | the program's metrics exporter | `metrics` |
//! | the log | `journal` decides which lines to write |
//! | the program | [`NodeWatch`] |
//! | `lovebird status` and the dashboard | [`Report`](crate::ports::transport::Report) |
//!
//! `spans` follows single commands. Only the times of the log's syncs in `load` influence what a node does.

pub(crate) mod load;
mod telemetry;
pub(crate) mod metrics;
pub(crate) mod troubles;
pub(crate) mod sample;
pub(crate) mod freshness;
pub(crate) mod journal;
pub(crate) mod keys;
mod watch;
pub(crate) mod spans;

pub(crate) use telemetry::{InFlightCommands, StateCopy, Telemetry};
pub use watch::{NodeState, NodeWatch};
