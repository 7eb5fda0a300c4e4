//! The state machine. Its commands, replies, events and snapshots are protobuf messages.

use lovebird::services::Proto;
use lovebird::{Context, StateMachine};

use crate::pb::command::Kind;
use crate::pb::{Command, Fleet, Placement, Reply, Resource, Task};

impl StateMachine for Fleet {
    type Command = Proto<Command>;
    type Reply = Proto<Reply>;
    // The program reads the state by reference, so it needs no queries.
    type Query = ();
    type Answer = ();
    type Snapshot = Proto<Fleet>;

    fn apply(&mut self, context: &Context, Proto(command): Proto<Command>) -> Proto<Reply> {
        let changed_task = match command.kind {
            Some(Kind::AddMachine(machine)) => return Proto(Reply { has_changed: self.add(machine) }),
            Some(Kind::Submit(task)) => self.submit(task, context.index()),
            Some(Kind::Place(placement)) => self.place(placement),
            Some(Kind::Finish(task)) => self.finish(&task.name),
            None => None,
        };
        let has_changed = changed_task.is_some();
        if let Some(task) = changed_task {
            context.emit(&Proto(task));
        }
        Proto(Reply { has_changed })
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _version: u32) -> Proto<Fleet> {
        Proto(self.clone())
    }

    fn restore(&mut self, _version: u32, Proto(fleet): Proto<Fleet>) {
        *self = fleet;
    }
}

impl Fleet {
    fn add(&mut self, Resource { name, cores }: Resource) -> bool {
        let is_new = !self.free_cores.contains_key(&name);
        self.free_cores.entry(name).or_insert(cores.into());
        is_new
    }

    fn submit(&mut self, Resource { name, cores }: Resource, id: u64) -> Option<Task> {
        if self.tasks.contains_key(&name) {
            return None;
        }
        let task = Task { name: name.clone(), id, cores, machine: None, is_finished: false };
        self.tasks.insert(name, task.clone());
        Some(task)
    }

    /// A caller may have finished the task since the leader made this plan. But the machine still has room: only the leader's task takes
    /// cores, and its commands are fenced.
    fn place(&mut self, Placement { task, id, machine }: Placement) -> Option<Task> {
        let task = self.tasks.get_mut(&task).filter(|task| task.id == id && task.machine.is_none())?;
        *self.free_cores.get_mut(&machine)? -= i64::from(task.cores);
        task.machine = Some(machine);
        Some(task.clone())
    }

    fn finish(&mut self, name: &str) -> Option<Task> {
        let task = self.tasks.remove(name)?;
        if let Some(free) = task.machine.as_ref().and_then(|machine| self.free_cores.get_mut(machine)) {
            *free += i64::from(task.cores);
        }
        Some(Task { is_finished: true, ..task })
    }
}

impl Kind {
    pub fn into_command(self) -> Proto<Command> {
        Proto(Command { kind: Some(self) })
    }
}
