//! A service whose calls take a given time, and a Rust client of it. `tests/python/overload` overloads them.
//!
//! The calls sleep, so that the replicas and the callers do not compete for the cores of one machine.

use std::process::ExitCode;
use std::time::Duration;
use std::{env, io, thread};

use lovebird::{Context, ProposeError, StateMachine};
use serde::{Deserialize, Serialize};

/// The numbers of all commands that have run, so that a lost or repeated one shows.
#[derive(Default)]
struct Slow(Vec<u64>);

#[derive(Serialize, Deserialize)]
struct Command {
    number: u64,
    ms: u64,
}

#[derive(Serialize, Deserialize)]
enum Query {
    Sleep { ms: u64 },
    Numbers,
}

impl StateMachine for Slow {
    type Command = Command;
    type Reply = ();
    type Query = Query;
    type Answer = Vec<u64>;
    type Snapshot = Vec<u64>;

    fn apply(&mut self, _: &Context, command: Command) {
        thread::sleep(Duration::from_millis(command.ms));
        self.0.push(command.number);
    }

    fn query(&self, _: &Context, query: Query) -> Vec<u64> {
        match query {
            Query::Sleep { ms } => {
                thread::sleep(Duration::from_millis(ms));
                Vec::new()
            }
            Query::Numbers => self.0.clone(),
        }
    }

    fn snapshot(&self, _: u32) -> Vec<u64> {
        self.0.clone()
    }

    fn restore(&mut self, _: u32, numbers: Vec<u64>) {
        self.0 = numbers;
    }
}

pub fn main() -> ExitCode {
    lovebird::serve::main(Slow::default)
}

/// `slow_client ADDRESS…` proposes each line of its input at once, as a command in JSON. It prints `NUMBER OUTCOME` for each.
pub fn client() -> ExitCode {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    let _entered = runtime.enter();
    let client = lovebird::connect::<Slow>("slow", env::args().skip(1));
    for line in io::stdin().lines() {
        let line = line.expect("the input is text");
        let command: Command = serde_json::from_str(&line).expect("each line is a command");
        let client = client.clone();
        runtime.spawn(async move {
            let number = command.number;
            match client.propose(command).await {
                Ok(_) => println!("{number} done"),
                Err(ProposeError::NotCommitted { .. }) => println!("{number} refused"),
                Err(ProposeError::Unknown { .. }) => println!("{number} unknown"),
                Err(error) => println!("{number} {error:?}"),
            }
        });
    }
    ExitCode::SUCCESS
}
