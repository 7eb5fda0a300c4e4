//! Changes the members of a running group, and hands over leadership.
//!
//! # Steps of a change
//!
//! An operator asks any node for a [`Change`](crate::ports::transport::Change). The leader carries out one change at a time:
//!
//! 1. The leader asks the node at the given address for its identity. The answer is a [`RaftId`](crate::format::identity::RaftId): the
//!    node's id and its *incarnation*. The membership in the log then contains this [`RaftId`](crate::format::identity::RaftId). If the
//!    node loses its disk, it comes back with another incarnation.
//! 2. The leader computes the [`goal`] from the current membership and the change. The pure function [`goal::next`] then gives one
//!    membership after the other until the goal is reached.
//! 3. A new node is a learner first. It becomes a voter only when it holds the log ([`catch_up`]). So the group never waits for a node that
//!    still needs the whole log.
//! 4. Voters change by joint consensus (Ongaro's thesis, section 4.3), even if only one node joins or leaves. During the change, every
//!    decision needs a majority of the old voters and a majority of the new voters. If the membership has changed since the previous step,
//!    the next step fails.
//!
//! # Invariants
//!
//! 1. Two consecutive memberships have a set of voters in common. So any majority of the first membership shares a node with any majority
//!    of the second membership.
//! 2. It is safe to ask for the same change again, because completed steps are not repeated. So a caller may repeat its request until it
//!    gets a result.
//! 3. Only one change is in progress at a time. The leader refuses a second change, and says which one is in progress.
//! 4. A change of the voters never stays half done. If the leader fails during a change, the next leader completes the change
//!    ([`crate::instance::supervisor`]). The next leader never undoes the change, because a majority of the old voters and a majority of the
//!    new voters have agreed on the new set.
//! 5. The leader refuses a new set of voters if no majority of that set answers. Otherwise the group could not continue after the change.
//! 6. If a change removes the leader, the leader first hands over to another node ([`hand_over`]). The new leader then makes the change.
//!
//! # Addresses
//!
//! A member's id does not contain its address. The log contains an address for each member. A node's own command line may contain a
//! different address for the same member. [`crate::peers`] tries both.
//!
//! # Versions
//!
//! The leader puts newer versions into force once every member supports them ([`version_upgrade`]). While the leader does this, the members
//! cannot change. The leader does not add a node that does not support the versions in force. An operator can hold the versions
//! back with [`Change::Hold`](crate::ports::transport::Change::Hold).
//!
//! # Removed nodes
//!
//! The other nodes send nothing to a removed node, not even the news that it was removed. If a node hears from no leader for a while, it
//! asks the members that it knows. If one of these members has applied a later membership without this node, the node stops
//! ([`crate::instance::supervisor`]).

pub(crate) mod goal;
pub(crate) mod catch_up;
pub(crate) mod changer;
mod quorum_checks;
pub(crate) mod loopback;
mod requests;
mod key_budgets;
mod drain;
pub(crate) mod placement;
pub(crate) mod hand_over;
pub(crate) mod replace_lost_disk;
pub(crate) mod version_upgrade;
pub(crate) mod activation;
