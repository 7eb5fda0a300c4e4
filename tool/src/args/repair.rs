//! The arguments of `repair`.

use std::path::PathBuf;

use lovebird::NodeId;

use super::GroupOption;

#[derive(Debug, clap::Args)]
pub(crate) struct Repair {
    /// The running node whose replica is repaired.
    #[arg(required_unless_present = "data")]
    pub(crate) id: Option<NodeId>,
    #[command(flatten)]
    pub(crate) replica: GroupOption,
    /// Overrule the audit: let the stopped replica serve again with its own state.
    #[arg(long)]
    pub(crate) keep_state: bool,
    /// The directory of a node that cannot start. The node then repairs itself at its next start.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["id", "GroupOption", "keep_state"])]
    pub(crate) data: Option<PathBuf>,
}
