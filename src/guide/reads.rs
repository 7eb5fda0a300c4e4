//! Page 4: choose how fresh a read must be, and what it may cost.
//!
//! Any node can answer a query from its own state. But a node may be behind the others. So each query says how fresh the answer must be:
//!
//! | read | the answer includes | it costs |
//! |---|---|---|
//! | [`Read::Linearizable`](crate::Read::Linearizable) | everything that was acknowledged to any client before the query began | one exchange of messages between the nodes, shared by all waiting queries |
//! | [`Read::Lease`](crate::Read::Lease) | the same, if the clocks of all nodes run at nearly the same speed | a message from the node to the leader; nothing if the node is the leader |
//! | [`Read::AtLeast(index)`](crate::Read::AtLeast) | the command with this log index, and all before it | nothing, but the read waits until the node has applied that command |
//! | [`Read::Stale`](crate::Read::Stale) | what the node has at the moment, which may be old | nothing |
//! | [`Read::AsOf(index)`](crate::Read::AsOf) | the [past state](super::history) just after this record | a replay from the last snapshot before it |
//!
//! Begin with `Linearizable`. Choose another kind of read only if you have measured that your reads are too slow.
//!
//! # Read your own writes
//!
//! Every reply and every answer has a log index. Pass this log index to a later read. On any node, the answer then includes everything up
//! to this log index:
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/jobs/service.rs"));
//! use lovebird::{Read, testing::Cluster};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = Cluster::start(3, Jobs::default).await;
//! let (alice, bob) = (cluster.node(1).client(), cluster.node(2).client());
//! let added = alice.propose(Command::Add { task: "call the bank".to_owned() }).await?;
//!
//! // Node 2 first asks whether it has missed anything.
//! let jobs = bob.query((), Read::Linearizable).await?;
//! assert!(jobs.answer.contains_key(&added.index));
//!
//! // Node 2 waits until it has Alice's job, and asks nobody.
//! let jobs = bob.query((), Read::AtLeast(added.index)).await?;
//! assert!(jobs.answer.contains_key(&added.index));
//! # Ok(())
//! # }
//! ```
//!
//! # Never go back in time
//!
//! Two stale reads may go to different nodes, so the second answer may be older than the first. A [monotonic](crate::Client::monotonic)
//! handle prevents this. Such a handle remembers the highest log index that it has seen in a reply or an answer. Later reads through this
//! handle include everything up to this log index. So these reads also include the handle's own writes:
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/jobs/service.rs"));
//! # use lovebird::{Read, testing::Cluster};
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = Cluster::start(3, Jobs::default).await;
//! let client = cluster.client().monotonic();
//! let added = client.propose(Command::Add { task: "call the bank".to_owned() }).await?;
//! let jobs = client.query((), Read::Stale).await?;
//! assert!(jobs.index >= added.index);
//! assert_eq!(client.seen(), jobs.index);
//! # Ok(())
//! # }
//! ```
//!
//! To continue in another process, for example after a redirect, pass the value of [`Client::seen`](crate::Client::seen) to that process.
//! In that process, pass the value to `Read::AtLeast`.
//!
//! # If a query fails
//!
//! [`QueryError::Unavailable`](crate::QueryError::Unavailable) means that no node could answer in time. It is always safe to ask again.
//! Without a majority, `Linearizable` and `Lease` fail, and `Stale` still works.
//!
//! # Keep queries short
//!
//! While a node answers a query, it applies no commands. So ask only for the data that you need, not for the whole state. The maximum size
//! of an answer is 16 MiB.
//!
//! Next: [retry without doing things twice](super::retries).
