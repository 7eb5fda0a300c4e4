//! Page 9: take snapshots of a large state without stopping the writes.
//!
//! A snapshot has two steps. First, your [`snapshot`](crate::StateMachine::snapshot) captures the state. **All commands and queries of the
//! node wait meanwhile.** Then another thread writes the captured state to disk, and commands continue. So only the first step must be
//! fast. A new [primary](crate::PrimaryBackup) calls `clone` once, and commands wait for that, too.
//!
//! If one of these calls takes 100 ms or more, the node logs a warning, and counts it in the metric `lovebird_slow_copies_total`.
//!
//! # Let copies share their data
//!
//! `clone` of a `BTreeMap` copies every item. A *persistent* map shares its items with its clones. A later write copies only the few nodes
//! of the tree that it changes. The crate [`imbl`](https://docs.rs/imbl) (MPL-2.0) has such maps, sets and vectors, with the usual methods.
//! [`rpds`](https://docs.rs/rpds) (MIT) is an alternative.
//!
//! | a million values of 100 bytes | `BTreeMap` | `imbl::OrdMap` |
//! |---|---:|---:|
//! | `clone` | 560 ms | 6 ns |
//! | replace a value | 0.8 µs | 1.1 µs |
//! | replace a value while a clone exists | 0.8 µs | 1.8 µs |
//!
//! The table shows processor time, from one run of a release build on a virtual machine with two cores.
//!
//! ```
//! use std::sync::Arc;
//!
//! // In Cargo.toml: imbl = { version = "7", features = ["serde"] }
//! use imbl::OrdMap;
//! use lovebird::{Context, StateMachine};
//!
//! #[derive(Clone, Default)]
//! struct Documents(OrdMap<u64, String>);
//!
//! impl StateMachine for Documents {
//!     type Command = (u64, String);
//!     type Reply = ();
//!     type Query = u64;
//!     type Answer = Option<String>;
//!     type Snapshot = OrdMap<u64, String>;
//!
//!     fn apply(&mut self, _: &Context, (id, text): (u64, String)) {
//!         self.0.insert(id, text);
//!     }
//!
//!     fn query(&self, _: &Context, id: u64) -> Option<String> {
//!         self.0.get(&id).cloned()
//!     }
//!
//!     fn snapshot(&self, _version: u32) -> Self::Snapshot {
//!         self.0.clone()
//!     }
//!
//!     fn restore(&mut self, _version: u32, snapshot: Self::Snapshot) {
//!         self.0 = snapshot;
//!     }
//! }
//!
//! // A large part that rarely changes can live behind an `Arc`.
//! let mut prices = Arc::new(vec![10, 20]);
//! let captured = prices.clone();
//! // This copies the vector, but only while a snapshot still uses it.
//! Arc::make_mut(&mut prices)[0] = 15;
//! assert_eq!((prices[0], captured[0]), (15, 10));
//! ```
//!
//! - An `OrdMap` writes the same bytes as a `BTreeMap`. So you can switch, and your old snapshots stay readable.
//! - When a write copies a node of the tree, it clones the items in that node. So put large values behind an `Arc`. To serialize an `Arc`,
//!   switch on serde's feature `rc`.
//! - Do not put the whole state behind one `Arc`. The first write after each snapshot would then copy everything, in `apply`.
//! - Never use an `Arc<Mutex<_>>`. `apply` would change the captured state while it is written.
//!
//! # Memory and disk
//!
//! A node reads each new snapshot back before it deletes old records. So it needs memory for a second, unshared copy of the state. On disk,
//! it keeps two snapshots while it writes a third.
//!
//! Each snapshot writes the whole state. So with a large state, take fewer snapshots. Set the bytes in
//! [`snapshot_every`](crate::NodeBuilder::snapshot_every) to about the size of the state, and raise the records to match. A restart then
//! takes longer, because the node replays more records.
//!
//! # Leave the snapshots to the followers
//!
//! A pause of the leader delays all writes. A pause of a follower delays only the queries on that follower. By default, the followers take
//! their snapshots up to a third earlier than the leader. If your `snapshot` stays slow, the leader need not call it:
//!
//! ```
//! # fn configure<S: lovebird::Service>(builder: lovebird::NodeBuilder<S>) -> lovebird::NodeBuilder<S> {
//! builder.leave_snapshots_to_followers(std::time::Duration::from_secs(300))
//! # }
//! ```
//!
//! Set this on all nodes, because each of them may lead. When the leader needs a snapshot, it asks a follower. The follower takes one, and
//! sends the file. The leader checks that the file is undamaged, that it matches its own log, and that its own build can read the state.
//! Only then does it delete old records. The leader does the same if an operator or a subscriber asks it for the state.
//!
//! - **Timeout.** Each follower has this much time to take the snapshot and send it. Choose several times `lovebird_snapshot_seconds` under
//!   load. The leader does not wait that long for a follower that is down.
//! - **Last resort.** If no follower delivers, the leader takes its own snapshot. This also happens in a cluster of one node, and if the
//!   followers run an older release of Lovebird. The leader also replaces a damaged snapshot by itself.
//! - **Disk.** The leader's log grows while the leader waits: at worst for one timeout per follower.
//! - **Network.** Each snapshot crosses the network once.
//!
//! The metrics `lovebird_snapshot_fetches_total` and `lovebird_snapshot_fetch_failures_total` show whether the followers deliver.
//!
//! Next: [many groups](super::groups).
