//! A task queue in memory. A worker leases a task, and a timer takes it back.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use lovebird::check::{Rng, Sender, Workload};
use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

const LEASE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mistake {
    #[default]
    None,
    /// Among tasks of the same priority, the order of a `HashMap` decides.
    HashOrder,
    /// The id of a task is a random number of the system.
    RandomId,
    /// A task notes when it was added, in whole seconds of the system's clock.
    ClockInSeconds,
    /// The snapshot lacks the counter for ids.
    ForgottenCounter,
    /// `restore` does not rebuild the index of deadlines.
    ForgottenIndex,
    /// `restore` inserts into the map without clearing it.
    MergingRestore,
    /// A finished task keeps its deadline, and `wake` expects the task to exist.
    StaleTimer,
    /// A query divides by the number of tasks.
    EmptyAverage,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Add { priority: u64 },
    Take,
    Finish { id: u64 },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Task {
    priority: u64,
    added_second: u64,
    leased_until: Option<SystemTime>,
}

#[derive(Debug, Default)]
pub(crate) struct Tasks {
    mistake: Mistake,
    tasks: HashMap<u64, Task>,
    deadlines: BTreeSet<(SystemTime, u64)>,
    last_id: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Saved {
    tasks: HashMap<u64, Task>,
    last_id: Option<u64>,
}

impl Tasks {
    fn add(&mut self, context: &Context, priority: u64) -> u64 {
        self.last_id += 1;
        let id = if self.mistake == Mistake::RandomId { crate::system_random() } else { self.last_id };
        let now = if self.mistake == Mistake::ClockInSeconds { SystemTime::now() } else { context.time() };
        let added_second = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        self.tasks.insert(id, Task { priority, added_second, leased_until: None });
        id
    }

    fn take(&mut self, until: SystemTime) -> Option<u64> {
        let free = self.tasks.iter_mut().filter(|(_, task)| task.leased_until.is_none());
        let (id, task) = match self.mistake {
            Mistake::HashOrder => free.min_by_key(|(_, task)| task.priority)?,
            _ => free.min_by_key(|(id, task)| (task.priority, **id))?,
        };
        task.leased_until = Some(until);
        self.deadlines.insert((until, *id));
        Some(*id)
    }

    fn finish(&mut self, id: u64) -> Option<u64> {
        if let Some(until) = self.tasks.remove(&id)?.leased_until
            && self.mistake != Mistake::StaleTimer
        {
            self.deadlines.remove(&(until, id));
        }
        Some(id)
    }
}

impl StateMachine for Tasks {
    type Command = Command;
    type Reply = Option<u64>;
    type Query = ();
    /// The average priority.
    type Answer = u64;
    type Snapshot = Saved;

    fn apply(&mut self, context: &Context, command: Command) -> Option<u64> {
        match command {
            Command::Add { priority } => Some(self.add(context, priority)),
            Command::Take => self.take(context.time() + LEASE),
            Command::Finish { id } => self.finish(id),
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.deadlines.first().map(|(until, _)| *until)
    }

    fn wake(&mut self, context: &Context) {
        for (_, id) in self.deadlines.extract_if(..=(context.time(), u64::MAX), |_| true) {
            self.tasks.get_mut(&id).expect("each deadline has a task").leased_until = None;
        }
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        if self.tasks.is_empty() && self.mistake != Mistake::EmptyAverage {
            return 0;
        }
        self.tasks.values().map(|task| task.priority).sum::<u64>() / self.tasks.len() as u64
    }

    fn snapshot(&self, _version: u32) -> Saved {
        let last_id = (self.mistake != Mistake::ForgottenCounter).then_some(self.last_id);
        Saved { tasks: self.tasks.clone(), last_id }
    }

    fn restore(&mut self, _version: u32, saved: Saved) {
        if self.mistake != Mistake::MergingRestore {
            self.tasks.clear();
        }
        self.tasks.extend(saved.tasks);
        self.last_id = saved.last_id.unwrap_or(self.last_id);
        if self.mistake != Mistake::ForgottenIndex {
            self.deadlines =
                self.tasks.iter().filter_map(|(id, task)| Some((task.leased_until?, *id))).collect();
        }
    }
}

pub(crate) fn workload(mistake: Mistake) -> Workload<Tasks> {
    let mut taken = BTreeMap::new();
    Workload::of(move || Tasks { mistake, ..Tasks::default() })
        .commands_with(command)
        .queries(|_| ())
        .debug_states()
        .invariant(move |step| {
            if let Some(Command::Take) = step.command()
                && let Some(Some(id)) = step.reply()
                && let Some(before) = taken.insert(id, step.time())
            {
                assert!(before + LEASE <= step.time(), "two workers have task {id}");
            }
        })
}

fn command(sender: &Sender<'_, Tasks>, rng: &mut Rng) -> Command {
    match rng.below(3) {
        0 => Command::Add { priority: rng.below(3) },
        1 => Command::Take,
        _ => Command::Finish { id: sender.earlier().find_map(|(_, id)| id).unwrap_or(0) },
    }
}
