//! Brings the records of a log to a destination. It knows neither jobs nor sources.
//!
//! | module | job |
//! |---|---|
//! | `declare`, `feed`, `view` | what a program declares |
//! | `registry` | a state machine with the names, the checkpoints and the operators' orders |
//! | `beginnings` | another one, with the commands with which links begin |
//! | `runner`, `duties` | start the plugins of one process, and start and stop its pumps |
//! | `board`, `place` | what that process knows of the registry, and how it reaches the groups |
//! | `pump` | the loop for one feed and one group. `scan` is its place among the rows of a table |
//! | `outlets`, `dead_letters` | the kinds of destination, and where bad records go |
//! | `isolation`, `on_one_node` | the thread for a feed's own code; a task that only one node runs |
//! | `holds`, `status`, `metrics` | decide what log a node keeps, and what operators see |

pub(crate) mod declare;
pub(crate) mod feed;
pub(crate) mod view;
pub(crate) mod registry;
pub(crate) mod beginnings;
pub(crate) mod runner;
pub(crate) mod duties;
pub(crate) mod board;
pub(crate) mod place;
pub(crate) mod pump;
pub(crate) mod scan;
pub(crate) mod forks;
pub(crate) mod outlets;
pub(crate) mod dead_letters;
pub(crate) mod isolation;
pub(crate) mod on_one_node;
mod holds;
pub(crate) mod status;
pub(crate) mod metrics;
pub(crate) mod moves;
#[cfg(madsim)]
mod simulated;
