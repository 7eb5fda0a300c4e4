//! Consumer groups, with Kafka's classic protocol: one of the clients computes the assignment.
//!
//! | module | job |
//! |---|---|
//! | `group` | the members and generations of one group. It reads no clock |
//! | `roster` | how a group's members are stored among its offsets |
//! | `fence` | keeps a replaced coordinator from writing |
//! | `writer` | writes a coordinator's decisions to the log, in their order |
//! | `coordinator` | holds all groups during one term |
//! | `election` | says which node coordinates, and starts its coordinator |
//! | `members` | answers the requests of members |
//! | `describe` | lists and describes groups |
//! | `lag` | publishes how far each group is behind |
//!
//! # Invariants
//!
//! - A member gets its answer only after all earlier decisions are in the log, and a majority has confirmed the coordinator's term.
//!   So the next coordinator knows each generation and assignment that any member has heard of.
//!   The exception is a cluster that refuses writes; see `writer`.
//! - A new coordinator gives each member a whole session. So it takes no partition from a member that still trusts the old one.
//! - Member ids are random. So if a roster is dropped, none of its members can commit again.

pub(crate) mod coordinator;
pub(crate) mod describe;
pub(crate) mod election;
pub(crate) mod fence;
mod group;
pub(crate) mod lag;
pub(crate) mod members;
mod roster;
#[cfg(test)]
mod tests;
mod writer;
