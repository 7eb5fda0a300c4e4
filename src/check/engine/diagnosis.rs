//! Finds out why two replicas differ. The log runs again, first alone, and then with one more suspect in each
//! experiment. The first suspect with which the replicas differ is the cause.

use std::collections::BTreeSet;

use lovebird_core::ports::runtime;
use lovebird_core::service::detached::Content;

use super::{Action, Disturbance, Finding, Judge, Kind, Types, states};

/// The log alone runs this often, because two hash tables may have the same order by chance.
const REPEATS: usize = 24;

/// A suspect must cause a difference so many times in a row.
const CONFIRMATIONS: usize = 3;

/// So many differences are enough to tell a few possible results from countless ones.
const SAMPLES: usize = 8;

/// In a history of up to so many actions, the states are compared after each record.
const THOROUGH_ACTIONS_MAX: usize = 1_000;

/// Unix times that begin with as many equal digits are less than three hours apart.
const CLOCK_DIGITS: usize = 6;

/// A deadline that a service has taken from the system's clock usually lies within so many seconds of it.
const DEADLINE_SECONDS_MAX: u64 = 2 * 366 * 86_400;

const SECOND_NS: u64 = 1_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Suspect {
    /// Nothing but the records.
    Chance,
    Query,
    Primary,
    Restart,
    CatchUp,
    Release,
    /// No experiment, because the clock cannot be set back.
    Clock,
}

fn suspect_of(action: &Action) -> Suspect {
    match action {
        Action::Apply(..) | Action::Switch(_) | Action::Reshape(..) | Action::Retire | Action::Compare => {
            Suspect::Chance
        }
        Action::Query(_) | Action::QueryAll(_) | Action::Wait(_) => Suspect::Query,
        Action::Execute(..) => Suspect::Primary,
        Action::Disturb(Disturbance::Restart) => Suspect::Restart,
        Action::Disturb(Disturbance::CatchUp) => Suspect::CatchUp,
        Action::Disturb(Disturbance::Upgrade | Disturbance::Rollback) => Suspect::Release,
        Action::Replay => Suspect::Clock,
    }
}

impl Judge {
    /// Adds the cause to a finding of this judge, if that is a difference between replicas.
    pub fn explain(&self, finding: Finding) -> Finding {
        if finding.kind != Kind::Difference {
            return finding;
        }
        let by_chance: Vec<Finding> =
            (0..REPEATS).filter_map(|_| self.experiment(Suspect::Chance)).take(SAMPLES).collect();
        if !by_chance.is_empty() {
            return self.blame_chance(by_chance);
        }
        let suspects =
            [Suspect::Query, Suspect::Primary, Suspect::Restart, Suspect::CatchUp, Suspect::Release];
        // A clock that ticks now and then must not blame a suspect.
        let confirmed =
            |suspect| (0..CONFIRMATIONS).map(|_| self.experiment(suspect)).collect::<Option<Vec<_>>>()?.pop();
        let guilty = suspects.into_iter().find_map(|suspect| Some((suspect, confirmed(suspect)?)));
        let (suspect, finding) = guilty.unwrap_or((Suspect::Clock, finding));
        // If only one release reads the clock, or only `restore` does, the experiments find just the place.
        let may_be_clock = suspect != Suspect::Clock && self.shows_deadline_by_clock(&finding);
        let mut finding = self.blame(suspect, finding);
        if let Some(advice) = finding.advice.as_mut().filter(|_| may_be_clock) {
            advice.insert_str(0, "A time that differs is near the system's clock. If it comes from there, use `Context::time`. Otherwise: ");
        }
        finding
    }

    /// Whether the values that differ have a time near the system's clock, which the log time cannot explain.
    fn shows_deadline_by_clock(&self, finding: &Finding) -> bool {
        let now = runtime::unix_time() / SECOND_NS;
        if now.abs_diff(self.place().time_ns / SECOND_NS) <= 2 * DEADLINE_SECONDS_MAX {
            return false;
        }
        let times_after = |sign: char| -> BTreeSet<&str> {
            let lines = finding.details.iter().filter(|line| line.starts_with(sign));
            let numbers = lines.flat_map(|line| line.split(|it: char| !it.is_ascii_digit()));
            let is_near = |seconds: u64| seconds.abs_diff(now) <= DEADLINE_SECONDS_MAX;
            numbers.filter(|number| unix_seconds(number).is_some_and(is_near)).collect()
        };
        times_after('-') != times_after('+')
    }

    /// Repeats the history with the suspects up to `last`. Returns the first difference.
    fn experiment(&self, last: Suspect) -> Option<Finding> {
        let mut judge = self.anew(last >= Suspect::Release).ok()?;
        // Invariants ask queries.
        if last < Suspect::Query {
            judge.invariants.clear();
        }
        let is_thorough = self.history.len() <= THOROUGH_ACTIONS_MAX;
        let mut hidden_fields = Vec::new();
        for action in self.history.iter().chain([&Action::Compare]) {
            let result = match action {
                Action::Apply(..) if is_thorough => {
                    judge.act(action.clone()).and_then(|()| judge.compare_after_record())
                }
                _ if suspect_of(action) <= last => judge.act(action.clone()),
                // A snapshot that lacks something does so however it is restored.
                Action::Disturb(_) if last >= Suspect::Restart => {
                    judge.act(Action::Disturb(Disturbance::Restart))
                }
                _ => continue,
            };
            if let Err(finding) = result {
                let is_difference = matches!(finding.kind, Kind::Difference | Kind::Upgrade);
                let heading =
                    (!hidden_fields.is_empty()).then(|| "These fields have differed first:".to_owned());
                let finding = finding.with_all(judge.old_reading_of_last_command());
                return is_difference.then(|| finding.with_all(heading).with_all(hidden_fields));
            }
            if self.family().debug.is_some() && suspect_of(action) >= last && last > Suspect::Chance {
                hidden_fields = states::show(&judge.reference, &judge.twin);
            }
        }
        None
    }

    fn compare_after_record(&mut self) -> Result<(), Finding> {
        self.compare().map_err(|finding| {
            let types = self.family().types;
            let last = self.log().last();
            finding.with_all(
                last.map(|last| {
                    format!("record {}: {}", last.place.index, types.show_content(&last.content))
                }),
            )
        })
    }

    /// The previous release drops the fields that it does not know.
    fn old_reading_of_last_command(&self) -> Option<String> {
        let Content::Command(command) = &self.log().last()?.content else { return None };
        let reading = Types::show(self.old_family()?.types.command, command);
        (reading != Types::show(self.family().types.command, command))
            .then(|| format!("the previous release reads it as: {reading}"))
    }

    fn blame_chance(&self, mut samples: Vec<Finding>) -> Finding {
        let distinct = samples.iter().map(|sample| &sample.details).collect::<BTreeSet<_>>().len();
        let is_in_order_only = samples.iter().all(|sample| sample.is_in_order_only);
        // One random number may look like a time by chance.
        let are_deadlines = samples.iter().all(|sample| self.shows_deadline_by_clock(sample));
        let finding = samples.swap_remove(0);
        let advice = if is_in_order_only {
            "Only the order differs, as after a loop over a `HashMap` or a `HashSet`. Use a `BTreeMap`, or sort first."
        } else if shows_present_time(&finding) || are_deadlines {
            "The values look like the system's clock. Use `Context::time`."
        } else if distinct == SAMPLES {
            "The values are new in each run. The usual causes are random numbers (use `Context::random`), a clock (use `Context::time`), and a `static` or other data that replicas share."
        } else if distinct == 1 && samples.len() + 1 == SAMPLES && self.family().types.is_on_disk {
            "The same difference shows in each run. Perhaps `next_wake` changes the store, or replicas share a `static`."
        } else {
            "A few results recur. The usual causes are a choice by the order of a `HashMap` or a `HashSet` (use a `BTreeMap`), random numbers (use `Context::random`), a coarse clock (use `Context::time`), and a `static`."
        };
        reword(finding, "The service is not deterministic: two replicas differ after the same log.", advice)
    }

    fn blame(&self, suspect: Suspect, finding: Finding) -> Finding {
        let hint = match self.family().debug {
            None if !self.family().types.is_on_disk => {
                " `Workload::debug_states` shows the fields outside the snapshot."
            }
            _ => "",
        };
        let (headline, advice) = match suspect {
            _ if finding.kind == Kind::Upgrade => return finding,
            Suspect::Query => (
                "A query changes the state: the replica that has answered it (-) differs from the others (+).",
                format!("`query` must change nothing, not even through a `Mutex` or a `Cell`.{hint}"),
            ),
            Suspect::Primary => (
                "The primary (-) differs from its backups (+).",
                "Its working copy shares data with its state. `clone` must copy what `apply` changes, and `execute` must change nothing.".to_owned(),
            ),
            Suspect::Restart | Suspect::CatchUp if self.family().types.is_on_disk => (
                "The service keeps state outside its store: a replica that has restarted (+) differs from the others (-).",
                "All state belongs in the store. `self` may hold only settings.".to_owned(),
            ),
            Suspect::Restart => (
                "The snapshot forgets something: a replica that has restored it (+) differs from the others (-).",
                format!("`snapshot` must capture each field, or `restore` must compute it again.{hint}"),
            ),
            Suspect::CatchUp => (
                "`restore` keeps a part of the old state: a replica that has caught up from a snapshot (+) differs from the others (-).",
                format!("A running replica restores snapshots, too. So `restore` must replace each field.{hint}"),
            ),
            Suspect::Release => (
                "The new release (-) differs from the previous release (+) while both run.",
                self.advise_on_releases(finding.advice.as_deref().unwrap_or(
                    "Keep the old behaviour for its `Context::version`, also in `migrate`, and let `version_needed` return the new version for a command that uses a new field.",
                )),
            ),
            Suspect::Chance | Suspect::Clock => (
                "The service is not deterministic: the same log gives another result at a later time.",
                "It probably reads the system's clock: use `Context::time`. The order of a `HashMap`, also in `restore`, random numbers and a `static` can do this, too.".to_owned(),
            ),
        };
        reword(finding, headline, &advice)
    }
}

/// The symptom becomes the first piece of evidence.
fn reword(symptom: Finding, headline: &str, advice: &str) -> Finding {
    Finding::new(symptom.kind, headline).with(symptom.headline).with_all(symptom.details).advise(advice)
}

/// Reads a Unix time of this century in seconds, milliseconds, microseconds or nanoseconds. A round number is more
/// likely a duration, such as half an hour in nanoseconds.
fn unix_seconds(digits: &str) -> Option<u64> {
    let seconds = digits.get(..10).filter(|_| [10, 13, 16, 19].contains(&digits.len()))?;
    seconds.parse().ok().filter(|_| !seconds.ends_with("0000000"))
}

/// Whether the values that differ have the Unix time in them, in any decimal unit.
fn shows_present_time(finding: &Finding) -> bool {
    let now: String = runtime::unix_time().to_string().chars().take(CLOCK_DIGITS).collect();
    let mut values = finding.details.iter().filter(|line| line.starts_with(['-', '+']));
    // A `SystemTime` has its seconds in another field.
    values.any(|line| {
        line.contains("nanos_since_epoch")
            || line.contains("tv_nsec")
            || line.split(|it: char| !it.is_ascii_digit()).any(|number| number.starts_with(&now))
    })
}
