//! Page 6: change the service while it runs.
//!
//! You upgrade a cluster node by node. For a while, some nodes run the old program and some the new one. All of them must still get the
//! same result from each command. Also, a new program applies old commands again when it starts. So a service has a *version*:
//!
//! - [`StateMachine::VERSION`](crate::StateMachine::VERSION) is the newest version that a program knows. Begin with 1. Increase the version
//!   by 1 when you add a command, or when you change what a command does.
//! - A running cluster uses version 1 until every node knows version 2. Then the cluster switches to version 2, at the same log index on
//!   every node.
//! - [`Context::version`](crate::Context::version) tells `apply` which version is active for this command.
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
//!     version: u32,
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
//!     /// The cluster refuses a withdrawal until version 2 is active.
//!     fn version_needed(command: &Command) -> u32 {
//!         match command {
//!             Command::Deposit(_) => 1,
//!             Command::Withdraw(_) => 2,
//!         }
//!     }
//!
//!     fn apply(&mut self, context: &Context, command: Command) -> Result<u64, String> {
//!         self.version = context.version();
//!         match command {
//!             Command::Deposit(0) if self.version >= 2 => return Err("nothing to deposit".to_owned()),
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
//!     /// Old programs must be able to read the snapshot while version 1 is active.
//!     fn snapshot(&self, _version: u32) -> Saved {
//!         let Account { balance, withdrawals, version } = *self;
//!         if version < 2 { Saved::V1 { balance } } else { Saved::V2 { balance, withdrawals } }
//!     }
//!
//!     fn restore(&mut self, _version: u32, saved: Saved) {
//!         *self = match saved {
//!             Saved::V1 { balance } => Account { balance, withdrawals: 0, version: 1 },
//!             Saved::V2 { balance, withdrawals } => Account { balance, withdrawals, version: 2 },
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
//! Commands, replies and snapshots are stored without the names of their fields. So their layout must stay the same:
//!
//! - Add new variants at the end of an enum. Only variants with `#[serde(skip)]` must stay after them.
//! - Never add, remove or reorder fields of a type that is in use, and never remove or reorder variants.
//! - Make the snapshot an enum in the first version of your service. Later versions can then add variants.
//!
//! # Upgrade the cluster
//!
//! 1. On one node after the other, end the old program with [`Node::shutdown`](crate::Node::shutdown), and start the new one. Before you go
//!    on to the next node, wait until `lovebird members` shows that the restarted node has caught up.
//! 2. The cluster switches to the new version by itself, a moment after the last node has started. If a member does not answer, the switch
//!    is delayed. [`Node::status`](crate::Node::status) shows the version.
//! 3. Upgrade the clients last. Old clients cannot decode new variants of the reply. So return new variants only for new commands.
//!
//! # Go back
//!
//! Until the switch, you can start the old program again on any node. After the switch, the old program stops, and its error says "upgrade
//! this node". If you may want to go back later, leave one node on the old program. The cluster then does not switch.
//!
//! Next: [the limits](super::limits).
