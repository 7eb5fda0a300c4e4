//! The invariants of forks, skips, repairs and archives. They report to the one [`Checker`](crate::check::Checker).

pub(crate) mod lives;
pub(crate) mod skips;
pub(crate) mod repairs;
pub(crate) mod archive;
pub(crate) mod damaged_logs;
