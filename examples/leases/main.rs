//! Leases and a lottery, on three nodes in one process. The example shows a state machine that needs a clock, a timer and random numbers.
//!
//! `cargo run --example leases` prints a few commands and their replies, deletes its data and exits. `service.rs` holds the
//! service.

#![forbid(unsafe_code)]
#![allow(unreachable_pub, missing_docs)]

mod service;

use std::error::Error;
use std::time::Duration;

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
    let printer = || "printer".to_owned();
    let acquire = |seconds| Command::Acquire { lease: printer(), duration: Duration::from_secs(seconds) };
    let (alice, bob) = (nodes[0].client(), nodes[1].client());
    let granted = alice.propose(acquire(1)).await?;
    println!("record {}: alice asks for the printer: {}", granted.index, describe(&granted.reply));
    let refused = bob.propose(acquire(60)).await?;
    println!("record {}: bob asks for the printer: {}", refused.index, describe(&refused.reply));
    let ended = bob.wait("printer", printer(), Option::is_none).await?;
    println!("record {}: a timer ends the lease, and bob is told", ended.index);
    let granted = bob.propose(acquire(60)).await?;
    println!("record {}: bob asks again: {}", granted.index, describe(&granted.reply));
    let Reply::Granted { token } = granted.reply else { return Err("bob does not get the lease".into()) };
    let renewed = bob.propose(Command::Renew { lease: printer(), token }).await?;
    println!("record {}: bob renews the lease: {}", renewed.index, describe(&renewed.reply));
    for node in nodes {
        let read = node.client().query(printer(), Read::AtLeast(granted.index)).await?;
        println!(
            "node {}: the printer is leased, token {}",
            node.status().id,
            read.answer.ok_or("the lease is gone")?
        );
    }
    for holder in ["alice", "bob", "carol"] {
        alice.propose(Command::Enter { holder: holder.to_owned() }).await?;
    }
    let drawn = bob.propose(Command::Draw).await?;
    println!("record {}: a draw among alice, bob and carol: {}", drawn.index, describe(&drawn.reply));
    let released = bob.propose(Command::Release { lease: printer(), token }).await?;
    println!("record {}: bob releases the printer", released.index);
    Ok(())
}

fn describe(reply: &Reply) -> String {
    match reply {
        Reply::Granted { token } => format!("granted, token {token}"),
        Reply::Refused => "refused".to_owned(),
        Reply::Done => "done".to_owned(),
        Reply::Drawn(Some(holder)) => holder.clone(),
        Reply::Drawn(None) => "no participants".to_owned(),
    }
}
