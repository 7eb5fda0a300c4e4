//! The arguments that select one plan. A sweep makes its plans from them, too, so each run can be repeated alone.

use std::fmt;
use std::path::PathBuf;

use clap::Args;

use super::{Failure, SavedPlan, by_name};
use crate::plan::Plan;
use crate::run::Scenario;

/// Selects the kind of plan that a seed generates.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(super) struct PlanKind {
    /// Damages a majority of the disks. The cluster may then refuse all requests, but must not give a wrong answer.
    #[arg(long)]
    pub(super) beyond: bool,
    /// Runs several shards (Raft groups) of the service on the same nodes and disks.
    #[arg(long, conflicts_with = "beyond")]
    pub(super) groups: bool,
    /// Runs such shards on six nodes in three zones, and lets whole zones fail.
    #[arg(long, conflicts_with_all = ["beyond", "groups", "feeds"])]
    pub(super) zones: bool,
    /// Runs feeds, links and views, with sinks that fail.
    #[arg(long, conflicts_with = "beyond")]
    pub(super) feeds: bool,
    /// Crashes nodes and cuts links exactly at `sometimes!` marks. A sweep runs each seed a second time, with one
    /// more fault at a mark that few runs have reached.
    #[arg(long, conflicts_with = "beyond")]
    pub(super) marks: bool,
    /// Adds the faults of the mixed world that fit any workload: differing timeouts, slow network links, failing disks,
    /// deposed leaders, backups, and archivers on a store that fails. A workload that calls `all_incidents` gets all that
    /// apply to it, in each seed.
    #[arg(long, conflicts_with = "beyond")]
    pub(super) mixed: bool,
}

/// Selects a run.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct PlanSelector {
    /// The seed.
    #[arg(required_unless_present = "plan")]
    pub(super) seed: Option<u64>,
    /// The scenario. By default, the seed selects the scenario.
    #[arg(long)]
    pub(super) scenario: Option<String>,
    #[command(flatten)]
    pub(super) kind: PlanKind,
    /// Adds a crash or a cut at the `sometimes!` mark with this text. The seed selects which.
    #[arg(long, value_name = "TEXT")]
    pub(super) at_mark: Option<String>,
    /// The fault of `--at-mark` ignores the visits before this time of the plan.
    #[arg(long, requires = "at_mark", default_value_t = 0)]
    pub(super) from_ms: u64,
    /// A file with a saved plan, which is used instead of a seed.
    #[arg(long, conflicts_with_all = ["seed", "scenario", "beyond", "groups", "zones", "feeds", "marks", "mixed"])]
    pub(super) plan: Option<PathBuf>,
}

impl PlanSelector {
    pub(super) fn plan(&self, scenarios: &[Scenario]) -> Result<Plan, Failure> {
        let plan = match (&self.plan, self.seed) {
            (Some(path), _) => SavedPlan::read(path)?.plan,
            (None, Some(seed)) => {
                generate_plan(seed, by_name(scenarios, self.scenario.as_deref(), seed)?, self.kind)
            }
            (None, None) => return Err("missing run: give a seed, or a plan with --plan".into()),
        };
        Ok(match &self.at_mark {
            Some(mark) => plan.aimed_at(mark, self.from_ms),
            None => plan,
        })
    }
}

/// Writes the arguments for a shell.
impl fmt::Display for PlanSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PlanKind { beyond, groups, zones, feeds, marks, mixed } = self.kind;
        let flags = [
            (beyond, "--beyond"),
            (groups, "--groups"),
            (zones, "--zones"),
            (feeds, "--feeds"),
            (marks, "--marks"),
            (mixed, "--mixed"),
        ];
        let mut words = Vec::from_iter(self.seed.map(|seed| seed.to_string()));
        words.extend(self.plan.iter().map(|path| format!("--plan {}", path.display())));
        words.extend(self.scenario.iter().map(|name| format!("--scenario {name}")));
        words.extend(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| (*flag).to_owned()));
        if let Some(mark) = &self.at_mark {
            words.push(format!("--at-mark='{}' --from-ms {}", mark.replace('\'', r"'\''"), self.from_ms));
        }
        f.write_str(&words.join(" "))
    }
}

/// Creates the random plan that belongs to a seed.
pub(super) fn generate_plan(seed: u64, scenario: &Scenario, kind: PlanKind) -> Plan {
    let generate = match (kind.groups, kind.feeds) {
        _ if scenario.is_shipped() => Plan::of,
        _ if kind.zones => Plan::with_zones,
        (false, false) => Plan::of,
        (true, false) => Plan::with_groups,
        (false, true) => Plan::with_feeds,
        (true, true) => Plan::with_groups_and_feeds,
    };
    let plan = generate(seed, scenario.name());
    let plan = scenario.fit(if kind.beyond { plan.beyond() } else { plan }, kind.mixed);
    // This comes last, because the load depends on whether the scenario has further groups.
    if kind.marks { plan.with_marks() } else { plan }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    #[test]
    fn printed_arguments_select_the_same_run_after_a_shell_has_read_them() {
        let selector = PlanSelector {
            seed: Some(17),
            scenario: Some("bank".to_owned()),
            kind: PlanKind { marks: true, feeds: true, ..PlanKind::default() },
            at_mark: Some("-1 is a client's \"balance\" in $".to_owned()),
            from_ms: 1234,
            plan: None,
        };
        let script = format!(r"printf '%s\n' replay {selector}");
        let words = std::process::Command::new("sh").args(["-c", &script]).output().unwrap().stdout;
        let parser = PlanSelector::augment_args(clap::Command::new("replay"));
        let matches = parser.try_get_matches_from(String::from_utf8(words).unwrap().lines()).unwrap();
        assert_eq!(
            format!("{:?}", PlanSelector::from_arg_matches(&matches).unwrap()),
            format!("{selector:?}")
        );
    }
}
