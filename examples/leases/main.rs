//! Leases and a lottery, on three nodes in one process. The example shows a state machine that needs a clock, a timer and random numbers.
//!
//! `cargo run --example leases` prints a few commands and their replies, deletes its data and exits. `service.rs` holds the
//! service.

#![forbid(unsafe_code)]
#![allow(unreachable_pub, missing_docs)]

mod service;

use std::error::Error;
use std::time::{Duration, SystemTime};

use lovebird::{Node, NodeBuilder, Read};
use service::{Command, Leases, Reply};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    // The system chooses three free ports.
    let listeners: Vec<_> =
        (0..3).map(|_| std::net::TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let addresses: Vec<String> =
        listeners.iter().map(|l| Ok(l.local_addr()?.to_string())).collect::<std::io::Result<_>>()?;
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        let builder = NodeBuilder::new(Leases::default)
            .recommended()
            .follow_clock_jumps(std::time::Duration::from_hours(24))
            .cluster("leases")
            .id(id)
            .members((1..).zip(&addresses))
            .listener(listener)
            .data_dir(directory.path().join(id.to_string()));
        nodes.push(builder.start().await?);
    }
    run_demo(&nodes).await?;
    for node in nodes {
        node.shutdown().await;
    }
    Ok(())
}

async fn run_demo(nodes: &[Node<Leases>]) -> Result<(), Box<dyn Error>> {
    let acquire = |holder: &str, seconds| Command::Acquire {
        lease: "printer".to_owned(),
        holder: holder.to_owned(),
        duration: Duration::from_secs(seconds),
    };
    let (alice, bob) = (nodes[0].client(), nodes[1].client());
    let granted = alice.propose(acquire("alice", 1)).await?;
    println!("record {}: alice asks for the printer: {}", granted.index, describe(&granted.reply));
    let refused = bob.propose(acquire("bob", 60)).await?;
    println!("record {}: bob asks for the printer: {}", refused.index, describe(&refused.reply));
    // A lease ends only with a record: a release or a wake. So Bob follows the log, and looks at the lease after each record.
    let mut log = bob.subscribe(granted.index + 1);
    let ended = loop {
        log.next().await?;
        let read = bob.query("printer".to_owned(), Read::AtLeast(log.next_index() - 1)).await?;
        if read.answer.is_none() {
            break read.index;
        }
    };
    println!("record {ended}: a timer ends the lease, and bob is told");
    let granted = bob.propose(acquire("bob", 60)).await?;
    println!("record {}: bob asks again: {}", granted.index, describe(&granted.reply));
    for node in nodes {
        let read = node.client().query("printer".to_owned(), Read::AtLeast(granted.index)).await?;
        let held = read.answer.ok_or("the lease is gone")?;
        println!("node {}: the printer is leased to {}, token {}", node.status().id, held.holder, held.token);
    }
    for holder in ["alice", "bob", "carol"] {
        alice.propose(Command::Enter { holder: holder.to_owned() }).await?;
    }
    let drawn = bob.propose(Command::Draw).await?;
    println!("record {}: a draw among alice, bob and carol: {}", drawn.index, describe(&drawn.reply));
    let released =
        bob.propose(Command::Release { lease: "printer".to_owned(), holder: "bob".to_owned() }).await?;
    println!("record {}: bob releases the printer", released.index);
    Ok(())
}

fn describe(reply: &Reply) -> String {
    match reply {
        Reply::Granted { until, token } => {
            let left = until.duration_since(SystemTime::now()).unwrap_or_default();
            format!("granted for {} ms, token {token}", left.as_millis())
        }
        Reply::Held { by, .. } => format!("refused, {by} has the lease"),
        Reply::Done => "done".to_owned(),
        Reply::Drawn(Some(holder)) => holder.clone(),
        Reply::Drawn(None) => "no participants".to_owned(),
    }
}
