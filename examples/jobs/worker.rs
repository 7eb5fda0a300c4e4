//! The guide's client program: a worker that empties the queue of three local nodes.

use tasks::{Command, Reply, Tasks};

#[tokio::main]
async fn main() -> Result<(), lovebird::ProposeError> {
    let client = lovebird::connect::<Tasks>("tasks", ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]);
    client.propose(Command::Add { task: "water the plants".to_owned() }).await?;

    while let Reply::Taken { id, task } = client.propose(Command::Take).await?.reply {
        println!("working on task {id}: {task}");
        client.propose(Command::Finish { id }).await?;
    }
    Ok(())
}
