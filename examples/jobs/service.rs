use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird::{Context, Encoding, Event, Events, StateMachine, Timers};
use serde::{Deserialize, Serialize};

/// A worker may keep a task for this time. After that, another worker can get the task.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The state: all open tasks, sorted by id, and a lease for each task that a worker has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Tasks {
    open: BTreeMap<u64, String>,
    leases: Timers<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Add { task: String },
    Take,
    Finish { id: u64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    Added { id: u64 },
    Taken { id: u64, task: String },
    NothingToDo,
    Finished,
    NoSuchTask,
}

/// The event that wakes a waiting worker: the task with this id is free.
#[derive(Serialize, Deserialize)]
pub struct Free(pub u64);

impl Event for Free {
    fn keys(&self) -> Vec<String> {
        vec!["free".to_owned()]
    }
}

/// The layout of a snapshot. A later version of the program can add another layout.
#[derive(Serialize, Deserialize)]
pub enum Saved {
    V1(Tasks),
}

impl StateMachine for Tasks {
    const ENCODING: Encoding = Encoding::SelfDescribing;
    const EVENTS: Events = Events::of::<Free>();

    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = BTreeMap<u64, String>;
    type Snapshot = Saved;

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        match command {
            Command::Add { task } => {
                let id = context.index();
                self.open.insert(id, task);
                context.emit(&Free(id));
                Reply::Added { id }
            }
            Command::Take => {
                for (&id, task) in &self.open {
                    // A task that has a lease already gets no second one.
                    if self.leases.lease(context, id, TIMEOUT).is_some() {
                        return Reply::Taken { id, task: task.clone() };
                    }
                }
                Reply::NothingToDo
            }
            Command::Finish { id } => {
                self.leases.cancel(&id);
                self.open.remove(&id).map_or(Reply::NoSuchTask, |_| Reply::Finished)
            }
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.leases.next_wake()
    }

    fn wake(&mut self, context: &Context) {
        if let Some(id) = self.leases.pop_due(context) {
            context.emit(&Free(id));
        }
    }

    /// Lists the tasks that no worker has.
    fn query(&self, _: &Context, (): ()) -> BTreeMap<u64, String> {
        let free = self.open.iter().filter(|(id, _)| self.leases.get(*id).is_none());
        free.map(|(id, task)| (*id, task.clone())).collect()
    }

    fn snapshot(&self, _version: u32) -> Saved {
        Saved::V1(self.clone())
    }

    fn restore(&mut self, _version: u32, saved: Saved) {
        let Saved::V1(tasks) = saved;
        *self = tasks;
    }
}
