//! A cluster of one node, whose topic has one shard and keeps all its sales.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use lovebird::NodeBuilder;
use lovebird::topics::{Retention, Topic};

use super::{SALES, Sale};
use crate::process::{Process, free_ports};
use crate::system::Outcome;
use crate::systems::groups::{CLUSTER, await_groups};
use crate::systems::until_input_ends;

const SALES_AT_ONCE: usize = 500;

/// Arguments of the node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TopicNodeOptions {
    address: String,
    data: PathBuf,
}

pub(crate) struct Backlog {
    pub(super) address: String,
    /// The sales have the ids from 1 to this.
    pub(super) records: i64,
    pub(super) record_bytes: usize,
    pub(super) last_index: u64,
    _node: Process,
}

impl Backlog {
    /// Starts the node, and fills its topic.
    pub(crate) async fn create(data: &Path, records: u64, record_bytes: usize) -> Outcome<Backlog> {
        let [port] = free_ports()?;
        let address = format!("127.0.0.1:{port}");
        let mut command = Command::new(env::current_exe()?);
        command.args(["topic-node", &address]).arg(data);
        let node = Process::start("the node", command, &data.with_extension("log"))?;

        let topic = await_groups::<Topic<Sale>>(&address, SALES).await?;
        let records = i64::try_from(records)?;
        let mut last_index = 0;
        for first in (1..=records).step_by(SALES_AT_ONCE) {
            let ids = (first..=records).take(SALES_AT_ONCE);
            let sales: Vec<Sale> = ids.map(|id| Sale::new(id, record_bytes)).collect();
            for outcome in topic.group(0).propose_all(&sales).await? {
                last_index = outcome?.index;
            }
        }
        Ok(Backlog { address, records, record_bytes, last_index, _node: node })
    }
}

/// Runs in the node's process until its standard input ends.
pub(crate) async fn run(TopicNodeOptions { address, data }: TopicNodeOptions) -> Outcome<()> {
    let builder = NodeBuilder::only_groups()
        .topic::<Sale>(SALES, 1, Retention::forever())
        .live_feeds(lovebird::feeds::LiveFeeds::new());
    let node =
        builder.cluster(CLUSTER).id(1).listen(&address).member(1, &address).data_dir(data).start().await?;
    tokio::select! {
        stopped = node.stopped() => Err(format!("the node stopped: {stopped}").into()),
        ended = until_input_ends() => Ok(ended?),
    }
}
