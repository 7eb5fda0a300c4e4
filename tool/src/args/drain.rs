//! The arguments of `drain`.

use lovebird::NodeId;

#[derive(Debug, clap::Args)]
pub(crate) struct Drain {
    /// Node ids, separated by commas.
    #[arg(
        value_name = "ID,…",
        value_delimiter = ',',
        required_unless_present = "zone",
        conflicts_with = "zone"
    )]
    pub(crate) ids: Vec<NodeId>,
    /// Act on all nodes in this zone.
    #[arg(long, value_name = "NAME")]
    pub(crate) zone: Option<String>,
    /// Change nothing. Exit with 0 if you may stop the nodes now, and with 1 if not.
    #[arg(long)]
    pub(crate) check: bool,
    /// End the drain without a restart.
    #[arg(long, conflicts_with = "check")]
    pub(crate) undo: bool,
}
