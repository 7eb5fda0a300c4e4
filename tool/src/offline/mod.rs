//! Commands for the data directory of a stopped node, and for backups.

mod rescue;
mod rescue_groups;
mod join;
mod import;
mod download;
mod backups;
mod unpack;
mod retirement;

use std::path::Path;

use lovebird_storage::{RealDisk, joining, repair};
use serde_json::json;

use crate::args::Offline;
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::runtime::run_to_end;

/// Runs the command and prints the answer.
pub(crate) fn run(command: Offline, mut output: Output) -> Result<(), Failure> {
    let answer = match command {
        Offline::Init { data } => request_init(&data)?,
        Offline::Rescue { data, dry_run, cut_at_damage, confirm, succession } => {
            rescue::run(&data, dry_run, cut_at_damage, confirm.as_deref(), &succession, &mut output)?
        }
        Offline::Unretire { data } => retirement::undo(&data)?,
        Offline::Unpack { file, database, force } => unpack::run(&file, &database, force)?,
        Offline::Backups(arguments) => return run_to_end(backups::run(&arguments, &mut output)),
        Offline::Import {
            file,
            archive,
            lose_missing_groups,
            data,
            cluster,
            id,
            address,
            model,
            succession,
        } => {
            let missing =
                if lose_missing_groups { import::IfMissing::Lose } else { import::IfMissing::Refuse };
            let new = import::NewCluster { cluster, id, address, model, succession };
            import::run(&file, archive, missing, &data, new, &mut output)?
        }
    };
    output.answer(&answer)
}

/// `init`. Only the node can ask the others whether they have data. So this only leaves it a request.
fn request_init(data: &Path) -> Result<Answer, Failure> {
    joining::request_init(&RealDisk, data)
        .map_err(|error| rescue::offline("ask for a new cluster", error))?;
    let directory = data.display().to_string();
    Ok(Answer {
        text: format!(
            "If {directory} belongs to the first node, a new cluster forms as soon as all initial nodes run, unless a node has data."
        ),
        json: json!({ "done": "init", "directory": directory }),
    })
}

/// `repair --data`. Only the node has the addresses and the certificate to ask the others. So this only leaves it a request.
pub(crate) fn request_repair(data: &Path, mut output: Output) -> Result<(), Failure> {
    repair::request(&RealDisk, data).map_err(|error| rescue::offline("ask for a repair", error))?;
    output.answer(&Answer {
        text: "Start the node as before. It then repairs itself from the other nodes, or says why it cannot. It deletes no data.".to_owned(),
        json: json!({ "done": "request repair", "directory": data.display().to_string() }),
    })
}
