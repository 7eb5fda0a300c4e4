use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::SystemTime;

use lovebird_simulation::workload::{CheckInput, Rng, Workload};

use super::{Command, Reply, TIMEOUT, Tasks};

pub fn main() -> ExitCode {
    lovebird_simulation::simulate::<Workers>()
}

pub struct Workers;

impl Workload for Workers {
    type Machine = Tasks;
    type Proposal = Command;
    /// The log time at which each task was last taken.
    type Notes = BTreeMap<u64, SystemTime>;

    fn machine() -> Tasks {
        Tasks::default()
    }

    fn describe(tasks: &Tasks) -> String {
        format!("{tasks:#?}")
    }

    fn next(client: u64, rng: &mut Rng) -> Command {
        match rng.below(4) {
            0 => Command::Add { task: format!("a task of client {client}") },
            // Ids are log indexes, so some of these guesses find a task.
            1 => Command::Finish { id: rng.below(100) },
            _ => Command::Take,
        }
    }

    fn query(_client: u64, _rng: &mut Rng) {}

    fn check(input: &CheckInput<'_, Self>, taken: &mut Self::Notes) -> Result<(), String> {
        let now = input.context.time();
        if let Reply::Taken { id, .. } = input.reply
            && let Some(before) = taken.insert(*id, now)
            && now < before + TIMEOUT
        {
            return Err(format!("two workers have task {id} at the same time"));
        }
        Ok(())
    }
}
