//! The result of a reshape, and its error.

use std::fmt;
use std::time::Duration;

use crate::NodeId;

/// What a reshape has done. Its text is for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// A sentence for each service that has changed.
    pub changes: Vec<String>,
    /// A sentence for each thing that has not come along.
    pub warnings: Vec<String>,
    /// The time from the stop of the old cluster until the data directory was complete. For a rehearsal, the time of the
    /// conversion alone.
    pub duration: Duration,
    /// The id and the address of the node to which the data directory belongs. `None` after a rehearsal.
    pub node: Option<(NodeId, String)>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.changes.iter().try_for_each(|change| writeln!(f, "{change}"))?;
        self.warnings.iter().try_for_each(|warning| writeln!(f, "WARNING: {warning}"))?;
        let seconds = self.duration.as_secs_f64();
        match &self.node {
            None => write!(
                f,
                "The rehearsal has passed, and its result is deleted. The conversion took {seconds:.1} s. A reshape stops \
                 the service for that time, plus that of a backup and a restore."
            ),
            Some((id, address)) => write!(
                f,
                "The old cluster stopped {seconds:.1} s ago, and is retired. The new data belongs to node {id} at {address}."
            ),
        }
    }
}

/// The reason why a reshape has failed. Its text says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    reason: String,
    aftermath: Aftermath,
}

/// What a failed reshape leaves behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aftermath {
    Untouched,
    Continued,
    /// Or unknown.
    Stopped,
    Retired,
    /// The cluster follows the orders of somebody else.
    Overtaken,
}

impl Error {
    pub(super) fn new(reason: String, aftermath: Aftermath) -> Error {
        Error { reason, aftermath }
    }

    /// Whether the old cluster may refuse commands until the reshape is repeated or aborted.
    pub fn leaves_cluster_stopped(&self) -> bool {
        matches!(self.aftermath, Aftermath::Stopped | Aftermath::Retired)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let aftermath = match self.aftermath {
            Aftermath::Untouched => "Nothing was changed",
            Aftermath::Overtaken => "This reshape has no result, and leaves the old cluster to them",
            Aftermath::Continued => "The old cluster takes commands again",
            Aftermath::Stopped => "The old cluster may still be stopped: repeat the reshape, or abort it",
            Aftermath::Retired => {
                "The old cluster is retired, and has all its data: repeat the reshape, unless an earlier one has finished"
            }
        };
        write!(f, "{}. {aftermath}.", self.reason.trim_end_matches('.'))
    }
}

impl std::error::Error for Error {}
