//! The process that runs one feed from the topic into PostgreSQL. It does nothing else, so its peak of memory is that of the load.

use std::env;
use std::path::Path;
use std::process::Command;

use lovebird::feeds::{self, Feed};
use lovebird::topics::Topic;
use lovebird_postgres::{Load, Postgres, params};

use super::{SALES, Sale};
use crate::process::Process;
use crate::system::Outcome;
use crate::systems::groups::CLUSTER;
use crate::systems::until_input_ends;

/// Fills the same columns as the automatic load.
const INSERT: &str = "INSERT INTO sales (id, customer, cents, note, _feed, _shard, _index, _item, _time)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)";

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum SinkKind {
    Automatic,
    HandWritten,
}

impl SinkKind {
    /// The name in the tables and on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            SinkKind::Automatic => "automatic",
            SinkKind::HandWritten => "hand-written",
        }
    }
}

/// Arguments of the loader.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LoaderOptions {
    pub(super) sink: SinkKind,
    pub(super) feed: String,
    pub(super) node: String,
    pub(super) postgres: String,
}

impl LoaderOptions {
    pub(super) fn start(&self, log: &Path) -> Outcome<Process> {
        let mut command = Command::new(env::current_exe()?);
        command.args(["loader", self.sink.name(), &self.feed, &self.node, &self.postgres]);
        Process::start("the loader", command, log)
    }

    fn declare(&self) -> Feed {
        let sales = feeds::commands::<Topic<Sale>>(SALES);
        let feed = match self.sink {
            SinkKind::Automatic => Load::new(&self.postgres, SALES).records(&self.feed, sales),
            SinkKind::HandWritten => sales.exactly_once(&self.feed, self.hand_written()),
        };
        // Each load brings the same records to the same table, which was emptied before.
        feed.allow_repeats()
    }

    fn hand_written(&self) -> Postgres<Sale> {
        let feed = self.feed.clone();
        Postgres::new(&self.postgres, move |db, item, Sale { id, customer, cents, note }| {
            let shard = i64::from(item.group());
            let index = item.index() as i64;
            let number = i64::from(item.number());
            db.execute(
                INSERT,
                params![id, customer, cents, note, feed.clone(), shard, index, number, item.time()],
            );
        })
    }
}

/// Runs in the loader's process until its standard input ends.
pub(crate) async fn run(options: LoaderOptions) -> Outcome<()> {
    tokio::select! {
        error = feeds::run(CLUSTER, [&options.node], [options.declare()]) => Err(error.into()),
        ended = until_input_ends() => Ok(ended?),
    }
}
