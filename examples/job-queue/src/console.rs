//! Runs one of three nodes, and carries out the lines that you type.

use std::error::Error;
use std::time::Duration;

use job_queue::client::QueueClient;
use job_queue::service::Queue;
use lovebird::NodeBuilder;

const HELP: &str = "Type `add NAME PRIORITY TASK`, `take`, `finish NAME`, `fail NAME`, `dead`, `revive NAME` or \
                    `discard NAME`. Ctrl-D ends the node.";
const TIMEOUT: Duration = Duration::from_secs(20);
const ATTEMPTS: u32 = 3;

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let id: u64 = std::env::args().nth(1).ok_or("name the node: 1, 2 or 3")?.parse()?;
    let address = |id| format!("127.0.0.1:720{id}");
    let node = NodeBuilder::new(Queue::default)
        .repair_automatically()
        .follow_clock_jumps(Duration::from_hours(24))
        .cluster("job-queue")
        .id(id)
        .member(1, address(1))
        .member(2, address(2))
        .member(3, address(3))
        .listen(address(id))
        .data_dir(format!("data/{id}"))
        .start()
        .await?;
    println!("Node {id} runs. {HELP}");

    let client = QueueClient::new(node.client());
    let worker = format!("console-{id}");
    // The loop blocks the main thread only. The node runs on the other threads of tokio's runtime.
    for line in std::io::stdin().lines() {
        if let Err(error) = run(&client, &worker, &line?).await {
            println!("{error}");
        }
    }
    node.shutdown().await;
    Ok(())
}

async fn run(client: &QueueClient, worker: &str, line: &str) -> Result<(), Box<dyn Error>> {
    let (verb, jobs) = match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["add", name, priority, ref task @ ..] => {
            ("added", vec![client.add(name, &task.join(" "), priority.parse()?, ATTEMPTS).await?])
        }
        ["take"] => ("took", vec![client.take(worker, TIMEOUT).await?]),
        ["finish", name] => ("finished", vec![client.finish(name, worker).await?]),
        ["fail", name] => ("failed", vec![client.fail(name, worker).await?]),
        ["dead"] => ("dead", client.dead(None).await?),
        ["revive", name] => ("revived", vec![client.revive(name).await?]),
        ["discard", name] => ("discarded", vec![client.discard(name).await?]),
        _ => return Err(HELP.into()),
    };
    for job in jobs {
        println!("{verb} {}: {} (attempts: {} of {})", job.name, job.task, job.attempts, job.attempts_max);
    }
    Ok(())
}
