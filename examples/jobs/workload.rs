use std::collections::BTreeMap;

use lovebird::check::{Rng, Waiter, Workload};

use super::{Command, Reply, TIMEOUT, Tasks};

pub fn workload() -> Workload<Tasks> {
    // The log time at which each task was last taken.
    let mut taken = BTreeMap::new();
    Workload::of(Tasks::default).commands(command).queries(|_| ()).waiters(worker).invariant(move |step| {
        if let Some(Reply::Taken { id, .. }) = step.reply()
            && let Some(before) = taken.insert(id, step.time())
        {
            assert!(before + TIMEOUT <= step.time(), "two workers have task {id} at the same time");
        }
    })
}

fn worker(_: &mut Rng) -> Waiter<Tasks> {
    Waiter::<Tasks>::new("free", ()).until(|free| !free.is_empty())
}

fn command(rng: &mut Rng) -> Command {
    match rng.below(4) {
        0 => Command::Add { task: "call the bank".to_owned() },
        // Ids are log indexes, so some of these guesses find a task.
        1 => Command::Finish { id: rng.below(100) },
        _ => Command::Take,
    }
}
