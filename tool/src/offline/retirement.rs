//! `--retire-old` and `unretire`.

use std::path::Path;

use lovebird_core::format::identity::ClusterId;
use lovebird_storage::{DataDirectory, RealDisk, fork};
use serde_json::json;

use super::rescue::offline;
use crate::args::Succession;
use crate::failure::Failure;
use crate::output::Answer;

/// Notes in the new directory `data` which cluster it replaces, if the operator has asked for that. Its data comes from `parent`.
pub(super) fn note(
    succession: &Succession,
    data: &Path,
    parent: ClusterId,
    mut answer: Answer,
) -> Result<Answer, Failure> {
    let Some(named) = succession.retire_old else { return Ok(answer) };
    let old = named.unwrap_or(parent);
    fork::note(&RealDisk, data, &[old])
        .map_err(|error| offline("note in the finished directory which cluster it replaces", error))?;
    answer.text.insert_str(
        0,
        &format!(
            "Each node of the cluster {old} retires when it meets the new one, if both have the same name.\n"
        ),
    );
    answer.json["retires"] = old.to_string().into();
    Ok(answer)
}

pub(super) fn undo(data: &Path) -> Result<Answer, Failure> {
    const TASK: &str = "end the retirement";
    DataDirectory::read_identity(&RealDisk, data).map_err(|error| offline(TASK, error))?;
    let was_retired = fork::end_retirement(&RealDisk, data).map_err(|error| offline(TASK, error))?;
    let directory = data.display().to_string();
    let text = match was_retired {
        true => {
            format!("A node can start on {directory} again. It retires again if it meets the new cluster.")
        }
        false => format!("{directory} has not retired, so nothing has changed."),
    };
    Ok(Answer {
        text,
        json: json!({ "done": "unretire", "directory": directory, "was_retired": was_retired }),
    })
}
