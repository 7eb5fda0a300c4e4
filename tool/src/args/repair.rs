//! The arguments of `repair`.

use std::path::PathBuf;

use lovebird::NodeId;

use super::GroupOption;

#[derive(Debug, clap::Args)]
pub(crate) struct Repair {
    /// The id of the running node whose replica you want to repair.
    #[arg(required_unless_present = "data")]
    pub(crate) id: Option<NodeId>,
    #[command(flatten)]
    pub(crate) replica: GroupOption,
    /// Let a replica that the audit has stopped serve again with its current state, instead of rebuilding it.
    #[arg(long)]
    pub(crate) keep_state: bool,
    /// The data directory of a node that cannot start. The command marks the directory, so that the node
    /// repairs it at its next start.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["id", "GroupOption", "keep_state"])]
    pub(crate) data: Option<PathBuf>,
}
