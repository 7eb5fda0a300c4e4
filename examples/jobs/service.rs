use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird::{Context, Encoding, StateMachine};
use serde::{Deserialize, Serialize};

/// A worker may keep a task for this time. After that, another worker can get the task.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The state: all open tasks, sorted by id.
#[derive(Debug, Default)]
pub struct Tasks(BTreeMap<u64, Entry>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    pub task: String,
    pub taken_until: Option<SystemTime>,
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

/// The layout of a snapshot. A later version of the program can add another layout.
#[derive(Serialize, Deserialize)]
pub enum Saved {
    V1(BTreeMap<u64, Entry>),
}

impl StateMachine for Tasks {
    const ENCODING: Encoding = Encoding::SelfDescribing;

    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = BTreeMap<u64, Entry>;
    type Snapshot = Saved;

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        match command {
            Command::Add { task } => {
                let id = context.index();
                self.0.insert(id, Entry { task, taken_until: None });
                Reply::Added { id }
            }
            Command::Take => {
                let now = context.time();
                let is_free = |entry: &Entry| entry.taken_until.is_none_or(|until| until <= now);
                let Some((id, entry)) = self.0.iter_mut().find(|(_, entry)| is_free(entry)) else {
                    return Reply::NothingToDo;
                };
                entry.taken_until = Some(now + TIMEOUT);
                Reply::Taken { id: *id, task: entry.task.clone() }
            }
            Command::Finish { id } => match self.0.remove(&id) {
                Some(_) => Reply::Finished,
                None => Reply::NoSuchTask,
            },
        }
    }

    fn query(&self, _: &Context, (): ()) -> BTreeMap<u64, Entry> {
        self.0.clone()
    }

    fn snapshot(&self, _version: u32) -> Saved {
        Saved::V1(self.0.clone())
    }

    fn restore(&mut self, _version: u32, saved: Saved) {
        let Saved::V1(tasks) = saved;
        self.0 = tasks;
    }
}
