//! Page 1: write a service, run it on three nodes, and kill one of them.
//!
//! The service is a queue of jobs. Clients add jobs, and workers take them. If a worker does not finish its job within a minute, another
//! worker gets it.
//!
//! To try the service without writing code, run `cargo run --example jobs -- 1` in Lovebird's repository, and continue at
//! [Run it](#run-it). There, type `cargo run --example jobs` instead of `cargo run`.
//!
//! # Create the program
//!
//! You need Rust 1.95 or later, a C compiler, and a copy of Lovebird's repository. Run `cargo new jobs` beside the repository, not inside
//! it. In `jobs/Cargo.toml`, replace the line `[dependencies]` with these lines:
//!
//! ```toml
//! [dependencies]
//! lovebird = { path = "../lovebird" } # the folder of Lovebird's repository
//! serde = { version = "1", features = ["derive"] }
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! # Write the state machine
//!
//! A state machine is a type that holds the state, and has a method that applies a command to the state. Replace the content of
//! `src/main.rs` with this state machine:
//!
//! ```
#![doc = include_str!("../../examples/jobs/service.rs")]
//! ```
//!
//! A `Command` changes the state, and the client gets a `Reply`. A `Query` only reads the state, and the client gets an `Answer`. These
//! four types and the `Snapshot` need serde's `Serialize` and `Deserialize`, because Lovebird sends or stores them.
//!
//! Every node has its own `Jobs`. Lovebird calls `apply` on every node, with the same commands in the same order. So all nodes have the
//! same state, as long as `apply` follows some rules.
//!
//! `query` reads the state. `snapshot` copies it, so that Lovebird can store it and delete old commands. `restore` loads such a copy. While
//! one of these three methods runs, the node cannot apply commands. So the methods must be fast. You need their `version` only when you
//! [upgrade the service](super::upgrades).
//!
//! # What `apply` may do
//!
//! The result of `apply` may depend only on the state, the command and the [`Context`](crate::Context).
//!
//! | you need | do not use | use instead |
//! |---|---|---|
//! | the time | `SystemTime::now()` | [`Context::time`](crate::Context::time) |
//! | to act at a later time | a thread, or `sleep` | [a timer](super::timers) |
//! | a random number | the crate `rand` | [`Context::random`](crate::Context::random) |
//! | a unique id | a UUID | [`Context::index`](crate::Context::index) |
//! | to visit all items of a map | `HashMap`: its order differs on each node | `BTreeMap` |
//! | to refuse a command | `panic!`: every node would stop at this command | a reply that says so |
//! | to add numbers | `+`: it panics if the result is too large, in a debug build | `checked_add` |
//! | a file, a configuration, another service | any input or output | read it before you propose, and put the result into the command |
//! | to send a mail | any input or output | send it after [`propose`](crate::Client::propose) has returned, or [follow the log](crate::Client::subscribe) |
//!
//! After a restart, a node loads its last snapshot, and applies the commands after it again. So `apply` may run several times for a
//! command, and must do nothing except change the state.
//!
//! # Start a node
//!
//! Add this code to the end of `src/main.rs`. It starts a node, and proposes the commands that you type:
//!
//! ```no_run
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/jobs/service.rs"));
#![doc = include_str!("../../examples/jobs/node.rs")]
//! ```
//!
//! [`listen`](crate::NodeBuilder::listen) sets this node's own address. [`member`](crate::NodeBuilder::member) names each initial node,
//! including this one. You need `join` and `replace` only on [page 7](super::members).
//!
//! # Run it
//!
//! Open three terminals in the folder `jobs`, and start one node in each: `cargo run -- 1`, `cargo run -- 2` and `cargo run -- 3`. They
//! form the cluster by themselves. The first build takes a few minutes. Add a job on node 1:
//!
//! ```text
//! add send the invoice
//! Added { id: 1 }
//! ```
//!
//! Take it on node 2:
//!
//! ```text
//! take
//! Taken { id: 1, task: "send the invoice" }
//! ```
//!
//! Node 3 knows that the job is taken:
//!
//! ```text
//! take
//! NothingToDo
//! ```
//!
//! Now kill node 1 with Ctrl-C. The other two are a majority, so they continue. If node 1 was the leader, the next command waits for
//! about a second, until a new leader is elected. Start node 1 again: it receives what it has missed.
//!
//! If you kill two nodes, the last one cannot commit commands. Each command then fails after five seconds. Start one of the two nodes
//! again, and the cluster continues. Even if you kill all three, no acknowledged command is lost. Node 1 has its data in the folder
//! `data/1`, and so on. To begin again with an empty queue, stop all nodes and delete `data`.
//!
//! # Use it from another program
//!
//! A client needs the name of the cluster and the addresses of some nodes. It must use the same types as the nodes. So copy the state
//! machine into the client's program, or move it to a library that both programs use:
//!
//! ```no_run
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/jobs/service.rs"));
//! #[tokio::main]
//! async fn main() -> Result<(), lovebird::ProposeError> {
//!     let addresses = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
//!     let client = lovebird::connect::<Jobs>("jobs", addresses.map(String::from));
//!     let taken = client.propose(Command::Take).await?;
//!     println!("{:?}", taken.reply);
//!     Ok(())
//! }
//! ```
//!
//! # Before you go into production
//!
//! - Wait for [`Node::stopped`](crate::Node::stopped). A node stops by itself if its disk fails, for example. Your program should then
//!   end with an error.
//! - Call [`Node::shutdown`](crate::Node::shutdown) when your program is asked to end. A leader then first hands its leadership over to
//!   another node, so clients notice only a short delay.
//! - Give the nodes [certificates](crate::security). Without them, a node listens only on loopback.
//!
//! `examples/arithmetic` in the repository shows how to do all three, and how to serve HTTP. Before you store real data, also read
//! [what a later version may change](super::upgrades#what-you-may-change).
//!
//! Next: [test the service](super::testing).
