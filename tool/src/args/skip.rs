//! The arguments of `skip`.

use super::GroupOption;

#[derive(Debug, clap::Args)]
pub(crate) struct Skip {
    /// The log index of the record, as `lovebird status` names it.
    pub(crate) index: Option<u64>,
    #[command(flatten)]
    pub(crate) log: GroupOption,
    /// Skip the record even if some members cannot prove that they never applied it. If one did, its caller may
    /// have got a reply for an effect that is now undone.
    #[arg(long, requires = "index")]
    pub(crate) accept_risk: bool,
}
