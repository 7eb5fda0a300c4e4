//! Page 2: test a service alone, and in a cluster in memory.
//!
//! | test | finds | takes |
//! |---|---|---|
//! | a plain unit test | mistakes in the rules of your service | microseconds |
//! | [`lovebird::testing::Cluster`](crate::testing::Cluster) | replicas that differ, clients that handle failures badly | about a second |
//! | the simulator | mistakes that show only if crashes, timeouts and messages come in a rare order | minutes, for thousands of runs |
//!
//! # Plain unit tests
//!
//! A state machine is an ordinary value, so most tests need no cluster. [`Context::for_test`](crate::Context::for_test) takes a log index
//! and a time. So a test can let a minute pass at once. Add the tests of this page to `src/main.rs`, and run `cargo test`:
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/jobs/service.rs"));
//! # /*
//! #[test]
//! # */
//! fn a_job_that_is_not_finished_goes_to_another_worker() {
//!     let start = SystemTime::now();
//!     let at = |index, seconds| Context::for_test(index, start + Duration::from_secs(seconds));
//!     let taken = Reply::Taken { id: 1, task: "call the bank".to_owned() };
//!
//!     let mut jobs = Jobs::default();
//!     jobs.apply(&at(1, 0), Command::Add { task: "call the bank".to_owned() });
//!     assert_eq!(jobs.apply(&at(2, 0), Command::Take), taken);
//!     assert_eq!(jobs.apply(&at(3, 59), Command::Take), Reply::NothingToDo);
//!     assert_eq!(jobs.apply(&at(4, 60), Command::Take), taken);
//! }
//! # fn main() { a_job_that_is_not_finished_goes_to_another_worker() }
//! ```
//!
//! # A cluster in memory
//!
//! [`Cluster`](crate::testing::Cluster) runs several nodes in the test's process, with the same code as in production. Network and disks
//! are in memory. So a test needs no ports and no folders, and can kill nodes and cut the network:
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/jobs/service.rs"));
//! use lovebird::testing::Cluster;
//!
//! # /*
//! #[tokio::test]
//! # */
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() { a_taken_job_stays_taken_if_the_leader_fails().await }
//! async fn a_taken_job_stays_taken_if_the_leader_fails() {
//!     let mut cluster = Cluster::start(3, Jobs::default).await;
//!     let client = cluster.client();
//!     client.propose(Command::Add { task: "call the bank".to_owned() }).await.unwrap();
//!     client.propose(Command::Take).await.unwrap();
//!
//!     let leader = cluster.leader().await;
//!     cluster.kill(leader).await;
//!     assert_eq!(client.propose(Command::Take).await.unwrap().reply, Reply::NothingToDo);
//!
//!     cluster.advance_time(Duration::from_secs(60)).await;
//!     let taken = client.propose(Command::Take).await.unwrap().reply;
//!     assert!(matches!(taken, Reply::Taken { id: 1, .. }));
//!
//!     cluster.restart(leader).await;
//!     cluster.assert_equal_states().await;
//! }
//! ```
//!
//! End each such test with [`assert_equal_states`](crate::testing::Cluster::assert_equal_states). It compares the states of all nodes. If
//! they differ, `apply` breaks a rule of [page 1](super::first_service#what-apply-may-do), or `restore` forgets a part of the state.
//!
//! # The simulator
//!
//! The simulator runs your service in a cluster with virtual time. Networks, disks and clocks fail often. A seed decides everything that
//! happens, so you can repeat every failure. Use the simulator in these cases:
//!
//! - Your service keeps something that must never be wrong, such as money or locks. The simulator checks your own invariant after each
//!   command.
//! - You want to know whether `apply` is deterministic. The simulator compares the states of all replicas, also after a restore and a
//!   replay.
//! - A test fails now and then, and you cannot find the reason.
//!
//! Next: [run the service in the simulator](super::simulator).
