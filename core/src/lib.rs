//! Lovebird's core: the interfaces that users and other crates implement, and the engine that runs them.
//!
//! **This crate is internal.** Its interface may change in any release, so depend on the crate `lovebird` instead.
//!
//! # Where things are
//!
//! | folder | content |
//! |---|---|
//! | `collections` | a map and a sort that generate little code |
//! | [`service`] | the traits that users implement: state machines in both models, in memory or on disk |
//! | [`mod@format`] | the data in the log, on the network and on disk: identities, records, entries, versions, the directory of the groups |
//! | [`session`] | exactly-once commands: the rules and the table of sessions |
//! | [`ports`] | interfaces to runtime, log, snapshots, metadata and network. A simulator replaces their implementations |
//! | [`client`] | handles to propose commands, ask queries, wait, subscribe to the log and operate a cluster |
//! | `write` | the path of a command through a node: stream, queue, leader, log. The leader also writes wakes |
//! | `read` | the path of a query through a node, subscriptions, the keys of events, and questions about the history |
//! | `replica` | the state machine, how far it has applied the log, and the interpreter of the log |
//! | `peers` | the other nodes: their addresses, their cluster, their pulses, and the check for older copies of data directories |
//! | [`history`] | replays of past states, and how much history a node keeps |
//! | `raft` | the adapters for openraft; log time; taking, fetching and receiving snapshots |
//! | `members` | changes of the members and of the versions, and handing over leadership |
//! | [`formation`] | how nodes form a cluster, and the checks before a node may take part |
//! | `repair` | mends damaged files with copies from the other nodes |
//! | `audit` | replicas compare their replies and events, and replays judge a difference |
//! | `instance` | one group as it runs on one node: builds its parts, supervises them, and ends them |
//! | [`groups`] | many groups on one node: the directory, moves, pulses and sleep |
//! | `reshape` | makes the snapshots of new groups from those of old ones, without a node |
//! | [`node`] | the handle of a node. Opens and stops its instances, answers its calls, and takes its samples |
//! | [`monitoring`] | metrics, log lines about troubles, the watch on a node, and spans |
//! | [`mod@error`] | the errors that users see, with their HTTP statuses and gRPC codes |
//!
//! A folder imports only from folders that come earlier in the list in `tests/rules/layers.rs`. This crate does not use files and sockets itself:
//! see `lovebird-storage` and `lovebird-transport`.
//!
//! # The path of a command
//!
//! 1. The client encodes the command and gives the command a number in the client's [`session`]. While a message is in flight, the client
//!    collects new commands for the next message.
//! 2. A follower forwards commands to the leader on one stream. Each message contains many commands.
//! 3. The leader drops commands that are in the log already. In the [`service::primary_backup`] model, the leader executes the new commands
//!    on its own copy of the state. The leader makes **one [`entry`](mod@format::entry) of the whole batch** and hands it to consensus. If
//!    an earlier entry of the same leader is missing or was ignored, replicas ignore this entry, too. The [`format::fence`] describes this
//!    rule.
//! 4. The log engine gives the batch its log indexes and appends it with one write and one sync. Meanwhile the followers receive the
//!    same bytes.
//! 5. The entry is committed once a majority holds it durably. Every replica applies the records of the entry in order, by default on a
//!    separate thread, and keeps the replies for retries.
//! 6. The leader sends all replies of the batch in one message. Each caller learns the log index of its command. If anything fails on the
//!    way, the client sends the command again.
//! 7. Subscribers receive the same bytes once the node has applied them.
//!
//! # The path of a timer
//!
//! 1. After each entry, the replica asks the service for the time of its next wake.
//! 2. When log time reaches this time, the leader waits until its entries in flight are applied. One of them may cancel the timer.
//! 3. If the timer is still due, the leader writes a *wake*: a record without a command. Every replica calls `wake` at this record.
//!
//! # The path of a query
//!
//! 1. The client encodes the query and sends it to the node that it prefers. While a message is in flight, the client collects new queries
//!    for the next message. If the stream breaks or the node is silent, the client asks another node.
//! 2. The node makes sure that its state is as fresh as the queries ask. One check is enough for the whole message.
//! 3. If several queries can be answered now, the node answers all of them with one access to the state. The node answers the other queries
//!    later. A query never delays another query.
//!
//! # Invariants
//!
//! - A node acknowledges a command only after a majority holds it durably.
//! - A command of a session enters the log at most once, and every retry gets the first reply.
//! - A client gets the error "not committed" only if the command is certainly not committed. Otherwise it gets the error "outcome unknown".
//! - A linearizable query sees everything that was acknowledged before the query began.
//! - Log indexes count records: 1, 2, 3, … without gaps. A record has the same log index on every replica. Raft indexes count entries, and
//!   only `raft` and the log engine use them.
//! - Each command is encoded only once, by the client. (In the primary-backup model, the client encodes its request, and the primary
//!   encodes the resulting command.) The leader decodes each command before it writes the command to the log. So the log never holds a
//!   command that the leader cannot read.
//! - The log says which version of the rules applies to each record ([`versions`](mod@format::versions)). So replaying the log always gives
//!   the same state.
//! - Log time never goes back. It advances at the speed of real time, even if the wall clock of a node is wrong.
//! - The log holds a wake only where a timer of the service is due.
//! - A batch never waits for a fixed time to collect more commands.
//! - After a node was shut down, it never writes to its directory again, even if the program still holds a handle to the node.
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod setters;
#[doc(hidden)]
pub mod collections;
pub mod service;
pub mod format;
pub mod session;
pub mod ports;
pub mod client;
mod write;
mod read;
mod replica;
mod peers;
pub mod history;
mod raft;
mod members;
pub mod formation;
#[doc(hidden)]
pub mod repair;
mod audit;
mod instance;
pub mod groups;
#[doc(hidden)]
pub mod reshape;
pub mod node;
pub mod monitoring;
pub mod error;

// For the simulator: `sometimes` marks situations that the simulated runs should reach. `planted` contains bugs that the simulator must
// find.
pub use lovebird_sometimes::{self as sometimes, sometimes};
#[doc(hidden)]
pub mod planted;

#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod testing;
