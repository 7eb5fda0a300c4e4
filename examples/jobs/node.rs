use lovebird::{NodeBuilder, Read};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let id: u64 = std::env::args().nth(1).ok_or("name the node, for example 1")?.parse()?;
    let mut builder = NodeBuilder::new(Tasks::default)
        .recommended()
        .cluster("jobs")
        .id(id)
        .listen(format!("127.0.0.1:{}", 7000 + id))
        .data_dir(format!("data/{id}"));
    builder = match id {
        // These three nodes form the cluster.
        1..=3 => builder.member(1, "127.0.0.1:7001").member(2, "127.0.0.1:7002").member(3, "127.0.0.1:7003"),
        // All other nodes join the cluster later.
        _ => builder.join(["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]),
    };
    // With this option, a node that has lost its disk rejoins the cluster with an empty disk, unless the cluster still needs the former one.
    if std::env::args().any(|argument| argument == "--replace") {
        builder = builder.replace();
    }
    let node = builder.start().await?;
    println!("Node {id} runs. Type `add TASK`, `take`, `finish ID` or `list`. Ctrl-D ends the node.");

    let client = node.client();
    // The loop blocks the main thread only. The node runs on the other threads of tokio's runtime.
    for line in std::io::stdin().lines() {
        let line = line?;
        let command = match line.split_once(' ').unwrap_or((&line, "")) {
            ("add", task) => Command::Add { task: task.to_owned() },
            ("take", _) => Command::Take,
            ("finish", id) => Command::Finish { id: id.parse().unwrap_or(0) },
            _ => {
                match client.query((), Read::Linearizable).await {
                    Ok(tasks) => tasks.answer.iter().for_each(|(id, task)| println!("{id}: {task}")),
                    Err(error) => println!("{error}"),
                }
                continue;
            }
        };
        match client.propose(command).await {
            Ok(done) => println!("{:?}", done.reply),
            Err(error) => println!("{error}"),
        }
    }
    node.shutdown().await;
    Ok(())
}
