//! The measured feeds. All of them read the groups `values` of a [`GroupCluster`], with the default settings.

mod tally;
mod journal;

use std::path::{Path, PathBuf};
use std::process::Command;

use lovebird::feeds::{Feed, commands, events};
use lovebird::{NodeBuilder, NodeId};

use super::groups::CLUSTER;
use super::{GroupCluster, VALUES, until_input_ends};
use crate::process::Process;
use crate::service::Values;
use crate::system::Outcome;
use journal::JournalSink;
pub(crate) use journal::{Delivery, Journal};
pub(crate) use tally::Tally;

/// A feed of commands into a [`Journal`].
pub(crate) const JOURNAL: &str = "journal";

/// A feed that copies each command into [`COPIES`].
pub(crate) const LINK: &str = "link";

/// A feed of events to a function that does nothing.
pub(crate) const EVENTS: &str = "events";

/// The name of one group, whose state machine is a [`Tally`].
pub(crate) const COPIES: &str = "copies";

/// Adds the feed with this name to a node. `dir` is the directory of the whole cluster.
pub(super) fn add(builder: NodeBuilder<Values>, name: &str, dir: &Path, node: NodeId) -> NodeBuilder<Values> {
    match name {
        LINK => builder
            .groups(COPIES, 1, |_| Tally::default())
            .feed(commands::<Values>(VALUES).link::<Tally, _>(name, COPIES, Some)),
        EVENTS => builder.feed(events::<Values, u64>(VALUES).at_least_once(name, |_, _| async { Ok(()) })),
        _ => builder.feed(into_journal(name, dir, Some(node))),
    }
}

fn into_journal(name: &str, dir: &Path, node: Option<NodeId>) -> Feed {
    commands::<Values>(VALUES).exactly_once(name, JournalSink { dir: dir.to_owned(), node })
}

/// Arguments of a process that runs one feed into a [`Journal`], and is no node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct FeedOptions {
    #[arg(long)]
    name: String,
    #[arg(long)]
    journals: PathBuf,
    #[arg(long = "address")]
    addresses: Vec<String>,
}

/// Starts such a process.
pub(crate) fn start_outside(cluster: &GroupCluster, name: &str) -> Outcome<Process> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["feed", "--name", name, "--journals"]).arg(cluster.dir());
    command.args(cluster.addresses().iter().flat_map(|address| ["--address", address]));
    Process::start(name, command, &cluster.dir().join(format!("{name}.log")))
}

/// Runs in a feed's process until its standard input ends.
pub(crate) async fn run(options: FeedOptions) -> Outcome<()> {
    let feed = into_journal(&options.name, &options.journals, None);
    tokio::select! {
        error = lovebird::feeds::run(CLUSTER, options.addresses, [feed]) => Err(error.into()),
        ended = until_input_ends() => Ok(ended?),
    }
}
