//! Jobs: state machines that live off other logs, in event time. The guide explains [jobs](crate::guide::jobs) and
//! [reprocessing](crate::guide::reprocessing).

pub use lovebird_feeds::jobs::{
    Comparison, Job, JobClient, JobOperator, JobVersion, Join, Late, Stage, VersionStatus, Window, Windows,
};
