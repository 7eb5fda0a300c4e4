//! Page 8: change the service while it runs.
//!
//! You upgrade a cluster node by node. For a while, some nodes run the old program and some the new one. All of them must still get the
//! same result from each command. Also, a new program applies old commands again when it starts. So a service has a *version*:
//!
//! - [`StateMachine::VERSION`](crate::StateMachine::VERSION) is the newest version that a program knows. Begin with 1. Increase the version
//!   by 1 when you add a command or a timer, when you change what a command does, and when you change the layout of the snapshot.
//! - A running cluster uses version 1 until every node knows version 2. Then the cluster switches to version 2, at the same log index on
//!   every node.
//! - [`Context::version`](crate::Context::version) tells `apply` which version is in force for this command. `snapshot` and `restore` get
//!   the version, too.
//!
//! Even a new cluster begins with version 1, until every initial member has answered the leader. So keep the code for old versions.
//!
//! # Version 2 of a service
//!
//! Version 1 of this account has only deposits. Version 2 adds withdrawals, and refuses empty deposits:
//!
//! ```
//! use lovebird::{Context, StateMachine};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize)]
//! enum Command {
//!     Deposit(u64),
//!     Withdraw(u64), // New. New variants go to the end.
//! }
//!
//! #[derive(Default)]
//! struct Account {
//!     balance: u64,
//!     withdrawals: u64, // New.
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! enum Saved {
//!     V1 { balance: u64 },
//!     V2 { balance: u64, withdrawals: u64 }, // New.
//! }
//!
//! impl StateMachine for Account {
//!     type Command = Command;
//!     type Reply = Result<u64, String>;
//!     type Query = ();
//!     type Answer = u64;
//!     type Snapshot = Saved;
//!
//!     const VERSION: u32 = 2;
//!
//!     /// The cluster refuses a withdrawal until version 2 is in force.
//!     fn version_needed(command: &Command) -> u32 {
//!         match command {
//!             Command::Deposit(_) => 1,
//!             Command::Withdraw(_) => 2,
//!         }
//!     }
//!
//!     fn apply(&mut self, context: &Context, command: Command) -> Result<u64, String> {
//!         match command {
//!             Command::Deposit(0) if context.version() >= 2 => return Err("nothing to deposit".to_owned()),
//!             Command::Deposit(amount) => {
//!                 self.balance = self.balance.checked_add(amount).ok_or("too much money")?;
//!             }
//!             Command::Withdraw(amount) => {
//!                 self.balance = self.balance.checked_sub(amount).ok_or("not enough money")?;
//!                 self.withdrawals += 1;
//!             }
//!         }
//!         Ok(self.balance)
//!     }
//!
//!     /// Old programs must be able to read the snapshot while version 1 is in force.
//!     fn snapshot(&self, version: u32) -> Saved {
//!         let Account { balance, withdrawals } = *self;
//!         if version < 2 { Saved::V1 { balance } } else { Saved::V2 { balance, withdrawals } }
//!     }
//!
//!     fn restore(&mut self, _version: u32, saved: Saved) {
//!         *self = match saved {
//!             Saved::V1 { balance } => Account { balance, withdrawals: 0 },
//!             Saved::V2 { balance, withdrawals } => Account { balance, withdrawals },
//!         };
//!     }
//! #
//! #     fn query(&self, _: &Context, (): ()) -> u64 {
//! #         self.balance
//! #     }
//! }
//!
//! // A unit test can choose the version:
//! let context = Context::for_test(1, std::time::SystemTime::now());
//! let mut account = Account::default();
//! assert!(account.apply(&context, Command::Deposit(0)).is_ok());
//! assert!(account.apply(&context.with_version(2), Command::Deposit(0)).is_err());
//! ```
//!
//! # What you may change
//!
//! Commands, replies, queries, answers and snapshots are encoded without the names of their fields. So their layout must stay the same:
//!
//! - Add new variants at the end of an enum. Variants with `#[serde(skip)]` are the exception: keep them last.
//! - Never add, remove or reorder fields of a type that is in use, and never remove or reorder variants.
//! - Make the snapshot an enum in the first version of your service. Later versions can then add variants. Do the same for the query and
//!   the answer.
//! - If the snapshot holds a struct that needs a new field, keep a copy of the old struct for the old variant. You may rename the copy.
//! - Change a new part of the state only if `context.version()` is new enough. The old layout has no room for it, and old programs do not
//!   have it.
//! - If a version adds the first [timers](super::timers), set [`TIMERS_SINCE`](crate::StateMachine::TIMERS_SINCE) to this version.
//! - Keep the result of `next_wake` the same for every state that an older version can have. It gets no version, and a node stops at a wake
//!   that it does not expect, also in a replay. To change when timers are due, let `apply` store other deadlines.
//!
//! # If the first snapshot was not an enum
//!
//! Each snapshot file records the version that was in force. So you can choose the layout by this version. Implement
//! [`Snapshot`](crate::Snapshot) yourself, for a type that does not derive `Serialize`. Here, version 1 has stored a plain number:
//!
//! ```
//! use std::io;
//!
//! use lovebird::Snapshot;
//!
//! #[derive(Debug, PartialEq)]
//! enum Saved {
//!     V1(u64),
//!     V2((u64, u64)),
//! }
//!
//! impl Snapshot for Saved {
//!     fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
//!         match self {
//!             Saved::V1(balance) => balance.write(out),
//!             Saved::V2(account) => account.write(out),
//!         }
//!     }
//!
//!     fn read(version: u32, input: &mut dyn io::Read) -> io::Result<Saved> {
//!         match version {
//!             1 => Snapshot::read(version, input).map(Saved::V1),
//!             _ => Snapshot::read(version, input).map(Saved::V2),
//!         }
//!     }
//! }
//!
//! let mut old_file = Vec::new();
//! 42_u64.write(&mut old_file)?;
//! assert_eq!(Saved::read(1, &mut &old_file[..])?, Saved::V1(42));
//! # io::Result::Ok(())
//! ```
//!
//! # Test the upgrade
//!
//! [The simulator](super::simulator) upgrades your service in about four runs of ten, and sometimes goes back. Let `next` also create the
//! new commands. In `check`, `input.context.version()` tells you which rules are in force.
//!
//! The simulator does not have your old program. It runs your new code with version 1 in force. To check that the old program can read the
//! snapshots, copy its snapshot type, here as `OldSaved`. Then add this function to the workload, and import `lovebird::Snapshot`:
//!
//! ```ignore
//! fn read_snapshot(version: u32, input: &mut dyn std::io::Read) -> std::io::Result<()> {
//!     if version < 2 { OldSaved::read(version, input).map(drop) } else { Saved::read(version, input).map(drop) }
//! }
//! ```
//!
//! Also rehearse the steps below with the real old program. Run `lovebird snapshot` for each node before you go back. Then the old program
//! must load a snapshot that the new program has written.
//!
//! # Upgrade the cluster
//!
//! Keep the old program, so that you can go back. The commands need [the tool `lovebird`](super::members). Give each command the address
//! of a running node with `--node`.
//!
//! 1. Hold the present version, so that you can go back: `lovebird versions --hold 1 --node 127.0.0.1:7001`.
//! 2. On one node after the other, end the old program with [`Node::shutdown`](crate::Node::shutdown), and start the new one. Before you go
//!    on to the next node, wait until `lovebird members` shows that the restarted node has caught up. `silent` must be well under a
//!    second, and `behind` must be small. Under load, `behind` may never be 0.
//! 3. Watch the new program for as long as you like. It still follows the rules of version 1. Upgrade the subscribers now, because they
//!    must decode every record of version 2. `lovebird versions` shows:
//!
//!    ```text
//!    versions         service  library
//!    in force         1        2
//!    node 1 supports  2        2
//!    node 2 supports  2        2
//!    node 3 supports  2        2
//!    ```
//!
//! 4. Run `lovebird versions --release`. A moment later, the cluster switches to version 2. If a member does not answer, the switch waits
//!    for it.
//! 5. Upgrade the other clients last. Old clients cannot decode new variants of the reply. So return new variants only for new commands.
//!
//! Until the switch, a new command fails with [`NotCommitted`](crate::ProposeError::NotCommitted), and the error is not retryable.
//!
//! Without a hold, the cluster switches as soon as the last node runs the new program.
//!
//! A newer Lovebird may bring new rules and formats of its own. They come into force in the same step, and a hold stops them, too.
//!
//! # Go back
//!
//! Until the switch, you can start the old program again on one node after the other. After the switch, there is no way back: the old
//! program stops, and its error says "upgrade this node". Start the new program on the same directory, and the node continues.
//!
//! The hold stays when you go back. For the next attempt, continue at step 2.
//!
//! Next: [large states](super::large_states).
