//! The process of a Lovebird node that follows orders. It has the default settings.

use std::path::PathBuf;
use std::sync::Arc;

use lovebird::status::Role;
use lovebird::{Client, Node, NodeBuilder, NodeId, OnDisk, Read, Service};

use super::cluster::{FOUNDERS, WAIT_MAX};
use super::memory::{InMemory, MEMORY};
use super::orders::{LocalNode, follow};
use super::{Database, Redb, Sqlite};
use crate::service::Values;
use crate::system::Outcome;
use crate::systems::groups::CLUSTER;

/// Arguments of a node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DiskNodeOptions {
    database: String,
    id: NodeId,
    data: PathBuf,
    /// The addresses of all nodes, in the order of their ids.
    addresses: Vec<String>,
}

/// Runs in a node's process until its standard input ends.
pub(crate) async fn run(options: DiskNodeOptions) -> Outcome<()> {
    match options.database.as_str() {
        Sqlite::NAME => run_with::<Sqlite>(options).await,
        Redb::NAME => run_with::<Redb>(options).await,
        MEMORY => {
            let node = start(NodeBuilder::new(<Values>::default), options).await?;
            let local = Arc::new(InMemory { client: node.client().with_timeout(WAIT_MAX), node });
            serve(&local.node, local.clone()).await
        }
        other => Err(format!("unknown database: {other}").into()),
    }
}

async fn run_with<D: Database>(options: DiskNodeOptions) -> Outcome<()> {
    let node = start(NodeBuilder::new(|| OnDisk::new(D::default())), options).await?;
    let local = Arc::new(Local { client: node.client().with_timeout(WAIT_MAX), node });
    serve(&local.node, local.clone()).await
}

async fn start<S: Service>(builder: NodeBuilder<S>, options: DiskNodeOptions) -> Outcome<Node<S>> {
    let (place, founders) = (usize::try_from(options.id - 1)?, &options.addresses[..FOUNDERS]);
    let builder = builder
        .cluster(CLUSTER)
        .id(options.id)
        .listen(options.addresses[place].clone())
        .data_dir(options.data);
    let builder = match place < FOUNDERS {
        true => (1..).zip(founders).fold(builder, |builder, (id, address)| builder.member(id, address)),
        false => builder.join(founders),
    };
    Ok(builder.start().await?)
}

async fn serve<S: Service>(node: &Node<S>, local: Arc<impl LocalNode>) -> Outcome<()> {
    tokio::select! {
        stopped = node.stopped() => {
            eprintln!("the node stopped: {stopped}");
            // Returning would wait for the thread that reads the next order.
            std::process::exit(1)
        }
        ended = follow(local) => ended,
    }
}

struct Local<D: Database> {
    node: Node<OnDisk<D>>,
    client: Client<OnDisk<D>>,
}

impl<D: Database> LocalNode for Local<D> {
    async fn leads(&self) -> Outcome<bool> {
        Ok(self.node.status().role == Role::Leader)
    }

    async fn create(&self) -> Outcome<()> {
        D::check(self.client.propose(D::create()).await?.reply)
    }

    async fn has(&self, id: u64) -> Outcome<bool> {
        let found = self.client.query(D::select(id), Read::Linearizable).await?;
        // The client may have asked another node.
        Ok(self.node.status().applied >= found.index && D::value_in(found.answer)?.is_some())
    }

    async fn count(&self) -> Outcome<u64> {
        D::count_in(self.client.query(D::count(), Read::Stale).await?.answer)
    }

    async fn insert(&self, id: u64, value: Vec<u8>) -> Outcome<()> {
        D::check(self.client.propose(D::insert(id, value)).await?.reply)
    }
}
