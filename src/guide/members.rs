//! Page 7: add and remove nodes, replace a lost disk, and make backups.
//!
//! You can change the members while the cluster runs. A cluster needs a majority of its voting nodes:
//!
//! | voting nodes | may fail at the same time |
//! |---:|---:|
//! | 1 | 0 |
//! | 3 | 1 |
//! | 5 | 2 |
//!
//! The tool `lovebird` shows and changes the members. Build it in Lovebird's repository with `cargo build --release -p lovebird-tool`. The
//! program is then `target/release/lovebird`. It needs the address of one node (`--node`), and finds the leader by itself. `tool/README.md`
//! describes all its commands.
//!
//! ```text
//! $ lovebird members --node 127.0.0.1:7001
//! node  incarnation       standing      address         behind  silent  snapshot
//! 1     f540242640d3a249  voter         127.0.0.1:7001  0       16 ms   -
//! 2     aba4d10197bd8617  voter         127.0.0.1:7002  0       18 ms   -
//! 3     7ce601d22bad3004  voter, leads  127.0.0.1:7003  -       -       -
//! ```
//!
//! | column | meaning |
//! |---|---|
//! | `incarnation` | identifies the node's data directory. It changes when you replace the disk |
//! | `behind` | how far the node's log is behind the leader's |
//! | `silent` | the time since the node last answered the leader |
//! | `snapshot` | the progress of a snapshot that the leader is sending to the node. It is `-` at all other times |
//!
//! # Add a node
//!
//! 1. Start the new node with [`NodeBuilder::join`](crate::NodeBuilder::join) and the address of a running node. For the program of page 1,
//!    run `cargo run -- 4`. The node then waits until you add it.
//! 2. Run `lovebird add 4=127.0.0.1:7004 --node 127.0.0.1:7001`. The node receives the log, and becomes a voter when it has caught up.
//!
//! # Remove or move a node
//!
//! - `lovebird remove 4 --node 127.0.0.1:7001` removes a node, whether it runs or not.
//! - `lovebird replace 2 4=127.0.0.1:7004 --node 127.0.0.1:7001` replaces node 2 by node 4 in one step. Start node 4 first, as described
//!   above.
//!
//! The removed node stops: [`Node::stopped`](crate::Node::stopped) returns the reason. Then end the program of this node and delete the
//! node's data. To add the node again later, start it as a new node on an empty directory.
//!
//! # Replace a lost disk
//!
//! Start the node on an empty directory with [`NodeBuilder::replace`](crate::NodeBuilder::replace). For the program of page 1, run
//! `cargo run -- 3 --replace`. The node receives the state, and then becomes a member again automatically. Even without this node, a
//! majority of the voting nodes must run. For example, if the cluster has three voting nodes, the other two must run.
//!
//! Without `replace`, the node reports an error and does not start on an empty directory. A node that has lost its disk no longer knows
//! which commands it has confirmed. If this node voted, the cluster could elect a leader that lacks these commands.
//!
//! # Never restore a copy of a data directory
//!
//! A backup, a clone or a snapshot of the disk lacks the newest votes and commands. A node that starts on such a copy can lose acknowledged
//! commands. The other nodes can notice an old copy and stop the node. But this works only if one of the nodes with the newer data answers
//! within a second. So never start a node on a copy: treat the disk as lost, and use `replace`.
//!
//! # Make a backup
//!
//! Export the state to a file:
//!
//! ```text
//! $ lovebird export jobs.snapshot --node 127.0.0.1:7001
//! The state of the node at 127.0.0.1:7001 as of log index 5 is in jobs.snapshot (448 bytes, verified).
//! ```
//!
//! `docs/backups.md` in the repository shows how to make regular backups.
//!
//! You can start a new cluster from a backup. You cannot load a backup into a running cluster. This command creates the data directory for
//! the first node of the new cluster:
//!
//! ```text
//! $ lovebird import jobs.snapshot --data data/9 --cluster copy --id 9 --address 127.0.0.1:7009
//! ```
//!
//! Start node 9 with the new cluster name, and with node 9 as the only member. Then add other nodes.
//!
//! # If a majority is lost for good
//!
//! Suppose that two of three disks are lost. The last node cannot serve alone, and `replace` would wait for a majority for ever. Stop all
//! nodes, and let `lovebird rescue` make a new cluster from the directories that are left:
//!
//! ```text
//! $ lovebird rescue --data data/1 --look
//! $ lovebird rescue --data data/1 --confirm jobs
//! ```
//!
//! The first command changes nothing. It only shows which directory has the newest data, and whether acknowledged commands may be lost. The
//! second command turns node 1 into a new cluster with one node. Start this node as before, then add new nodes with empty directories.
//!
//! # Change the members from a program
//!
//! [`lovebird::operate`](crate::operate) does the same as the tool:
//!
//! ```no_run
//! use lovebird::{Change, Standing};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), lovebird::OperatorError> {
//!     let operator = lovebird::operate(["127.0.0.1:7001".to_owned()]);
//!     let add = Change::Add { node: 4, address: "127.0.0.1:7004".to_owned(), standing: Standing::Voter };
//!     operator.change(add, None, |progress| println!("{progress:?}")).await?;
//!     Ok(())
//! }
//! ```
//!
//! Next: [change the service while it runs](super::upgrades).
