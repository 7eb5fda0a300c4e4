//! `jobs`: shows the versions of the jobs, and begins, compares, switches and deletes them.

use std::time::UNIX_EPOCH;

use lovebird::jobs::{Comparison, JobOperator, Stage, VersionStatus};
use serde_json::json;

use super::Cluster;
use crate::args::{JobVersion, JobsCommand};
use crate::failure::Failure;
use crate::output::Answer;
use crate::render::{self, or_dash};

const HEADING: [&str; 8] = ["job", "version", "state", "read", "lag", "done", "watermark", "held by"];

fn state(status: &VersionStatus) -> &'static str {
    match status.stage {
        Stage::Live => "live",
        Stage::Standby => "standby",
        Stage::Deleted => "deleted",
        _ => "waiting",
    }
}

fn cells(status: &VersionStatus) -> Vec<String> {
    let read = status.read_records;
    let percent = |lag| format!("{}%", (read * 100).checked_div(read + lag).unwrap_or(100));
    let utc = |at: time::OffsetDateTime| {
        format!("{}T{:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second())
    };
    vec![
        status.job.clone(),
        status.version.to_string(),
        state(status).to_owned(),
        or_dash(status.lag_records.and(Some(read))),
        or_dash(status.lag_records),
        or_dash(status.lag_records.map(percent)),
        or_dash(status.watermark.map(|time| utc(time.into()))),
        or_dash(status.slowest_source.as_ref()),
    ]
}

pub(super) async fn list(cluster: &Cluster) -> Result<Answer, Failure> {
    let versions = JobOperator::new(&cluster.operator).status().await;
    let versions = versions.map_err(|error| cluster.failure("list the jobs", error, "status"))?;
    let mut lines = vec![match versions.is_empty() {
        true => "The cluster has no jobs.".to_owned(),
        false => render::table(&HEADING, &versions.iter().map(cells).collect::<Vec<_>>()),
    }];
    for VersionStatus { job, version, stage, trouble, .. } in &versions {
        lines.extend(trouble.iter().map(|trouble| format!("! {job}.v{version}: {trouble}")));
        let has_live = versions.iter().any(|other| other.job == *job && other.stage == Stage::Live);
        if *stage == Stage::Standby && !has_live {
            let switch = cluster.command_line(&format!("jobs switch {job} {version}"));
            lines.push(format!("! No version of {job} is live. To use this one: {switch}"));
        }
        if *stage == Stage::Waiting
            && versions.iter().any(|other| other.job == *job && other.stage != Stage::Waiting)
        {
            lines.push(format!(
                "To begin {job}.v{version}: {}",
                cluster.command_line(&format!("jobs reprocess {job} {version}"))
            ));
        }
    }
    let rows = versions.iter().map(|status| {
        json!({
            "job": status.job,
            "version": status.version,
            "state": state(status),
            "read_records": status.read_records,
            "lag_records": status.lag_records,
            "watermark_ms": status.watermark.map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64),
            "slowest_source": status.slowest_source,
            "trouble": status.trouble,
            "missed_records": status.missed_records,
            "reset_inputs": status.reset_inputs,
        })
    });
    Ok(Answer { text: lines.join("\n"), json: json!({ "jobs": rows.collect::<Vec<_>>() }) })
}

pub(super) async fn change(cluster: &Cluster, change: JobsCommand) -> Result<Answer, Failure> {
    use JobsCommand::{Compare, Delete, Reprocess, Switch};
    let (Reprocess { which, .. } | Compare { which, .. } | Switch(which) | Delete { which, .. }) = &change;
    let (operator, &JobVersion { ref job, number }) = (JobOperator::new(&cluster.operator), which);
    let (verb, effect, result) = match &change {
        Reprocess { from_kept: false, .. } => {
            ("reprocess", "reads its sources", operator.reprocess(job, number).await)
        }
        Reprocess { .. } => {
            ("reprocess", "reads what its sources have kept", operator.reprocess_kept(job, number).await)
        }
        Switch(_) => ("switch", "is live", operator.switch(job, number).await),
        Delete { force: false, .. } => ("delete", "is deleted", operator.delete(job, number).await),
        Delete { .. } => ("delete", "is deleted", operator.delete_by_force(job, number).await),
        Compare { query, .. } => {
            let compared = operator.compare(job, number, query).await;
            return compared
                .map(|both| comparison(which, &both))
                .map_err(|error| cluster.failure("compare the versions", error, "jobs"));
        }
    };
    result.map_err(|error| cluster.failure(format!("{verb} the job"), error, "jobs"))?;
    let check = cluster.command_line("jobs");
    Ok(Answer {
        text: format!("Version {number} of the job {job} {effect}.\nCheck: {check}"),
        json: json!({ "done": verb, "job": job, "version": number, "check": check }),
    })
}

fn comparison(
    JobVersion { job, number }: &JobVersion,
    Comparison { live_version, live, other, .. }: &Comparison,
) -> Answer {
    let [old, new] = [live, other].map(|answers| {
        answers
            .iter()
            .zip(0..)
            .map(|(answer, group)| format!("group {group}: {answer}\n"))
            .collect::<String>()
    });
    let text = match live == other {
        true => format!("{old}Versions {live_version} and {number} give the same answers."),
        false => {
            let names = [format!("{job}.v{live_version} (live)"), format!("{job}.v{number}")];
            format!(
                "{}The answers differ.",
                similar::TextDiff::from_lines(&old, &new).unified_diff().header(&names[0], &names[1])
            )
        }
    };
    let json = json!({ "job": job, "are_equal": live == other, "live_version": live_version, "live": live, "version": number, "other": other });
    Answer { text, json }
}
