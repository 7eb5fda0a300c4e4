//! Runs one of three nodes, and carries out the lines that you type.

use std::error::Error;
use std::time::Duration;

use lock_service::client::LockClient;
use lock_service::service::Locks;
use lovebird::NodeBuilder;

const HELP: &str = "Type `acquire LOCK`, `renew LOCK`, `release LOCK` or `show LOCK`. Ctrl-D ends the node.";
const LEASE: Duration = Duration::from_secs(20);
const WAIT: Duration = Duration::from_secs(60);

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let id: u64 = std::env::args().nth(1).ok_or("name the node: 1, 2 or 3")?.parse()?;
    let address = |id| format!("127.0.0.1:710{id}");
    let node = NodeBuilder::new(Locks::default)
        .repair_automatically()
        .follow_clock_jumps(Duration::from_hours(24))
        .cluster("locks")
        .id(id)
        .member(1, address(1))
        .member(2, address(2))
        .member(3, address(3))
        .listen(address(id))
        .data_dir(format!("data/{id}"))
        .start()
        .await?;
    println!("Node {id} runs. {HELP}");

    let client = LockClient::new(node.client());
    let owner = format!("console-{id}");
    // The loop blocks the main thread only. The node runs on the other threads of tokio's runtime.
    for line in std::io::stdin().lines() {
        if let Err(error) = run(&client, &owner, &line?).await {
            println!("{error}");
        }
    }
    node.shutdown().await;
    Ok(())
}

async fn run(client: &LockClient, owner: &str, line: &str) -> Result<(), Box<dyn Error>> {
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["acquire", lock] => println!("acquired, token {}", client.acquire(lock, owner, LEASE, WAIT).await?),
        ["renew", lock] => client.renew(lock, owner).await?,
        ["release", lock] => client.release(lock, owner).await?,
        ["show", lock] => {
            for request in client.queue(lock).await? {
                let verb = if request.is_holder { "holds" } else { "waits for" };
                println!("{} {verb} {lock}, token {}", request.owner, request.token);
            }
        }
        _ => println!("{HELP}"),
    }
    Ok(())
}
