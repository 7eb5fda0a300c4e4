//! Commands for the data directory of a stopped node.

mod rescue;
mod rescue_groups;
mod import;

use crate::args::Offline;
use crate::failure::Failure;
use crate::output::Output;

/// Runs the command and prints the answer.
pub(crate) fn run(command: Offline, mut output: Output) -> Result<(), Failure> {
    let answer = match command {
        Offline::Rescue { data, dry_run, confirm } => {
            rescue::run(&data, dry_run, confirm.as_deref(), &mut output)?
        }
        Offline::Import { file, lose_missing_groups, data, cluster, id, address, model } => {
            let missing =
                if lose_missing_groups { import::IfMissing::Lose } else { import::IfMissing::Refuse };
            import::run(&file, missing, &data, import::NewCluster { cluster, id, address, model })?
        }
    };
    output.answer(&answer)
}
