//! The invariants of recoveries, repairs and archives. They report to the one [`Checker`](crate::check::Checker).

pub(crate) mod recovery;
pub(crate) mod repairs;
pub(crate) mod archive;
pub(crate) mod damaged_logs;
