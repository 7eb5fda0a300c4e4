//! The measured topics, tables and jobs, and the port for Kafka's clients. Each name has one group, and the default settings.

use bytes::Bytes;
use lovebird::NodeBuilder;
use lovebird::feeds::commands;
use lovebird::jobs::{JobClient, JobVersion};
use lovebird::tables::Table;
use lovebird::topics::{Retention, Topic};
use lovebird_kafka::{BoundPort, Offsets, Port};

use super::GroupCluster;
use super::feeds::{COPIES, LINK, Tally};
use super::groups::{CLUSTER, WAIT_MAX};
use crate::service::{Put, Values};
use crate::system::Outcome;

pub(crate) const TOPIC: &str = "topic";
pub(crate) const TABLES: [&str; 2] = ["once", "often"];
pub(crate) const JOB: &str = "tally";

pub(crate) type Rows = Table<u64, Bytes>;

/// What the nodes of a [`GroupCluster`] have besides `values`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Setup {
    /// A topic of [`Put`].
    Topic,
    /// Two tables.
    Tables,
    /// A topic of [`Put`]. A link and three versions of a job each read it into a [`Tally`].
    Job,
    /// A topic of strings, and the port.
    Kafka,
}

impl Setup {
    pub(super) fn add(self, builder: NodeBuilder<Values>) -> NodeBuilder<Values> {
        match self {
            Setup::Topic => builder.topic::<Put>(TOPIC, 1, Retention::forever()),
            Setup::Tables => {
                TABLES.into_iter().fold(builder, |builder, name| builder.groups(name, 1, |_| Rows::default()))
            }
            Setup::Job => {
                let source = || commands::<Topic<Put>>(TOPIC);
                let version = |number| {
                    JobVersion::new(JOB, number, 1, Tally::default)
                        .stream_by_log_time(source(), |_, put| Some(put))
                };
                let builder = (1..=3).map(version).fold(Setup::Topic.add(builder), NodeBuilder::job);
                builder
                    .groups(COPIES, 1, |_| Tally::default())
                    .feed(source().link::<Tally, _>(LINK, COPIES, Some))
            }
            Setup::Kafka => {
                builder
                    .topic::<String>(TOPIC, 1, Retention::forever())
                    .groups(Offsets::NAME, 1, |_| Offsets::default())
            }
        }
    }

    /// The names that must exist before a measurement begins.
    pub(super) fn names(self) -> Vec<String> {
        match self {
            Setup::Topic => vec![TOPIC.to_owned()],
            Setup::Kafka => [TOPIC, Offsets::NAME].map(String::from).into(),
            Setup::Tables => TABLES.map(String::from).into(),
            Setup::Job => (1..=3).map(version_name).chain([TOPIC, COPIES].map(String::from)).collect(),
        }
    }
}

/// The name of a version's group. The name of its input begins with it.
pub(crate) fn version_name(number: u32) -> String {
    format!("{JOB}.v{number}")
}

pub(crate) fn version_client(cluster: &GroupCluster, number: u32) -> JobClient<Tally> {
    let groups = lovebird::lazy_groups(CLUSTER, cluster.addresses(), JOB).with_timeout(WAIT_MAX);
    JobClient::new(groups).version(number)
}

/// Opens a node's port for Kafka's clients.
pub(super) async fn bind_kafka(address: &str) -> Outcome<BoundPort> {
    Ok(Port::new().topic(lovebird_kafka::commands::<Topic<String>>(TOPIC)).bind(address).await?)
}
