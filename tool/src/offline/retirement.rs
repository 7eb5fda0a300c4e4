//! `--retire-old` and `unretire`.

use std::path::Path;

use lovebird_core::format::identity::ClusterId;
use lovebird_storage::fork::{self, Retire};
use lovebird_storage::{DataDirectory, RealDisk};
use serde_json::json;

use super::rescue::offline;
use crate::args::Succession;
use crate::failure::Failure;
use crate::output::Answer;

/// The cluster that the operator has asked to retire.
pub(super) fn asked_for(succession: &Succession) -> Retire {
    match succession.retire_old {
        None => Retire::Nobody,
        Some(None) => Retire::Parent,
        Some(Some(named)) => Retire::Cluster(named),
    }
}

/// Says in the answer which cluster retires. The new directory's data comes from `parent`.
pub(super) fn report(retire: Retire, parent: ClusterId, mut answer: Answer) -> Answer {
    let Some(old) = retire.cluster(parent) else { return answer };
    answer.text.insert_str(
        0,
        &format!(
            "Each node of the cluster {old} retires when it meets the new one, if both have the same name.\n"
        ),
    );
    answer.json["retires"] = old.to_string().into();
    answer
}

/// Says in the answer whether the new cluster is a trial.
pub(super) fn report_trial(cluster: ClusterId, answer: &mut Answer) {
    answer.json["trial"] = cluster.began_as_trial().into();
    if cluster.began_as_trial() {
        answer.text.insert_str(
            0,
            "This cluster is a trial. It sends nothing to other systems, reads no source and runs no leader's task, until you \
             run `lovebird declare-real`.\n",
        );
    }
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
