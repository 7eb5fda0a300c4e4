//! A node of hiqlite that syncs its log before each acknowledgement. All other settings are the defaults.
//!
//! The arguments are its id, its data directory, and two addresses for each node: one for Raft, and one for the API.
#![forbid(unsafe_code)]

#[path = "../benches/cluster/systems/on_disk/orders.rs"]
mod orders;

use std::sync::Arc;

use hiqlite::{Client, LogSync, Node, NodeConfig, Param};

use orders::{COUNT, CREATE, INSERT, LocalNode, Outcome, SELECT};

/// hiqlite demands a secret. The nodes listen only on the loopback interface.
const SECRET: &str = "only for the benchmark";

impl LocalNode for Client {
    async fn leads(&self) -> Outcome<bool> {
        let metrics = self.metrics_db().await?;
        let voters = metrics.membership_config.membership().get_joint_config();
        Ok(metrics.current_leader == Some(metrics.id) && voters.iter().all(|voters| voters.len() >= 3))
    }

    async fn create(&self) -> Outcome<()> {
        self.execute(CREATE, Vec::new()).await?;
        Ok(())
    }

    async fn has(&self, id: u64) -> Outcome<bool> {
        Ok(!self.query_raw(SELECT, vec![Param::from(i64::try_from(id)?)]).await?.is_empty())
    }

    async fn count(&self) -> Outcome<u64> {
        let count: i64 = self.query_raw_one(COUNT, Vec::new()).await?.get("n");
        Ok(count.try_into()?)
    }

    async fn insert(&self, id: u64, value: Vec<u8>) -> Outcome<()> {
        self.execute(INSERT, vec![Param::from(i64::try_from(id)?), Param::from(value)]).await?;
        Ok(())
    }
}

async fn run() -> Outcome<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [id, data, addresses @ ..] = &arguments[..] else { return Err("usage: ID DATA ADDRESS…".into()) };
    let nodes = (1..).zip(addresses.as_chunks().0);
    // Fewer snapshots and larger messages than its defaults make it faster here. A larger `wal_size` makes it slower.
    let mut raft_config = NodeConfig::default_raft_config(100_000);
    raft_config.max_payload_entries = 1024;
    let config = NodeConfig {
        node_id: id.parse()?,
        nodes: nodes
            .map(|(id, [raft, api])| Node { id, addr_raft: raft.clone(), addr_api: api.clone() })
            .collect(),
        listen_addr_api: "127.0.0.1".into(),
        listen_addr_raft: "127.0.0.1".into(),
        data_dir: data.clone().into(),
        secret_raft: SECRET.to_owned(),
        secret_api: SECRET.to_owned(),
        wal_sync: LogSync::Immediate,
        raft_config,
        ..NodeConfig::default()
    };
    std::fs::create_dir_all(data)?;
    orders::follow(Arc::new(hiqlite::start_node(config).await?)).await
}

#[tokio::main]
async fn main() {
    let outcome = run().await.inspect_err(|error| eprintln!("{error}"));
    // Returning would wait for hiqlite's blocking tasks.
    std::process::exit(outcome.is_err().into());
}
