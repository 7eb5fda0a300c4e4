//! `import`: starts a new cluster from an exported snapshot, a backup folder, or an archive.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use lovebird_backup::{RestorePoint, Until, rfc3339};
use lovebird_core::format::identity::{ClusterId, NodeId};
use lovebird_core::ports::runtime::random_u64;
use lovebird_core::service::Model;
use lovebird_storage::fork::Retire;
use lovebird_storage::rescue::{Import, ImportReport, check_import, prepare_import};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use serde_json::json;

use super::rescue::offline;
use super::{download, retirement};
use crate::archive::Scratch;
use crate::args::{FromArchive, ServiceModel, Succession};
use crate::backup_folder;
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::render;
use crate::runtime::{block_on, until_interrupted};

/// Settings of the new cluster.
pub(super) struct NewCluster {
    pub(super) cluster: String,
    pub(super) id: NodeId,
    pub(super) address: String,
    pub(super) model: ServiceModel,
    pub(super) succession: Succession,
}

/// Behavior if a backup lacks groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfMissing {
    Refuse,
    Lose,
}

/// Creates the data directory.
pub(super) fn run(
    source: &Path,
    archive: FromArchive,
    missing: IfMissing,
    data: &Path,
    new: NewCluster,
    output: &mut Output,
) -> Result<Answer, Failure> {
    let NewCluster { cluster, id, address, model, succession } = new;
    let model = match model {
        ServiceModel::StateMachine => Model::StateMachine,
        ServiceModel::PrimaryBackup => Model::PrimaryBackup,
    };
    let retire = retirement::asked_for(&succession);
    let options = Import {
        cluster: ClusterId::draw(random_u64(), retire == Retire::Nobody),
        cluster_name: cluster,
        node: id,
        incarnation: random_u64(),
        address,
        model,
    };
    block_on(async {
        let Some(point) = download::find(source, archive.until).await? else {
            let imported = import(&files(source, missing)?, data, &options, retire)?;
            let mut answer = done(&imported, source, data, &options.address);
            if missing == IfMissing::Lose {
                answer.text.insert_str(0, "A group without its files is lost.\n");
            }
            return Ok(retirement::report(retire, imported.old_cluster.0, answer));
        };
        let options = Import { model: point.model(), ..options };
        check_import(&RealDisk, data, &options).map_err(|error| offline(download::TASK, error))?;
        let scratch =
            archive.scratch.as_deref().map_or_else(|| download::scratch_near(data), Scratch::new)?;
        let fetched = until_interrupted(download::fetch(&point, &scratch, missing, output)).await?;
        let files = fetched.ok_or_else(|| offline(download::TASK, "the download was interrupted"))?;
        let imported = import(&files, data, &options, retire)?;
        let mut answer = done(&imported, source, data, &options.address);
        missing_groups(&mut answer, &point, &imported);
        if download::ends_before(source, archive.until).await {
            answer
                .text
                .insert_str(0, "This is the newest point: the archive ends before the time that you gave.\n");
            answer.json["ends_earlier"] = true.into();
        }
        // The archive may have a gap here, so the point can be much older than the time that was asked for.
        if let Some(Until::Time(_)) = archive.until
            && let Some(next) = point.next_time().await
        {
            let next = rfc3339(next);
            let hint = format!("The next point is from {next}. No command between the two is restored.\n");
            answer.text.insert_str(0, &hint);
            answer.json["next_time"] = next.into();
        }
        let answer = with_point(answer, &point, archive.until, &imported);
        Ok(retirement::report(retire, imported.old_cluster.0, answer))
    })
}

fn import(files: &[PathBuf], data: &Path, options: &Import, retire: Retire) -> Result<ImportReport, Failure> {
    prepare_import(&ReadOnlyDisk, files, Arc::new(RealDisk), data, options)
        .and_then(|prepared| prepared.retire(retire)?.finish())
        .map_err(|error| offline("begin a cluster from the snapshot", error))
}

/// Adds a warning if groups of the point were left out.
fn missing_groups(answer: &mut Answer, point: &RestorePoint, imported: &ImportReport) {
    let missing = point.groups().len() - (imported.groups.len() + 1);
    if missing > 0 {
        let count = render::count(missing as u64, "group");
        let warning =
            format!("WARNING: {count} could not be restored. `lovebird groups` names what is lost.\n");
        answer.text.insert_str(0, &warning);
        answer.json["groups_missing"] = missing.into();
    }
}

/// Adds to the answer which moment was restored.
fn with_point(
    mut answer: Answer,
    point: &RestorePoint,
    until: Option<Until>,
    imported: &ImportReport,
) -> Answer {
    let time = rfc3339(match until {
        Some(Until::Index(_)) => UNIX_EPOCH + Duration::from_nanos(imported.time),
        _ => point.time(),
    });
    let lost = match point.lost() {
        [] => String::new(),
        lost => format!(" By then, it had lost {}.", render::first_few(lost)),
    };
    if !point.earlier_timelines().is_empty() {
        let hint = format!(
            "This point is in the subfolder {}. For the cluster before a restore or a rescue, give its subfolder: {}.\n",
            point.timeline(),
            render::first_few(point.earlier_timelines())
        );
        answer.text.insert_str(0, &hint);
        answer.json["earlier_archives"] = point.earlier_timelines().into();
    }
    answer.text = format!(
        "Restored the cluster {:?} as it was at {time}.{lost}\n{}",
        point.cluster_name(),
        answer.text
    );
    answer.json["time"] = time.into();
    answer.json["point"] = point.number().into();
    answer.json["archive"] = point.timeline().into();
    answer.json["lost"] = point.lost().into();
    answer
}

/// The snapshot files of the backup at `path`.
pub(super) fn files(path: &Path, missing: IfMissing) -> Result<Vec<PathBuf>, Failure> {
    let refuse = |reason: String| match missing {
        IfMissing::Refuse => Err(offline("restore the backup", reason)),
        IfMissing::Lose => Ok(()),
    };
    let shown = path.display();
    if !path.is_dir() {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        if path.ends_with("group-0.snapshot") && folder.join("group-1.snapshot").exists() {
            refuse(format!("{shown} is only one of many groups: give the folder {}", folder.display()))?;
        }
        return Ok(vec![path.to_owned()]);
    }
    let mut present = backup_folder::group_files(path)?;
    let advice = "choose another backup, or accept the loss of the missing groups with --lose-missing-groups";
    match backup_folder::manifest(path).map_err(|error| Failure::File(error.to_string()))? {
        None if present.is_empty() => {
            return Err(offline("restore the backup", format!("{shown} is no backup: name one in it")));
        }
        None => refuse(format!("{shown} is incomplete: {advice}"))?,
        Some(manifest) => {
            // Without all its records, a group counts as missing.
            for file in &manifest.files {
                if let Some(path) = present.get(&file.id)
                    && !file.is_whole(path)?
                {
                    present.remove(&file.id);
                }
            }
            let absent = manifest.files.iter().filter(|file| !present.contains_key(&file.id));
            let absent: Vec<String> = absent.map(|file| file.group.clone()).collect();
            if !absent.is_empty() {
                refuse(format!("{shown} lacks the files of {}: {advice}", render::first_few(&absent)))?;
            }
            present.retain(|id, _| manifest.files.iter().any(|file| file.id == *id));
        }
    }
    Ok(present.into_values().collect())
}

fn done(imported: &ImportReport, file: &Path, data: &Path, address: &str) -> Answer {
    let ImportReport { identity, last_index, old_cluster, groups, .. } = imported;
    let (file, data) = (file.display().to_string(), data.display().to_string());
    let (node, name) = (identity.id.node, &identity.cluster_name);
    let check = format!("lovebird {} --node {address}", if groups.is_empty() { "status" } else { "groups" });
    let further = match groups.len() {
        0 => String::new(),
        count => {
            format!(" in group 0, the directory, and {}", render::count(count as u64 - 1, "further group"))
        }
    };
    let mut answer = Answer {
        text: format!(
            "{data} now holds node {node}, the only member of the new cluster {name:?}. It has the state of {file} up to log index \
             {last_index}{further}.\nStart all nodes with --cluster {name}, their usual flags and --auto-join, \
             the others on empty data directories. Without --auto-join, give each node --join and the \
             addresses of the others, then add the empty ones.\nCheck: {check}"
        ),
        json: json!({
            "done": "import",
            "node": node,
            "directory": data,
            "cluster": identity.cluster.to_string(),
            "was": old_cluster.0.to_string(),
            "last_index": last_index,
            "address": address,
            "check": check,
        }),
    };
    retirement::report_trial(identity.cluster, &mut answer);
    if !groups.is_empty() {
        answer.json["groups"] = (groups.len() + 1).into();
    }
    answer
}
