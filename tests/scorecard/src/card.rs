//! One workload, and what the checks must say about it.

use lovebird::check::{Failure, HasState, Summary, Workload};

/// A shrunk run may have so many commands.
const SHRUNK_COMMANDS_MAX: u64 = 8;

/// A service with one mistake, or with none.
pub struct Card {
    /// The service, and then the mistake.
    pub name: &'static str,
    /// A report must have all these words. A correct service has none.
    pub words: &'static [&'static str],
    /// The workload, for the simulator.
    #[cfg(madsim)]
    pub scenario: lovebird_simulation::run::Scenario,
    needs_simulator: bool,
    check: Box<dyn Fn(u64, u64) -> Result<Summary, Failure>>,
}

impl Card {
    pub(crate) fn new<S: HasState>(name: &'static str, workload: fn() -> Workload<S>) -> Card {
        Card {
            name,
            words: &[],
            #[cfg(madsim)]
            scenario: lovebird_simulation::run::Scenario::of(name, workload),
            needs_simulator: false,
            check: Box::new(move |seed, commands| workload().seed(seed).command_count(commands).try_check()),
        }
    }

    pub(crate) fn says(self, words: &'static [&'static str]) -> Card {
        Card { words, ..self }
    }

    pub(crate) fn missed_by_the_plain_check(self) -> Card {
        Card { needs_simulator: true, ..self }
    }

    /// Whether the service has no mistake.
    pub fn is_correct(&self) -> bool {
        self.words.is_empty()
    }

    /// Runs the plain check.
    pub fn check(&self, seed: u64, commands: u64) -> Result<Summary, Failure> {
        (self.check)(seed, commands)
    }

    /// Says what is wrong with a result of the plain check, if anything is.
    pub fn objection_to_check(&self, result: &Result<Summary, Failure>) -> Option<String> {
        let failure = result.as_ref().err();
        if failure.is_none() && self.needs_simulator {
            return None;
        }
        self.objection(failure.map(Failure::to_string).as_deref()).or_else(|| {
            let commands = failure?.commands();
            (commands > SHRUNK_COMMANDS_MAX).then(|| format!("the shrunk run has {commands} commands"))
        })
    }

    /// Says what is wrong with a report, or with the lack of one.
    pub fn objection(&self, report: Option<&str>) -> Option<String> {
        match report {
            None if self.is_correct() => None,
            None => Some("missed".to_owned()),
            Some(_) if self.is_correct() => Some("false alarm".to_owned()),
            Some(report) => {
                let missing = self.words.iter().find(|words| !report.contains(**words))?;
                Some(format!("the report does not say {missing:?}"))
            }
        }
    }
}
