//! Consumer groups, with Kafka's classic protocol: one of the clients computes the assignment.
//!
//! | module | job |
//! |---|---|
//! | `group` | the members and generations of one group. It reads no clock |
//! | `coordinator` | says which node keeps the groups, and holds them in its memory |
//! | `members` | answers the requests of members |
//! | `describe` | lists and describes groups |
//! | `lag` | publishes how far each group is behind |
//!
//! # Invariants
//!
//! - Only the offsets are replicated. A new coordinator knows no member, so all of them join again.
//! - Member ids are random. So no id and generation that one coordinator has issued passes at another one.

pub(crate) mod coordinator;
pub(crate) mod describe;
mod group;
pub(crate) mod lag;
pub(crate) mod members;
#[cfg(test)]
mod tests;
