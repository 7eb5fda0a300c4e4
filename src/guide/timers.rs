//! Page 6: let the service act at a time.
//!
//! Leases end, jobs time out, and orders expire. A state machine must not start a timer or a thread, because each node would run it at
//! another moment. Instead, the service keeps its deadlines in its state, and implements two more methods:
//!
//! - [`next_wake`](crate::StateMachine::next_wake) returns the earliest deadline.
//! - [`wake`](crate::StateMachine::wake) handles all deadlines that have passed.
//!
//! When log time reaches the deadline, the leader writes a *wake* to the log. Every node calls `wake` at this record:
//!
//! ```text
//! log index   1                 2                 3              4
//! log time    12:00:00          12:00:20          12:01:00       12:01:05
//! record      reserve seat 7    reserve seat 7    wake           reserve seat 7
//! effect      until 12:01:00    refused           7 is free      until 12:02:05
//! ```
//!
//! # A service with a timer
//!
//! This service reserves a seat for a minute:
//!
//! ```
//! use std::collections::BTreeSet;
//! use std::time::{Duration, SystemTime};
//!
//! use lovebird::testing::Cluster;
//! use lovebird::{Context, Read, StateMachine};
//! use serde::{Deserialize, Serialize};
//!
//! const MINUTE: Duration = Duration::from_secs(60);
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Seats {
//!     reserved: BTreeSet<u32>,
//!     /// The end of each reservation, the earliest first.
//!     ends: BTreeSet<(SystemTime, u32)>,
//! }
//!
//! impl StateMachine for Seats {
//!     type Command = u32;
//!     type Reply = bool;
//!     type Query = u32;
//!     type Answer = bool;
//!     type Snapshot = Seats;
//!
//!     fn apply(&mut self, context: &Context, seat: u32) -> bool {
//!         let was_free = self.reserved.insert(seat);
//!         if was_free {
//!             self.ends.insert((context.time() + MINUTE, seat));
//!         }
//!         was_free
//!     }
//!
//!     fn next_wake(&self) -> Option<SystemTime> {
//!         self.ends.first().map(|(end, _)| *end)
//!     }
//!
//!     fn wake(&mut self, context: &Context) {
//!         while let Some(&(end, seat)) = self.ends.first()
//!             && end <= context.time()
//!         {
//!             self.ends.pop_first();
//!             self.reserved.remove(&seat);
//!         }
//!     }
//!
//!     fn query(&self, _: &Context, seat: u32) -> bool {
//!         self.reserved.contains(&seat)
//!     }
//!
//!     fn snapshot(&self, _version: u32) -> Seats {
//!         self.clone()
//!     }
//!
//!     fn restore(&mut self, _version: u32, snapshot: Seats) {
//!         *self = snapshot;
//!     }
//! }
//!
//! // A test does not wait for a minute. It moves log time.
//! #[tokio::main]
//! async fn main() {
//!     let cluster = Cluster::start(3, Seats::default).await;
//!     let client = cluster.client();
//!     assert!(client.propose(7).await.unwrap().reply);
//!     assert!(!client.propose(7).await.unwrap().reply);
//!
//!     cluster.advance_time(MINUTE).await;
//!     assert!(!client.query(7, Read::Linearizable).await.unwrap().answer);
//!     cluster.assert_equal_states().await;
//! }
//! ```
//!
//! To cancel or move a timer, change the state in `apply`. Timers work in the same way for a [`PrimaryBackup`](crate::PrimaryBackup).
//!
//! # What you can rely on
//!
//! - A wake is never early: in `wake`, [`Context::time`](crate::Context::time) is at or after the time that `next_wake` has returned.
//! - A cancelled timer causes no wake. While no timer is due, nothing is written.
//! - Timers survive restarts and changes of the leader, if the snapshot holds the deadlines.
//! - A wake is late while the cluster has no leader. The next leader writes the wake before it takes commands.
//! - A new cluster starts its timers only after every initial member has answered the leader once.
//!
//! A command with a log time after the deadline usually comes after the wake. It can come first in two cases:
//!
//! - The earlier command that sets the timer is still in flight.
//! - `wake` does not catch up with its timers within a second.
//!
//! Some commands must never count after their deadline, for example a bid in an auction. For these, also check `context.time()` in `apply`.
//!
//! # Tell a client
//!
//! `wake` has no reply, and must not send anything. A client that waits for a timer [subscribes](crate::Client::subscribe) to the log. It
//! gets each wake as an [`Event::Wake`](crate::Event::Wake), and can then ask a query with [`Read::AtLeast`](crate::Read::AtLeast).
//! `examples/leases` shows this.
//!
//! # Costs
//!
//! - Each wake is a write, and commands wait for it. One wake handles all timers that are due. If you have hundreds of deadlines a second,
//!   round them up, for example to 100 ms.
//! - For a periodic timer, compute the next time from `context.time()`. If you add the period to the old deadline instead, a cluster
//!   that was stopped writes one wake for each missed period.
//! - A timer that is always due again at once makes the leader write wakes as fast as it can. Choose a period of at least some milliseconds.
//! - If a command carries a duration, limit it. Adding a huge duration to a time panics.
//!
//! To add timers to a service that already runs, see [`TIMERS_SINCE`](crate::StateMachine::TIMERS_SINCE) and [page 8](super::upgrades).
//!
//! Next: [add nodes, and replace broken ones](super::members).
