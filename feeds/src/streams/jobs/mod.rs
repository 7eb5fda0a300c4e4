//! Jobs: state machines that live off other logs, in event time. Programs use this module as `lovebird::jobs`.
//!
//! Each *version* of a job has groups of its own, such as `counts.v2`. A *lane* is one group of one source. Its pump sends each group of the
//! job the inputs for that group, with the lane's cursor and watermark. All begun versions are fed, but only the *live* one emits events
//! and answers under the job's name.
//!
//! # A switch
//!
//! | step | the old version | the new version |
//! |---|---|---|
//! | 1. stop | takes no more input | the same |
//! | 2. the *cut* is the end of each source, and the highest watermark | reads exactly up to the cut, and emits | reads exactly up to the cut |
//! | 3. drain | its feeds deliver everything | waits |
//! | 4. the catalog decides | | |
//! | 5. go | first: goes on silently | then: goes on, emits and answers |
//!
//! So each input and each timer lies on one side of the cut in both versions, and has its output from exactly one. Before step 4, nothing
//! needs to be undone: if the switch is abandoned, the catalog lets both go on as they were. A comparison does steps 1 and 2 only.
//!
//! | module | job |
//! |---|---|
//! | `version`, `windows`, `sessions`, `join`, `stream_join`, `late`, `client` | what a program uses |
//! | `progress` | the rules by which a group takes inputs, advances its watermark, and stops at a cut |
//! | `machine`, `on_disk`, `calls` | the state machine around the user's, in memory and in a store; what both do with a record |
//! | `input`, `pipe`, `pace` | a lane's side: routing and event time; deliveries and reports of idleness; pauses |
//! | `catalog` | the state machine that knows the live version of each job |
//! | `host`, `start`, `control`, `switch`, `status` | a node's side: calls to many groups; where a version may begin; beginning and deleting; switching and comparing; progress |
//! | `plugin` | how the jobs join the runner of the feeds |
//! | `flaws`, `figures`, `metrics` | the input that a version has missed or repeated; the metrics of event time |
//! | `reshape` | the lanes of sources that get more groups |
//! | `operator` | an operator's side |

pub(crate) mod catalog;
mod client;
mod calls;
mod figures;
mod late;
mod on_disk;
mod sessions;
mod stream_join;
mod start;
mod control;
mod metrics;
pub(crate) mod plugin;
mod flaws;
pub(crate) mod host;
mod input;
mod join;
mod machine;
pub(crate) mod offline;
pub(crate) mod operator;
mod pace;
mod pipe;
mod progress;
pub(crate) mod reshape;
mod status;
mod switch;
pub(crate) mod version;
mod windows;

use std::fmt;

use serde::{Deserialize, Serialize};

use super::time::{nanos, nanos_of, time_of};

pub use client::JobClient;
pub use join::Join;
pub use late::Late;
pub use machine::Job;
#[doc(hidden)]
pub use machine::{ErasedJob, JobAnswer, JobCommand, JobQuery, JobSnapshot};
pub use on_disk::{DiskJob, DiskJoin, JobStore, ReadJobEntries, WriteJobEntries};
pub use operator::JobOperator;
pub use sessions::SessionWindows;
pub use status::{Stage, VersionStatus};
pub use stream_join::{StreamJoin, Unmatched};
pub use switch::Comparison;
pub use version::JobVersion;
pub use windows::{Window, Windows};

/// One version of one job. Its text is the name of its groups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct VersionId {
    pub(crate) job: String,
    pub(crate) number: u32,
}

impl VersionId {
    fn new(job: &str, number: u32) -> Self {
        VersionId { job: job.to_owned(), number }
    }

    /// The name of the feed that brings this version its input from a source.
    fn feed_from(&self, source: &str) -> String {
        format!("{self}.from-{}", if source.is_empty() { "0" } else { source })
    }
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.v{}", self.job, self.number)
    }
}
