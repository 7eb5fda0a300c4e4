//! Kafka's protocol, for reading: a name is a topic, a group is a partition, and a record is a message. The guide is
//! `lovebird::guide::kafka`. `lovebird::serve` opens this port with `--kafka`. Any other program does this on each node:
//!
//! ```no_run
//! # use lovebird_core::{node::Node, service::NoService as Seats};
//! # async fn example(node: Node<Seats>) -> std::io::Result<()> {
//! use lovebird_kafka::{Port, commands, events};
//!
//! let port = Port::new().topic(commands::<Seats>("seats")).topic(events::<Seats, String>("seats").keyed());
//! port.bind("127.0.0.1:9092").await?.serve(&node);
//! # Ok(())
//! # }
//! ```
//!
//! Clients can join consumer groups and commit offsets if all nodes also have the group of [`Offsets`].
//!
//! | module | job |
//! |---|---|
//! | `topic`, `live`, `port` | what a program declares |
//! | `listener`, `connection` | callers, limits, and the loop over one connection's requests |
//! | `drain` | sends the clients to other nodes during a shutdown |
//! | `wire` | the bytes of requests, responses and messages |
//! | `broker` | finds topics, partitions and the other nodes' ports |
//! | `outages` | keeps a shard that is down from delaying the others |
//! | `metadata`, `seek`, `fetch`, `commits`, `configs`, `refusals` | the responses |
//! | `groups` | consumer groups |
//! | `compaction` | the rows of a table in place of purged records |
//! | `epochs` | tells a client where a restore has forked a log |
//! | `cursor` | one connection's place in one partition |
//! | `offsets` | the state machine with the committed offsets, among which `groups` stores its members |
//!
//! # Invariants
//!
//! - An offset follows from the log index alone. So every node serves every partition, and a partition's leader is only advice.
//! - The high watermark comes from the group's leader, or from a replica that has caught up with it during the request.
//! - No message is skipped silently. One that has no JSON is an error at its offset.
#![cfg(not(madsim))]
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod topic;
mod live;
mod port;
mod listener;
mod connection;
mod drain;
mod wire;
mod broker;
mod peers;
mod outages;
mod metadata;
#[doc(hidden)]
pub mod reshape;
mod seek;
mod epochs;
mod fetch;
mod commits;
mod groups;
mod configs;
mod compaction;
mod refusals;
mod cursor;
mod offsets;

pub use live::LiveTopics;
pub use offsets::Offsets;
pub use port::{BoundPort, Port};
pub use topic::{Messages, commands, events, table};
