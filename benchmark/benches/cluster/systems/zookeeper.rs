//! ZooKeeper: three servers that replicate with atomic broadcast (Zab). A client has a session, in which requests and replies keep their
//! order.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use zookeeper_client::{Acls, CreateMode, Error};

use super::nodes::{Nodes, Start, bounded, command, find, until_it_serves};
use crate::process::free_ports;
use crate::system::{Client, Facts, Freshness, Outcome, System, Target};

/// Possible paths of the program's jar file. In Debian's package, the manifest of this file lists the program's dependencies.
const JARS: [&str; 2] = ["/usr/share/java/zookeeper.jar", "/usr/share/zookeeper/zookeeper.jar"];

/// Path of the library that prints the server's log. Without this file, the server works, but logs nothing.
const LOGGING_JAR: &str = "/usr/share/java/slf4j-simple.jar";

/// The heap size from ZooKeeper's own start script.
const HEAP: &str = "-Xmx1000m";

/// Session timeout. It is so long that even a busy server does not end a session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Three servers with default settings: they sync the log before they acknowledge a write.
#[derive(Debug)]
pub(crate) struct ZooKeeper {
    nodes: Nodes,
    /// Addresses for clients.
    addresses: [String; 3],
    version: String,
}

impl ZooKeeper {
    /// Whether the program and Java are installed.
    pub(super) fn installed() -> bool {
        find("java").is_some() && jar().is_ok()
    }

    /// Starts the servers below `dir` and waits until they serve.
    pub(super) async fn start(dir: &Path) -> Outcome<ZooKeeper> {
        let [a, b, c, quorum @ ..] = free_ports::<9>()?;
        let addresses = [a, b, c].map(|port| format!("127.0.0.1:{port}"));
        let mut servers = String::new();
        for (place, ports) in quorum.chunks(2).enumerate() {
            // Each server needs two ports. Followers connect to the leader's first port, and elections use the second port.
            writeln!(servers, "server.{}=127.0.0.1:{}:{}", place + 1, ports[0], ports[1])?;
        }
        let mut commands = Vec::new();
        for (place, port) in [a, b, c].into_iter().enumerate() {
            let data = dir.join(format!("zookeeper-{}", place + 1));
            fs::create_dir(&data)?;
            fs::write(data.join("myid"), (place + 1).to_string())?;
            let file = data.join("zoo.cfg");
            fs::write(&file, configuration(&data, port, &servers))?;
            let mut command = command("java")?;
            command.args(["-cp", &format!("{}:{LOGGING_JAR}", jar()?), HEAP]);
            command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
            command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(file);
            commands.push(command);
        }
        let nodes = Nodes::start("zookeeper", commands, dir)?;
        until_it_serves(ZooKeeper { nodes, addresses, version: String::new() }).await
    }

    /// The status of the server at this position.
    async fn status(&self, place: usize) -> Outcome<String> {
        bounded(async {
            let mut stream = TcpStream::connect(&self.addresses[place]).await?;
            stream.write_all(b"srvr").await?;
            let mut status = String::new();
            stream.read_to_string(&mut status).await?;
            Outcome::Ok(status)
        })
        .await
    }

    /// Position of the server that reports itself as the leader.
    async fn leader(&self) -> Outcome<usize> {
        for place in 0..self.addresses.len() {
            if self.status(place).await?.contains("Mode: leader") {
                return Ok(place);
            }
        }
        Err("no server of ZooKeeper leads".into())
    }
}

/// Path of the server's jar file.
fn jar() -> Outcome<&'static str> {
    JARS.into_iter().find(|jar| Path::new(jar).is_file()).ok_or_else(|| "ZooKeeper is not installed".into())
}

/// The configuration of a server. The time limits are from ZooKeeper's example, and the number of connections is not limited.
fn configuration(data: &Path, port: u16, servers: &str) -> String {
    format!(
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={}\nclientPortAddress=127.0.0.1\nclientPort={port}\n\
         maxClientCnxns=0\nadmin.enableServer=false\n4lw.commands.whitelist=srvr\n{servers}",
        data.display()
    )
}

impl Start for ZooKeeper {
    fn nodes(&mut self) -> &mut Nodes {
        &mut self.nodes
    }

    async fn prepare(&mut self) -> Outcome<()> {
        let status = self.status(0).await?;
        let version =
            status.strip_prefix("Zookeeper version: ").and_then(|rest| rest.split(['-', ',']).next());
        self.version = version.ok_or_else(|| format!("a server of ZooKeeper says {status:?}"))?.to_owned();
        Ok(())
    }
}

impl System for ZooKeeper {
    type Client = Handle;

    fn facts(&self) -> Facts {
        Facts { name: format!("ZooKeeper {}", self.version), acknowledges: "synced by two of three" }
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.ids()
    }

    async fn connect(&self, place: Target) -> Outcome<Handle> {
        let place = place.among(self.addresses.len(), self.leader()).await?;
        let connector = zookeeper_client::Client::connector().with_session_timeout(SESSION_TIMEOUT);
        Ok(Handle(Arc::new(bounded(connector.connect(&self.addresses[place])).await?)))
    }
}

/// A session with one server. Clones share it. It sends requests in order, without waiting for earlier replies.
#[derive(Clone)]
pub(crate) struct Handle(Arc<zookeeper_client::Client>);

impl Client for Handle {
    /// ZooKeeper stores each key in a znode. The first write of a key fails, because its znode does not exist yet. Then a second request
    /// creates the znode with the value. This is cheaper than remembering which znodes exist.
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        let path = path(key);
        match bounded(self.0.set_data(&path, &value, None)).await {
            Err(error) if error.downcast_ref() == Some(&Error::NoNode) => {
                let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
                bounded(self.0.create(&path, &value, &options)).await?;
            }
            outcome => {
                outcome?;
            }
        }
        Ok(())
    }

    /// A session never goes back to an older state. For a fresher read, the client first asks the server to catch up with the leader
    /// (`sync`). The server answers the read only after it has caught up. ZooKeeper has no fresher read. But this read is not linearizable,
    /// because the leader does not check that it still leads (ZOOKEEPER-1675).
    async fn read(&self, key: u32, _: Freshness) -> Outcome<Option<Bytes>> {
        let path = path(key);
        let found = bounded(async {
            // Requests are sent in the order of these calls, not in the order of the `await`s.
            let synced = self.0.sync(&path);
            let found = self.0.get_data(&path);
            synced.await?;
            match found.await {
                Err(Error::NoNode) => Ok(None),
                found => found.map(|(bytes, _)| Some(Bytes::from(bytes))),
            }
        });
        found.await
    }
}

fn path(key: u32) -> String {
    format!("/{key}")
}
