//! `rescue`: restores a cluster from the remaining disks after the majority is lost for good.

use std::io::{self, BufRead, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::Arc;

use lovebird_core::format::identity::ClusterId;
use lovebird_core::ports::medium::ADVICE;
use lovebird_core::ports::runtime::random_u64;
use lovebird_storage::fork::{self, Retire};
use lovebird_storage::rescue::{
    CompareError, Comparison, Join, RescueReport, Standing, Survey, compare, rescue_and_retire, survey,
};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use serde_json::{Value, json};

use super::rescue_groups::{self, GroupLosses};
use super::{join, retirement};
use crate::args::Succession;
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::render;

const STORES_NOTICE: &str = "\nOnly your program can read the stores. So first run `lovebird repair --data` on each directory, and start and stop \
                             its node: a rescue then avoids the damaged stores. Keep all directories until the rescued node serves.\n";

const RETIREMENT_NOTICE: &str = "\nA rescue of a real cluster retires it: its other nodes stop for good when they meet the rescued one.\n";

/// Surveys all directories, and shows which data would be lost. After a confirmation, restores the cluster: from the best directory
/// if that has everything, and otherwise from all of them.
pub(super) fn run(
    directories: &[PathBuf],
    dry_run: bool,
    cuts_at_damage: bool,
    confirm: Option<&str>,
    succession: &Succession,
    output: &mut Output,
) -> Result<Answer, Failure> {
    let failed = |error| offline("rescue the cluster", error);
    // A directory with a damaged identity has no survey. The join reads it, or says what else is wrong with it.
    let surveys: Vec<Survey> =
        directories.iter().filter_map(|directory| survey(&ReadOnlyDisk, directory).ok()).collect();
    let assessment = assess(&surveys, directories)?;
    if dry_run {
        return Ok(assessment.answer());
    }
    if assessment.has_quorum {
        return Err(Failure::Offline(format!("{}: nothing has been done", assessment.verdict)));
    }
    output.note(&assessment.answer())?;
    let check_holes = |join: &Join| match join::holes(join).filter(|_| !cuts_at_damage) {
        Some(holes) => Err(Failure::Offline(format!("nothing has been done: {holes}"))),
        None => Ok(()),
    };
    assessment.join.iter().try_for_each(|(join, _)| check_holes(join))?;
    check_confirmed(&assessment.name, confirm)?;
    let disk = Arc::new(RealDisk);
    let asked = retirement::asked_for(succession);
    // A trial stays one, unless it takes the place of another cluster.
    let joined = assessment.join.iter().map(|(join, _)| join.identity());
    let stays_trial = asked == Retire::Nobody
        && joined
            .chain(surveys.iter().map(|survey| &survey.identity))
            .any(|old| old.cluster.began_as_trial())
        && !directories.iter().any(|directory| fork::is_declared_real(&ReadOnlyDisk, directory));
    // The nodes that were given up may come back, and must not serve beside a real cluster.
    let retire = if asked == Retire::Nobody && !stays_trial { Retire::Parent } else { asked };
    let cluster = ClusterId::draw(random_u64(), stays_trial);
    let finish = |report: RescueReport, directory: &std::path::Path| {
        let mut answer = done(&report, directory);
        retirement::report_trial(report.identity.cluster, &mut answer);
        Ok(retirement::report(retire, report.old_cluster, answer))
    };
    let Some((_, order)) = assessment.join else {
        let report = rescue_and_retire(disk, &assessment.chosen, cluster, retire).map_err(failed)?;
        return finish(report, &assessment.chosen);
    };
    // A node may have run since the first look.
    let join = Join::lock(&RealDisk, &order).map_err(failed)?;
    check_holes(&join)?;
    let chosen = join.directory().to_owned();
    finish(join.rescue_and_retire(disk, cluster, retire).map_err(failed)?, &chosen)
}

pub(super) fn offline(task: &str, error: impl std::fmt::Display) -> Failure {
    Failure::Offline(format!("cannot {task}: {error}"))
}

/// Result of the survey, which the user sees before anything changes.
struct Assessment<'a> {
    surveys: &'a [Survey],
    chosen: PathBuf,
    /// The name of the cluster.
    name: String,
    verdict: String,
    has_quorum: bool,
    comparison: Option<Comparison>,
    /// The join, if one is needed, and its directories.
    join: Option<(Join, Vec<PathBuf>)>,
}

fn assess<'a>(surveys: &'a [Survey], directories: &[PathBuf]) -> Result<Assessment<'a>, Failure> {
    let from = |survey: &Survey, verdict, comparison: Option<Comparison>| {
        let (chosen, name) = (survey.directory.clone(), survey.identity.cluster_name.clone());
        let has_quorum = comparison.as_ref().is_some_and(|comparison| comparison.is_majority);
        Assessment { surveys, chosen, name, verdict, has_quorum, comparison, join: None }
    };
    // If an earlier rescue was interrupted, the user must finish that rescue first.
    if let Some(survey) = surveys.iter().find(|survey| survey.unfinished.is_some()) {
        return Ok(from(
            survey,
            format!(
                "an earlier rescue of {} was interrupted: this run finishes it",
                survey.directory.display()
            ),
            None,
        ));
    }
    let comparison = match compare(surveys) {
        Err(CompareError::Nothing) => None,
        compared => Some(compared.map_err(|error| offline("rescue the cluster", error))?),
    };
    let mut order = directories.to_vec();
    order.sort_by_key(|directory| {
        comparison.as_ref().is_none_or(|comparison| comparison.directory != *directory)
    });
    let join = Join::look(&ReadOnlyDisk, &order).map_err(|error| {
        let details: String = surveys
            .iter()
            .filter(|survey| !survey.is_usable())
            .map(|survey| format!("\n{}", text_of(survey)))
            .collect();
        offline("rescue the cluster", format!("{error}{details}"))
    })?;
    let are_sound = surveys.len() == directories.len()
        && surveys.iter().all(|survey| survey.is_usable() && survey.metadata.is_some());
    match comparison {
        Some(comparison) if needs_no_join(&comparison, &surveys[comparison.chosen], &join, are_sound) => {
            let verdict = match GroupLosses::of(&comparison) {
                Some(losses) => format!("for group 0, {comparison}{}", losses.advice(&comparison)),
                None => comparison.to_string(),
            };
            let repair = if are_sound {
                ""
            } else {
                ". Do not empty a damaged directory, but run `lovebird repair --data` on it"
            };
            Ok(from(&surveys[comparison.chosen], verdict + repair, Some(comparison)))
        }
        comparison => {
            let (chosen, name) = (join.directory().to_owned(), join.identity().cluster_name.clone());
            Ok(Assessment {
                surveys,
                chosen,
                name,
                verdict: join::verdict(&join),
                has_quorum: false,
                comparison,
                join: Some((join, order)),
            })
        }
    }
}

/// Whether the sound directories can go on without a rescue, or the chosen one has all that the join would keep.
fn needs_no_join(comparison: &Comparison, chosen: &Survey, join: &Join, are_sound: bool) -> bool {
    if comparison.is_majority {
        return are_sound
            || join
                .groups()
                .range(1..)
                .all(|(id, _)| comparison.groups.get(id).is_some_and(|group| group.is_majority));
    }
    let own =
        |id: &u32| if *id == 0 { Some(chosen.last_index) } else { Some(chosen.groups.get(id)?.last_index) };
    let is_newest =
        comparison.groups.values().all(|group| group.standing(comparison.chosen) == Standing::Newest);
    are_sound
        && is_newest
        && !join.adds_skips_to(&ReadOnlyDisk, &chosen.directory)
        && join.groups().iter().all(|(id, group)| !group.has_hole && own(id) == group.last_index)
}

impl Assessment<'_> {
    fn answer(&self) -> Answer {
        let comparison = self.comparison.as_ref();
        let groups = |at: usize| {
            let comparison = comparison.filter(|_| self.surveys[at].is_usable());
            comparison.and_then(|comparison| rescue_groups::Holdings::of(comparison, at))
        };
        let describe = |(at, survey)| {
            format!("{}{}\n", text_of(survey), groups(at).map(|groups| groups.text()).unwrap_or_default())
        };
        let lines: String = self.surveys.iter().enumerate().map(describe).collect();
        let stores =
            if self.surveys.len() > 1 && self.chosen.join("stores").exists() { STORES_NOTICE } else { "" };
        let retirement = if self.has_quorum { "" } else { RETIREMENT_NOTICE };
        let mut answer = Answer {
            text: format!("{lines}{stores}{retirement}\nVerdict: {}.", self.verdict),
            json: json!({
                "directories": self.surveys.iter().map(json_of).collect::<Vec<_>>(),
                "verdict": self.verdict,
                "chosen": self.chosen.display().to_string(),
                "majority": comparison.map(|comparison| comparison.is_majority),
                "lost_from": comparison.and_then(Comparison::lost_from),
                "in_doubt": comparison.and_then(Comparison::in_doubt).map(|range| [*range.start(), *range.end()]),
            }),
        };
        if let Some(losses) = comparison.and_then(GroupLosses::of) {
            answer.json["groups"] = json!(losses);
            (0..self.surveys.len())
                .for_each(|at| answer.json["directories"][at]["groups"] = json!(groups(at)));
        }
        self.join.iter().for_each(|(joined, _)| join::add_to(&mut answer, joined));
        answer
    }
}

/// Describes one directory as text.
fn text_of(survey: &Survey) -> String {
    let Survey { identity, last_index, committed_index, .. } = survey;
    let or_none = |text: Option<String>| text.unwrap_or_else(|| "none".to_owned());
    let vote = or_none(survey.vote.map(|vote| format!("in term {} for {}", vote.term, vote.node)));
    let last = or_none(survey.last.map(|last| last.to_string()));
    let snapshot =
        or_none(survey.snapshot.as_ref().map(|snapshot| format!("up to log index {}", snapshot.last_index)));
    let voters: Vec<String> =
        survey.membership.voters.iter().flatten().map(|voter| voter.to_string()).collect();
    let problems: String = survey
        .problems
        .iter()
        .map(|problem| format!("\n  problem    {}", problem.replace(&format!(". {ADVICE}"), "")))
        .collect();
    // The numbers of a log that does not open would look like those of an empty disk.
    if matches!(survey.verdict, lovebird_storage::log::inspect::Verdict::Refused(_)) {
        return format!("{}\n  node       {}{problems}", survey.directory.display(), identity.id);
    }
    format!(
        "{}\n  node       {} of the cluster {:?} ({})\n  vote       {vote}\n  last       entry {last}, log index {last_index}\n  \
         committed  known up to log index {committed_index}\n  snapshot   {snapshot}\n  voters     {}{problems}",
        survey.directory.display(),
        identity.id,
        identity.cluster_name,
        identity.cluster,
        voters.join(", "),
    )
}

/// Describes one directory as JSON.
fn json_of(survey: &Survey) -> Value {
    let voters: Vec<String> =
        survey.membership.voters.iter().flatten().map(|voter| voter.to_string()).collect();
    json!({
        "directory": survey.directory.display().to_string(),
        "node": survey.identity.id.node,
        "incarnation": format!("{:x}", survey.identity.id.incarnation),
        "cluster": survey.identity.cluster.to_string(),
        "name": survey.identity.cluster_name,
        "term": survey.vote.map(|vote| vote.term),
        "last": survey.last.map(|last| json!({ "term": last.term, "number": last.raft_index })),
        "last_index": survey.last_index,
        "committed_index": survey.committed_index,
        "snapshot_index": survey.snapshot.as_ref().map(|snapshot| snapshot.last_index),
        "voters": voters,
        "sound": survey.is_usable(),
        "problems": survey.problems,
    })
}

/// Checks the confirmation. Prompts for the cluster's name if it was not given.
fn check_confirmed(name: &str, confirm: Option<&str>) -> Result<(), Failure> {
    let given = match confirm {
        Some(given) => given.to_owned(),
        None if io::stdin().is_terminal() => {
            let prompt = write!(io::stderr(), "To confirm, type the name of the cluster: ")
                .and_then(|()| io::stderr().flush());
            prompt.map_err(Failure::Output)?;
            let mut line = String::new();
            io::stdin().lock().read_line(&mut line).map_err(Failure::Output)?;
            line.trim().to_owned()
        }
        None => {
            return Err(Failure::Offline(format!(
                "nothing has been done: to run the rescue, confirm it with --confirm {name:?}, the name of the cluster"
            )));
        }
    };
    if given != name {
        return Err(Failure::Offline(format!(
            "nothing has been done: the cluster is called {name:?}, and {given:?} was given to confirm it"
        )));
    }
    Ok(())
}

fn done(rescued: &RescueReport, directory: &std::path::Path) -> Answer {
    let RescueReport { identity, old_cluster, last_index, membership, groups, .. } = rescued;
    let node = identity.id.node;
    let address = membership.members.values().next().cloned().unwrap_or_default();
    let check = format!("lovebird {} --node {address}", if groups.is_empty() { "members" } else { "groups" });
    let kept: Vec<_> = groups.keys().copied().collect();
    let further = match kept.is_empty() {
        true => String::new(),
        false => format!(
            " in group 0. It keeps the groups with the ids {}. If the cluster had others, they are lost: keep the other directories, which may hold \
             their only copies",
            render::ranges(&kept)
        ),
    };
    let (directory, cluster) = (directory.display(), identity.cluster);
    let mut answer = Answer {
        text: format!(
            "Node {node} in {directory} is now a cluster of its own, with all records up to log index {last_index}{further}. The cluster id \
             is {cluster}; it was {old_cluster}.\nStart this node as before, while the others are stopped. The other directories belong to \
             the old cluster: move them aside, start those nodes with empty directories and --join {address}, then add them. Nodes that \
             run with --auto-join need only the empty directories.\nCheck: {check}"
        ),
        json: json!({
            "done": "rescue",
            "node": node,
            "directory": directory.to_string(),
            "cluster": cluster.to_string(),
            "was": old_cluster.to_string(),
            "last_index": last_index,
            "address": address,
            "check": check,
        }),
    };
    if !kept.is_empty() {
        answer.json["groups"] = kept.into();
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_of_the_cluster_confirms() {
        assert!(check_confirmed("arithmetic", Some("arithmetic")).is_ok());
        let refused = check_confirmed("arithmetic", Some("yes")).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "error: nothing has been done: the cluster is called \"arithmetic\", and \"yes\" was given to confirm it"
        );
    }
}
