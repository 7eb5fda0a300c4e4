//! States on disk. The nodes keep a ledger in a model store, which loses in a crash what the library has not synced.
//!
//! A seed chooses the groups (`setup`), and a few episodes (`story`). The cluster must recover after each episode.
//!
//! # Invariants
//!
//! 1. Each command takes effect once, at the position that its reply named. A retry gets the first reply. A call that was rolled back
//!    leaves nothing, and does not harm the other calls of its transaction.
//! 2. Each timer rings once, and each migration runs once.
//! 3. An answer shows the state at its log index. A fresh read sees all that any client has seen before.
//! 4. Subscribers get the original replies and events. A feed delivers each event once and in order, even if its sink was down.
//! 5. All stores of a group are equal in the end, and the audit never finds a difference. No other store is left on a disk.
//! 6. A node with damage heals. **Nothing else is ever repaired**, because a repair would hide a bug. A node stops only if its own disk or
//!    store has a fault.
//! 7. A restore or a rescue keeps the ledgers.
//!
//! # What is missing
//!
//! A sync of a store and an import take no time, and no thread interrupts another one. Only one node at a time has damage.
//! A restore or a rescue meets no clients and no faults.

pub(super) mod model;
pub(super) mod ledger;
mod setup;
mod story;
mod damage;
mod clients;
mod supervisor;
mod history;
mod ending;

pub(super) use setup::Setup;
pub(super) use story::play;
