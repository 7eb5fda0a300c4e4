//! The scenario for the simulator: five owners compete for two locks. The checks compare the queues before and after each record.

use std::process::ExitCode;
use std::time::Duration;

use lock_service::service::{Command, Locks, Request};
use lovebird::{Context, StateMachine};
use lovebird_simulation::plan::Rng;
use lovebird_simulation::run::Scenario;
use lovebird_simulation::workload::{CheckInput, WakeInput, Workload};

const LOCKS: [&str; 2] = ["printer", "scanner"];

pub fn main() -> ExitCode {
    lovebird_simulation::command::main(&[Scenario::replicated::<Owners>("locks")])
}

struct Owners;

impl Workload for Owners {
    type Machine = Locks;
    type Proposal = Command;
    type Notes = Before;

    fn machine() -> Locks {
        Locks::default()
    }

    fn next(_client: u64, rng: &mut Rng) -> Command {
        let (lock, owner) = (rng.one_of(&LOCKS).to_string(), format!("owner-{}", rng.below(5)));
        let lease = Duration::from_millis(rng.between(1, 1000));
        let wait = Duration::from_millis(rng.below(2000));
        match rng.below(10) {
            0 => Command::Acquire { lock, owner, lease: Duration::MAX, wait },
            1..=5 => Command::Acquire { lock, owner, lease, wait },
            6..=7 => Command::Renew { lock, owner },
            _ => Command::Release { lock, owner },
        }
    }

    fn query(_client: u64, rng: &mut Rng) -> String {
        rng.one_of(&LOCKS).to_string()
    }

    fn check(input: &CheckInput<'_, Self>, before: &mut Before) -> Result<(), String> {
        let own_token = input.reply.as_ref().ok().map(|request| request.token);
        before.compare(input.machine, input.context, |gone| Some(gone.token) == own_token)
    }

    fn check_wake(input: &WakeInput<'_, Self>, before: &mut Before) -> Result<(), String> {
        let now = input.context.time();
        if input.machine.next_wake().is_some_and(|next| next <= now) {
            return Err("a request is still there after its deadline".into());
        }
        before.compare(input.machine, input.context, |gone| gone.until <= now)
    }
}

/// The queue and the highest granted token of each lock, before a record.
#[derive(Default)]
struct Before([(Vec<Request>, u64); LOCKS.len()]);

impl Before {
    fn compare(
        &mut self,
        locks: &Locks,
        context: &Context,
        may_leave: impl Fn(&Request) -> bool,
    ) -> Result<(), String> {
        for (lock, (old, highest)) in LOCKS.into_iter().zip(&mut self.0) {
            let new = locks.query(context, lock.into());
            let holders: Vec<_> = new.iter().filter(|request| request.is_holder).collect();
            if holders != Vec::from_iter(new.first()) {
                return Err(format!("only the first owner must hold {lock}: {new:?}"));
            }
            if !new.is_sorted_by_key(|request| request.token) {
                return Err(format!("an owner has jumped the queue of {lock}: {new:?}"));
            }
            let mut gone = old.iter().filter(|request| new.iter().all(|other| other.token != request.token));
            if let Some(request) = gone.find(|request| !may_leave(request)) {
                return Err(format!("{} has lost its place for {lock} too early", request.owner));
            }
            let token = new.first().map_or(*highest, |holder| holder.token);
            if token < *highest {
                return Err(format!("the token of {lock} went back from {highest} to {token}"));
            }
            (*old, *highest) = (new, token);
        }
        let first_deadline = self.0.iter().flat_map(|(queue, _)| queue).map(|request| request.until).min();
        if locks.next_wake() != first_deadline {
            return Err("the timer is not set to the first deadline".into());
        }
        Ok(())
    }
}
