//! The workload for the plain check and the simulator: two workers and six jobs. The invariants compare the jobs
//! before and after each record.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

use lovebird::StateMachine;
use lovebird::check::{Rng, Step, Workload};

use crate::service::{Command, Job, Query, Queue, Refusal, State};

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

pub fn workload() -> Workload<Queue> {
    let mut before = Vec::new();
    Workload::of(Queue::default)
        .commands(command)
        .queries(|rng| if rng.coin_flip() { Query::Next } else { Query::Dead { after: None } })
        .invariant(move |step| {
            let after = checked_jobs(step);
            match step.reply() {
                Some(reply) => check_command(&before, &after, &reply),
                None => check_wake(&before, &after, step.time()),
            }
            before = after;
        })
}

#[test]
#[cfg(not(madsim))]
fn jobs_change_only_by_the_rules() {
    workload().check();
}

fn command(rng: &mut Rng) -> Command {
    let name = rng.one_of(&NAMES).to_string();
    let worker = format!("worker-{}", rng.below(2));
    let priority = rng.below(3) as u8;
    let attempts_max = rng.between(1, 4) as u32;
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

fn check_command(before: &[Job], after: &[Job], reply: &Result<Job, Refusal>) {
    let ready = before.iter().filter(|job| job.state == State::Ready);
    let best = ready.min_by_key(|job| (Reverse(job.priority), job.added));
    if *reply == Err(Refusal::NothingReady) {
        assert_eq!(best, None, "a worker got nothing, but a job was ready");
    }
    check_changes(before, after, |old, new| {
        let is_in_reply = reply.as_ref().is_ok_and(|job| job.name == old.name);
        is_in_reply
            && match (&old.state, new.map(|job| &job.state)) {
                (State::Ready, Some(State::Running { .. })) => Some(old) == best,
                (State::Running { .. }, None | Some(State::Delayed { .. } | State::Dead)) => true,
                (State::Dead, None | Some(State::Ready)) => true,
                _ => false,
            }
    });
}

fn check_wake(before: &[Job], after: &[Job], now: SystemTime) {
    let is_due = |job: &Job| deadline(job).is_some_and(|until| until <= now);
    assert_eq!(after.iter().find(|job| is_due(job)), None, "a wake has missed a job");
    check_changes(before, after, |old, new| is_due(old) && new.is_some());
}

fn deadline(job: &Job) -> Option<SystemTime> {
    match job.state {
        State::Running { until, .. } | State::Delayed { until } => Some(until),
        State::Ready | State::Dead => None,
    }
}

/// Returns all jobs, after it has checked their attempts and the timer.
fn checked_jobs(step: &Step<'_, Queue>) -> Vec<Job> {
    let jobs: Vec<Job> = NAMES.iter().flat_map(|name| step.query(Query::Job(name.to_string()))).collect();
    for job in &jobs {
        let is_right = match job.state {
            State::Ready | State::Delayed { .. } => job.attempts < job.attempts_max,
            State::Running { .. } => job.attempts <= job.attempts_max,
            State::Dead => job.attempts == job.attempts_max,
        };
        assert!(is_right, "wrong number of attempts: {job:?}");
    }
    let first = jobs.iter().filter_map(deadline).min();
    assert_eq!(step.state().next_wake(), first, "the timer is not set to the first deadline");
    jobs
}

/// Checks each job that has changed or vanished.
fn check_changes(before: &[Job], after: &[Job], is_allowed: impl Fn(&Job, Option<&Job>) -> bool) {
    for old in before {
        let new = after.iter().find(|job| job.name == old.name);
        assert!(new == Some(old) || is_allowed(old, new), "{old:?} must not become {new:?}");
    }
}
