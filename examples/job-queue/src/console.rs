//! Runs one of three nodes, and carries out the lines that you type.

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use job_queue::client::QueueClient;
use job_queue::service::Queue;
use lovebird::Node;
use lovebird::serve::{Lines, Server};

const HELP: &str = "Type `add NAME PRIORITY TASK`, `take`, `finish NAME`, `fail NAME`, `dead`, `revive NAME` or \
                    `discard NAME`. Ctrl-D ends the node.";
const TIMEOUT: Duration = Duration::from_secs(20);
const ATTEMPTS: u32 = 3;

pub fn main() -> ExitCode {
    Server::new(Queue::default)
        .name("job-queue")
        .failed_records(lovebird::FailedRecords::skip())
        .fast_failover()
        .trusted_origins([])
        .main_with_console(7201, console)
}

async fn console(node: Node<Queue>, mut lines: Lines) {
    let id = node.status().id;
    println!("Node {id} runs. {HELP}");

    let client = QueueClient::new(node.client());
    let worker = format!("console-{id}");
    while let Some(line) = lines.next().await {
        if let Err(error) = run(&client, &worker, &line).await {
            println!("{error}");
        }
    }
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
