//! Redis: one process that syncs its log before it answers. It shows the cost of a system without replicas.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd};

use super::nodes::{Nodes, Start, bounded, command, find, until_it_serves};
use crate::process::free_ports;
use crate::system::{Client, Facts, Freshness, Outcome, System, Target};

const PROGRAM: &str = "redis-server";

/// Maximum number of calls in the queue of the connection. With the default of 50, most callers would have to wait for a place in the
/// queue.
const CALLS_WAITING_MAX: usize = 4_096;

/// One node.
#[derive(Debug)]
pub(crate) struct Redis {
    nodes: Nodes,
    port: u16,
    version: String,
}

impl Redis {
    /// Whether the program is installed.
    pub(super) fn installed() -> bool {
        find(PROGRAM).is_some()
    }

    /// Starts the node below `dir` and waits until it serves.
    pub(super) async fn start(dir: &Path) -> Outcome<Redis> {
        let [port] = free_ports()?;
        let data = dir.join("redis-1");
        std::fs::create_dir(&data)?;
        let mut command = command(PROGRAM)?;
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir"]).arg(data);
        // Syncs the log before each answer and takes no snapshots.
        command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
        let nodes = Nodes::start("redis", vec![command], dir)?;
        until_it_serves(Redis { nodes, port, version: String::new() }).await
    }

    async fn connection(&self) -> Outcome<MultiplexedConnection> {
        let client = redis::Client::open(("127.0.0.1", self.port))?;
        // There is no response timeout, because the benchmark has its own timeout for each call.
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(Duration::from_secs(1)))
            .set_response_timeout(None)
            .set_pipeline_buffer_size(CALLS_WAITING_MAX);
        Ok(client.get_multiplexed_async_connection_with_config(&config).await?)
    }
}

impl Start for Redis {
    fn nodes(&mut self) -> &mut Nodes {
        &mut self.nodes
    }

    async fn prepare(&mut self) -> Outcome<()> {
        let mut connection = self.connection().await?;
        let about: String = bounded(redis::cmd("INFO").arg("server").query_async(&mut connection)).await?;
        let version = about.lines().find_map(|line| line.strip_prefix("redis_version:"));
        self.version = version.ok_or("Redis does not say which version it is")?.to_owned();
        Ok(())
    }
}

impl System for Redis {
    type Client = Handle;

    fn facts(&self) -> Facts {
        Facts { name: format!("Redis {}", self.version), acknowledges: "one copy, synced" }
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.ids()
    }

    async fn connect(&self, _: Target) -> Outcome<Handle> {
        Ok(Handle(self.connection().await?))
    }
}

/// A connection. Clones share it. It sends commands without waiting for earlier replies.
#[derive(Clone)]
pub(crate) struct Handle(MultiplexedConnection);

impl Client for Handle {
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        let mut connection = self.0.clone();
        bounded(Cmd::set(key, &value[..]).exec_async(&mut connection)).await
    }

    /// There is only one copy, so every read sees the newest state.
    async fn read(&self, key: u32, _: Freshness) -> Outcome<Option<Bytes>> {
        let mut connection = self.0.clone();
        let found: Option<Vec<u8>> = bounded(Cmd::get(key).query_async(&mut connection)).await?;
        Ok(found.map(Bytes::from))
    }
}
