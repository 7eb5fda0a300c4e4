//! The workload that `docs/guide/primary-backup.md` quotes, with the service of that page.

use std::hash::{BuildHasher, RandomState};

use lovebird::{Context, PrimaryBackup, StateMachine};

use lovebird_simulation::run::Scenario;
use lovebird_simulation::workload::{CheckInput, Rng, Workload};

pub fn main() -> std::process::ExitCode {
    lovebird_simulation::command::main(&[Scenario::primary_backup::<Players>("dice")])
}

struct Players;

impl Workload for Players {
    type Machine = Dice;
    /// The `Request` of `PrimaryBackup`, not the `Command`.
    type Proposal = ();
    /// The sum after the previous throw.
    type Notes = u64;

    fn machine() -> Dice {
        Dice::default()
    }

    fn next(_client: u64, _rng: &mut Rng) {}

    fn query(_client: u64, _rng: &mut Rng) {}

    fn check(input: &CheckInput<'_, Self>, previous: &mut u64) -> Result<(), String> {
        let before = std::mem::replace(previous, *input.reply);
        match input.reply.checked_sub(before) {
            Some(1..=6) => Ok(()),
            _ => Err(format!("one throw changed the sum from {before} to {}", input.reply)),
        }
    }
}

#[derive(Clone, Default)]
struct Dice(u64);

impl PrimaryBackup for Dice {
    type Request = ();

    fn execute(&self, _: &Context, (): ()) -> u64 {
        self.0 + 1 + RandomState::new().hash_one(()) % 6
    }
}

impl StateMachine for Dice {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, sum: u64) -> u64 {
        self.0 = sum;
        sum
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, sum: u64) {
        self.0 = sum;
    }
}
