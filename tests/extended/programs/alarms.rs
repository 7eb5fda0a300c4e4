//! A service with many timers. `benchmark/timers.py` makes them due at once, and `tests/python/alerts` makes one fail.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use lovebird::{Context, StateMachine, Timers};
use serde::{Deserialize, Serialize};

#[derive(Default)]
struct Alarms(Timers<String>);

#[derive(Serialize, Deserialize)]
enum Command {
    /// `wake` panics at the alarms with the name `panic`.
    Set {
        name: String,
        count: u32,
        ms: u64,
    },
    Nothing,
}

impl StateMachine for Alarms {
    type Command = Command;
    type Reply = ();
    type Query = ();
    /// The number of alarms that have not rung.
    type Answer = usize;
    type Snapshot = Timers<String>;

    fn apply(&mut self, context: &Context, command: Command) {
        if let Command::Set { name, count, ms } = command {
            (0..count).for_each(|number| {
                self.0.set(context, format!("{name}/{number}"), Duration::from_millis(ms))
            });
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.0.next_wake()
    }

    fn wake(&mut self, context: &Context) {
        while let Some(key) = self.0.pop_due(context) {
            assert!(!key.starts_with("panic/"), "the alarm {key} fails");
            context.emit(&key);
        }
    }

    fn query(&self, _: &Context, (): ()) -> usize {
        self.0.iter().len()
    }

    fn snapshot(&self, _: u32) -> Timers<String> {
        self.0.clone()
    }

    fn restore(&mut self, _: u32, timers: Timers<String>) {
        self.0 = timers;
    }
}

pub fn main() -> ExitCode {
    lovebird::serve::main(Alarms::default)
}
