//! Jobs: state machines that live off other logs, in event time. The guide explains [jobs](crate::guide::jobs) and
//! [reprocessing](crate::guide::reprocessing).

pub use lovebird_feeds::jobs::{
    Comparison, DiskJob, DiskJoin, Job, JobClient, JobOperator, JobStore, JobVersion, Join, Late,
    ReadJobEntries, SessionWindows, Stage, StreamJoin, Unmatched, VersionStatus, Window, Windows,
    WriteJobEntries,
};
