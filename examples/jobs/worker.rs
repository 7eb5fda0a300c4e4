//! The guide's client program: a worker that waits for the tasks of three local nodes.

use std::collections::BTreeMap;

use tasks::{Command, Reply, Tasks};

#[tokio::main]
async fn main() -> Result<(), lovebird::ProposeError> {
    let client = lovebird::connect::<Tasks>("tasks", ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]);
    client.propose(Command::Add { task: "water the plants".to_owned() }).await?;

    loop {
        // Sleeps until a task is free. If another worker is faster, it sleeps again.
        let choose = |free: &BTreeMap<u64, String>| (!free.is_empty()).then_some(Command::Take);
        let taken = client.propose_when("free", (), choose, |reply| *reply != Reply::NothingToDo).await?;
        if let Reply::Taken { id, task } = taken.reply {
            println!("working on task {id}: {task}");
            client.propose(Command::Finish { id }).await?;
        }
    }
}
