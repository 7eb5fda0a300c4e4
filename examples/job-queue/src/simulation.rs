//! The scenario for the simulator: two workers and six jobs. The checks compare the jobs before and after each record.

use std::cmp::Reverse;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use job_queue::service::{Command, Job, Query, Queue, Refusal, State};
use lovebird::{Context, StateMachine};
use lovebird_simulation::plan::Rng;
use lovebird_simulation::run::Scenario;
use lovebird_simulation::workload::{CheckInput, WakeInput, Workload};

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

pub fn main() -> ExitCode {
    lovebird_simulation::command::main(&[Scenario::replicated::<Workers>("job-queue")])
}

struct Workers;

impl Workload for Workers {
    type Machine = Queue;
    type Proposal = Command;
    /// All jobs before a record.
    type Notes = Vec<Job>;

    fn machine() -> Queue {
        Queue::default()
    }

    fn next(_client: u64, rng: &mut Rng) -> Command {
        let (name, worker) = (rng.one_of(&NAMES).to_string(), format!("worker-{}", rng.below(2)));
        let (priority, attempts_max) = (rng.below(3) as u8, rng.between(1, 4) as u32);
        match rng.below(16) {
            0..=4 => Command::Add { name, task: "some work".into(), priority, attempts_max },
            5..=6 => Command::Take { worker, timeout: Duration::from_millis(rng.below(2000)) },
            7 => Command::Take { worker, timeout: Duration::MAX },
            8..=11 => Command::Finish { name, worker },
            12..=13 => Command::Fail { name, worker },
            14 => Command::Revive { name },
            _ => Command::Discard { name },
        }
    }

    fn query(_client: u64, rng: &mut Rng) -> Query {
        if rng.coin_flip() { Query::Next } else { Query::Dead { after: None } }
    }

    fn check(input: &CheckInput<'_, Self>, jobs: &mut Vec<Job>) -> Result<(), String> {
        let before = std::mem::replace(jobs, checked_jobs(input.machine, input.context)?);
        let ready = before.iter().filter(|job| job.state == State::Ready);
        let best = ready.min_by_key(|job| (Reverse(job.priority), job.added));
        if *input.reply == Err(Refusal::NothingReady) && best.is_some() {
            return Err(format!("a worker got nothing, but {best:?} was ready"));
        }
        check_changes(&before, jobs, |old, new| {
            let is_in_reply = input.reply.as_ref().is_ok_and(|job| job.name == old.name);
            is_in_reply
                && match (&old.state, new.map(|job| &job.state)) {
                    (State::Ready, Some(State::Running { .. })) => Some(old) == best,
                    (State::Running { .. }, None | Some(State::Delayed { .. } | State::Dead)) => true,
                    (State::Dead, None | Some(State::Ready)) => true,
                    _ => false,
                }
        })
    }

    fn check_wake(input: &WakeInput<'_, Self>, jobs: &mut Vec<Job>) -> Result<(), String> {
        let before = std::mem::replace(jobs, checked_jobs(input.machine, input.context)?);
        let is_due = |job: &Job| deadline(job).is_some_and(|until| until <= input.context.time());
        if let Some(job) = jobs.iter().find(|job| is_due(job)) {
            return Err(format!("a wake has missed {job:?}"));
        }
        check_changes(&before, jobs, |old, new| is_due(old) && new.is_some())
    }
}

fn deadline(job: &Job) -> Option<SystemTime> {
    match job.state {
        State::Running { until, .. } | State::Delayed { until } => Some(until),
        State::Ready | State::Dead => None,
    }
}

/// Returns all jobs, after it has checked their attempts and the timer.
fn checked_jobs(queue: &Queue, context: &Context) -> Result<Vec<Job>, String> {
    let jobs: Vec<Job> =
        NAMES.iter().flat_map(|name| queue.query(context, Query::Job(name.to_string()))).collect();
    for job in &jobs {
        let is_right = match job.state {
            State::Ready | State::Delayed { .. } => job.attempts < job.attempts_max,
            State::Running { .. } => job.attempts <= job.attempts_max,
            State::Dead => job.attempts == job.attempts_max,
        };
        if !is_right {
            return Err(format!("wrong number of attempts: {job:?}"));
        }
    }
    if queue.next_wake() != jobs.iter().filter_map(deadline).min() {
        return Err("the timer is not set to the first deadline".into());
    }
    Ok(jobs)
}

/// Checks each job that has changed or vanished.
fn check_changes(
    before: &[Job],
    after: &[Job],
    is_allowed: impl Fn(&Job, Option<&Job>) -> bool,
) -> Result<(), String> {
    for old in before {
        let new = after.iter().find(|job| job.name == old.name);
        if new != Some(old) && !is_allowed(old, new) {
            return Err(format!("{old:?} must not become {new:?}"));
        }
    }
    Ok(())
}
