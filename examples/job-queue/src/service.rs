//! The state machine. A job moves through these states:
//!
//! | from | to | when |
//! |---|---|---|
//! | `Ready` | `Running` | a worker takes the job |
//! | `Running` | removed | the worker finishes the job |
//! | `Running` | `Delayed` | the worker fails, or the visibility timeout is over |
//! | `Running` | `Dead` | the same, in the job's last attempt |
//! | `Delayed` | `Ready` | the back-off is over |
//! | `Dead` | `Ready`, or removed | an operator revives or discards the job |

use std::cmp::Reverse;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::{Duration, SystemTime};

use imbl::{OrdMap, OrdSet};
use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

/// The longest visibility timeout. Without a limit, `time + duration` could panic, and a panic in `apply` stops every node.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);
/// The longest name or task.
pub const TEXT_BYTES_MAX: usize = 4096;
/// The number of dead jobs in one answer.
pub const PAGE: usize = 100;
const BACK_OFF_FIRST: Duration = Duration::from_secs(1);
const BACK_OFF_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Adds a job. No other job in the queue may have this name. Each job gets at least one attempt.
    Add { name: String, task: String, priority: u8, attempts_max: u32 },
    /// Takes the oldest ready job with the highest priority, and hides it from other workers for `timeout`.
    Take { worker: String, timeout: Duration },
    /// Removes a job that this worker runs.
    Finish { name: String, worker: String },
    /// Ends this worker's attempt without success.
    Fail { name: String, worker: String },
    /// Gives a dead job all its attempts again.
    Revive { name: String },
    /// Removes a dead job.
    Discard { name: String },
}

/// The job that the command has changed or removed.
pub type Reply = Result<Job, Refusal>;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("a text or the timeout is too long")]
    TooLong,
    #[error("a job with this name is already in the queue")]
    Duplicate,
    #[error("no job is ready")]
    NothingReady,
    #[error("this worker does not run this job; perhaps its timeout is over")]
    NotRunning,
    #[error("no dead job has this name")]
    NotDead,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    /// The job with this name.
    Job(String),
    /// The job that a worker would get now.
    Next,
    /// One page of dead jobs, sorted by name. The page begins after this name.
    Dead { after: Option<String> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job {
    pub name: String,
    pub task: String,
    /// Workers get higher numbers first.
    pub priority: u8,
    /// The log index of the `Add`.
    pub added: u64,
    /// How often workers have taken this job.
    pub attempts: u32,
    pub attempts_max: u32,
    pub state: State,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum State {
    Ready,
    Running { worker: String, until: SystemTime },
    Delayed { until: SystemTime },
    Dead,
}

/// The state. Each job is in `jobs` and in one of the three indexes. Only `insert` and `remove` change them.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Queue {
    jobs: OrdMap<String, Job>,
    ready: OrdMap<(Reverse<u8>, u64), String>,
    timers: OrdMap<(SystemTime, u64), String>,
    dead: OrdSet<String>,
}

/// The layout of a snapshot. A later version can add another layout.
#[derive(Serialize, Deserialize)]
pub enum Saved {
    V1(Queue),
}

impl Queue {
    fn insert(&mut self, job: Job) -> Job {
        let name = job.name.clone();
        self.jobs.insert(name.clone(), job.clone());
        match job.state {
            State::Ready => self.ready.insert((Reverse(job.priority), job.added), name),
            State::Running { until, .. } | State::Delayed { until } => {
                self.timers.insert((until, job.added), name)
            }
            State::Dead => self.dead.insert(name),
        };
        job
    }

    fn remove(&mut self, name: &str) -> Job {
        let job = self.jobs.remove(name).expect("the caller has found this job");
        match job.state {
            State::Ready => self.ready.remove(&(Reverse(job.priority), job.added)),
            State::Running { until, .. } | State::Delayed { until } => {
                self.timers.remove(&(until, job.added))
            }
            State::Dead => self.dead.remove(name),
        };
        job
    }

    fn remove_running(&mut self, name: &str, by: &str) -> Reply {
        match self.jobs.get(name).map(|job| &job.state) {
            Some(State::Running { worker, .. }) if worker == by => Ok(self.remove(name)),
            _ => Err(Refusal::NotRunning),
        }
    }

    fn remove_dead(&mut self, name: &str) -> Reply {
        if self.dead.contains(name) { Ok(self.remove(name)) } else { Err(Refusal::NotDead) }
    }
}

impl Job {
    /// Ends an attempt. The back-off doubles with each attempt.
    fn failed(self, now: SystemTime) -> Job {
        if self.attempts >= self.attempts_max {
            return Job { state: State::Dead, ..self };
        }
        let back_off = BACK_OFF_FIRST.saturating_mul(2_u32.saturating_pow(self.attempts - 1));
        Job { state: State::Delayed { until: now + back_off.min(BACK_OFF_MAX) }, ..self }
    }
}

impl StateMachine for Queue {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Vec<Job>;
    type Snapshot = Saved;

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        match command {
            Command::Add { name, task, priority, attempts_max } => {
                if name.len().max(task.len()) > TEXT_BYTES_MAX {
                    return Err(Refusal::TooLong);
                }
                if self.jobs.contains_key(&name) {
                    return Err(Refusal::Duplicate);
                }
                let (added, state) = (context.index(), State::Ready);
                Ok(self.insert(Job { name, task, priority, added, attempts: 0, attempts_max, state }))
            }
            Command::Take { worker, timeout } => {
                if worker.len() > TEXT_BYTES_MAX || timeout > TIMEOUT_MAX {
                    return Err(Refusal::TooLong);
                }
                let (_, name) = self.ready.get_min().cloned().ok_or(Refusal::NothingReady)?;
                let job = self.remove(&name);
                let state = State::Running { worker, until: context.time() + timeout };
                Ok(self.insert(Job { state, attempts: job.attempts + 1, ..job }))
            }
            Command::Finish { name, worker } => self.remove_running(&name, &worker),
            Command::Fail { name, worker } => {
                let job = self.remove_running(&name, &worker)?;
                Ok(self.insert(job.failed(context.time())))
            }
            Command::Revive { name } => {
                let job = self.remove_dead(&name)?;
                Ok(self.insert(Job { state: State::Ready, attempts: 0, ..job }))
            }
            Command::Discard { name } => self.remove_dead(&name),
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.timers.get_min().map(|((until, _), _)| *until)
    }

    fn wake(&mut self, context: &Context) {
        while let Some(((until, _), name)) = self.timers.get_min().cloned()
            && until <= context.time()
        {
            let job = self.remove(&name);
            self.insert(match job.state {
                State::Running { .. } => job.failed(context.time()),
                _ => Job { state: State::Ready, ..job },
            });
        }
    }

    fn query(&self, _: &Context, query: Query) -> Vec<Job> {
        let job = |name: &String| self.jobs.get(name).cloned();
        match query {
            Query::Job(name) => Vec::from_iter(job(&name)),
            Query::Next => self.ready.values().take(1).filter_map(job).collect(),
            Query::Dead { after } => {
                let names = self.dead.range((after.map_or(Unbounded, Excluded), Unbounded));
                names.take(PAGE).filter_map(job).collect()
            }
        }
    }

    fn snapshot(&self, _version: u32) -> Saved {
        Saved::V1(self.clone())
    }

    fn restore(&mut self, _version: u32, Saved::V1(queue): Saved) {
        *self = queue;
    }
}

#[cfg(test)]
mod tests;
