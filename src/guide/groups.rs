//! Page 10: split a service into many logs.
//!
//! One log has one leader, and one thread applies it. With many *groups*, each key belongs to one group, and each group has its own log,
//! its own leader and its own state. The leaders spread over the nodes. With more nodes, the cluster holds more state and takes more
//! writes.
//!
//! **Begin with one group.** On the same few cores, many groups take *fewer* writes a second than one group. Each group sends its own
//! messages, and puts fewer commands into each entry. Groups pay off with more nodes or cores, or if `apply` is the bottleneck. They also
//! help if the state outgrows one node, or if each tenant needs its own limits.
//!
//! A service that is split into groups has a *name*, such as `points` below. Clients and operators find its groups by this name.
//!
//! # An example
//!
//! ```
//! use std::collections::BTreeMap;
//!
//! use lovebird::{Context, Keyed, NodeBuilder, Read, StateMachine};
//! use serde::{Deserialize, Serialize};
//!
//! /// The points of those customers who belong to one group.
//! #[derive(Default)]
//! struct Points(BTreeMap<String, u64>);
//!
//! #[derive(Serialize, Deserialize)]
//! struct Earn { customer: String, points: u64 }
//!
//! #[derive(Serialize, Deserialize)]
//! struct Balance { customer: String }
//!
//! impl Keyed for Earn {
//!     fn key(&self) -> &[u8] { self.customer.as_bytes() }
//! }
//!
//! impl Keyed for Balance {
//!     fn key(&self) -> &[u8] { self.customer.as_bytes() }
//! }
//!
//! impl StateMachine for Points {
//!     type Command = Earn;
//!     type Reply = u64;
//!     type Query = Balance;
//!     type Answer = u64;
//!     type Snapshot = BTreeMap<String, u64>;
//!
//!     fn apply(&mut self, _: &Context, Earn { customer, points }: Earn) -> u64 {
//!         let balance = self.0.entry(customer).or_default();
//!         *balance = balance.saturating_add(points);
//!         *balance
//!     }
//!
//!     fn query(&self, _: &Context, Balance { customer }: Balance) -> u64 {
//!         self.0.get(&customer).copied().unwrap_or(0)
//!     }
//!
//!     fn snapshot(&self, _version: u32) -> Self::Snapshot { self.0.clone() }
//!
//!     fn restore(&mut self, _version: u32, snapshot: Self::Snapshot) { self.0 = snapshot; }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data_dir = tempfile::tempdir()?;
//! # let address = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
//! // A node always has a first state machine. Use it for data that is not split, or leave it idle.
//! let node = NodeBuilder::new(Points::default)
//!     .groups("points", 16, |_group| Points::default())
//!     .replicas(3)
//!     .cluster("shop")
//!     .id(1)
//!     .member(1, &address)
//!     .listen(&address)
//!     .data_dir(data_dir.path())
//!     .start()
//!     .await?;
//! // In another process: `lovebird::connect_groups("shop", addresses, "points")`.
//! let points = node.groups::<Points>("points").await?;
//! points.propose(Earn { customer: "17".into(), points: 5 }).await?;
//! let balance = points.query(Balance { customer: "17".into() }, Read::Linearizable).await?;
//! assert_eq!(balance.answer, 5);
//! # node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! [`GroupClient::for_key`](crate::GroupClient::for_key) and [`GroupClient::group`](crate::GroupClient::group) return an ordinary
//! [`Client`](crate::Client) of one group. Use it to subscribe, to retry under a key, or to ask each group in turn.
//!
//! Each group is an ordinary state machine. So you test and simulate it alone, as on the earlier pages.
//!
//! # What you get, and what you give up
//!
//! | within one group | between groups |
//! |---|---|
//! | one order of commands, each applied once | no order, and no transactions |
//! | linearizable reads | queries to several groups see different moments |
//! | log indexes 1, 2, 3, … | indexes of different groups cannot be compared |
//! | log time never goes back | the log times of two groups may differ a little |
//!
//! So choose a key that keeps together what must change together: the customer, not the single order.
//!
//! If `apply` panics, only that group's replica stops. The node and its other groups continue. The replica starts again when you restart
//! the node. If it fails again while the group runs on other nodes, the node does not become ready. So a bad build stops a rolling restart
//! at the first node.
//!
//! # How many groups
//!
//! **The number of groups of a name never changes**, and a name cannot be deleted. [`group_of`](crate::group_of) documents the hash. Choose
//! a few groups for each node that you may ever have. A cluster has at most 4,096 groups and 256 names.
//!
//! A quiet group sends no messages and has no timers. It still takes memory on each of its nodes: see `BENCHMARKS.md`. The first command
//! after a pause takes one more round trip. The settings for snapshots and kept records apply to each group separately. So lower them if
//! you have many groups.
//!
//! # Nodes come and go
//!
//! The *directory* says which nodes hold each group, and which node should lead it. Lovebird keeps it in an internal group on all nodes.
//! It is not the data directory on disk. If it is unavailable, groups do not move, but they keep serving.
//!
//! | event | what the groups do |
//! |---|---|
//! | a node fails | its groups elect other leaders at once. No group moves |
//! | the node is back | the leaders return to it, one after the other |
//! | `lovebird add` | the node gets all groups. With [`replicas`](crate::NodeBuilder::replicas), only those that lack a replica |
//! | `lovebird rebalance` | groups and leaders spread evenly. This can be [automatic](crate::NodeBuilder::rebalance_automatically) |
//! | `lovebird remove`, `replace` | the node's groups move first, eight at a time. Then the node leaves |
//! | a lost disk is replaced | the node gets its groups again. Wait until it is [ready](crate::Node::health) before you stop another node |
//!
//! With `replicas(3)`, each group survives the loss of **one** of its three nodes, however large the cluster is. So replace a dead node
//! soon. `lovebird groups` shows the state of all groups. A group that has lost its majority for good cannot continue from its last replica
//! alone. You can restore the whole cluster from a backup, or start that group again with an empty state.
//!
//! A backup needs all groups: one group without a leader keeps it incomplete. A rescue continues from one surviving node, and keeps only
//! the groups that this node holds. `docs/groups.md` has the steps.
//!
//! # Limits for a name
//!
//! [`GroupLimits`](crate::GroupLimits) caps the commands and bytes a second, the size of the state, and the sessions. Set them with
//! [`NodeBuilder::group_limits`](crate::NodeBuilder::group_limits), and change them with `lovebird groups limit`. The leader refuses a
//! command beyond a limit before it enters the log. The caller gets a retryable [`ProposeError`](crate::ProposeError) that names the limit.
//! Queries have no such limit.
//!
//! Each group gets an equal part of the limit for the state. A group that outgrows its part refuses **all** commands, even those that
//! delete data, until an operator raises the limit.
//!
//! To give each tenant a name and limits of its own, define the state machine with 0 groups. An operator then creates names on the running
//! cluster with `lovebird groups create`, or your program does with [`Operator::arrange`](crate::Operator::arrange). Names do not separate
//! permissions: a client that may use one name may use all of them.
//!
//! # Upgrades
//!
//! Each group has its own [version](super::upgrades), which rises when all of *its* nodes support a newer one. A hold applies to one group.
//! A node refuses to start if its program lacks a state machine whose groups it holds.
//!
//! Once a cluster has groups, its nodes cannot go back to a program without them. So a cluster that has no groups yet creates none while
//! its first state machine has a hold.
//!
//! Next: [the limits](super::limits).
