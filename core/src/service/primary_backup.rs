//! The primary-backup model: one node executes the requests, and the log holds the outcomes.
//!
//! In the state machine model, every replica carries out the client's command (`x+=5`). In the primary-backup model, the leader is the
//! *primary*. It turns each request into a command that states the outcome (`x=6`), and all replicas apply that command. So only the
//! primary needs a clock, random numbers or other services, and [`PrimaryBackup::execute`] may use them.
//!
//! To use this model, start the node with `Primary(service)` instead of `service` ([`Primary`]). All nodes of a cluster must use the same
//! model. The model of a data directory can never change.
//!
//! # Why it is safe
//!
//! The primary executes requests on a *working copy* of the state. This copy already includes commands that are not committed yet. So a
//! request need not wait until the previous request is committed. But the replicas must apply each command to exactly the state from which
//! it was computed. This is the invariant:
//!
//! > **W.** If an entry is valid, the replicas apply its commands to the same state from which the primary computed them. Each command also
//! > has the log index, the term and the log time that the primary used.
//!
//! *Proof sketch.* The fence ([`crate::format::fence`]) has three conditions for a valid entry. First, the entry has the token of the
//! latest barrier before it. Second, the entry has the term of that barrier. Third, between that barrier and the entry, there is exactly
//! one valid entry for each lower position, and no other valid entry.
//!
//! 1. *At the barrier.* The replica makes the working copy in the same call that applies the barrier, on its own thread. So the copy
//!    contains the effects of all valid entries before the barrier. This state is the same on all replicas.
//! 2. *From one position to the next.* One task owns the working copy. For each batch, it executes the requests in their order. It applies
//!    each resulting command to the copy at once. The command gets the same context that it will have in the log: the next log index, the
//!    entry's term and the entry's log time. Then the task gives the batch the next position. Two batches never have the same token and
//!    position, because each working copy has a new token, and the position only grows. So if the entry at position p + 1 is valid, the
//!    entry at position p is valid, too. That earlier entry is exactly the batch whose commands are already in the copy.
//! 3. *If the node loses the leadership between `execute` and the append.* The node may even have won the leadership again. The proposal
//!    contains the term of its barrier, and consensus refuses the proposal in any other term. If the entry was appended in that term, but
//!    after a newer barrier, the entry's token does not match. If an earlier entry was lost, the position of the later entry does not
//!    match. In each case, the entry is not valid on any replica. So nobody applies a command that was computed from a lost state.
//! 4. *Afterwards.* The task drops the copy if a proposal fails, if an entry is not valid, or if the leadership changes. Then the task
//!    begins again with a new barrier. If the entry with the outcome of a request is not valid, the request had no effect. When the client
//!    sends the request again, the primary executes it on the new copy.
//!
//! The working copy also includes the sessions ([`crate::session`]). The primary uses the sessions to decide whether a request is a
//! duplicate. This decision must still be right when the replicas apply the command.
//!
//! `core/tests/fence` searches the states of a model for a violation of **W**. In `tests/library/services`, the primary loses the
//! leadership between `execute` and the append, and then wins it again.
//!
//! # Costs
//!
//! - Each new leader clones the state. Until the clone is ready, the leader applies no commands. So choose types that are cheap to clone,
//!   such as shared structures.
//! - Memory may hold three states: the state of the replica, the working copy, and a state that is being written as a snapshot.
//! - The primary applies each command twice: to the working copy, and to its replica's state.

use crate::format::codec::Data;
use crate::service::context::Context;
use crate::service::state_machine::StateMachine;

/// A state machine for the primary-backup model. The primary turns each request into a command.
///
/// ```
/// # use lovebird_core::service::{context::Context, primary_backup::PrimaryBackup, state_machine::StateMachine};
/// #[derive(Clone, Default)]
/// struct Counter(u64);
///
/// impl StateMachine for Counter {
///     type Command = u64;
///     // …
/// #   type Reply = u64;
/// #   type Query = ();
/// #   type Answer = u64;
/// #   type Snapshot = u64;
///
///     /// The command is the new value.
///     fn apply(&mut self, _: &Context, value: u64) -> u64 {
///         self.0 = value;
///         value
///     }
/// #   fn query(&self, _: &Context, (): ()) -> u64 { self.0 }
/// #   fn snapshot(&self, _version: u32) -> u64 { self.0 }
/// #   fn restore(&mut self, _version: u32, value: u64) { self.0 = value; }
/// }
///
/// impl PrimaryBackup for Counter {
///     type Request = u64;
///
///     /// The request is the number to add. This function may also read files or call other services.
///     fn execute(&self, _: &Context, add: u64) -> u64 {
///         self.0.saturating_add(add)
///     }
/// }
/// ```
///
/// `apply` works as in the state machine model, and must be deterministic. The primary calls `apply` twice for each command: on its working
/// copy, and on its replica's state. A panic on the working copy has the same effect as a panic in `execute`.
///
/// `clone` runs on the replica's thread when a node becomes the leader. All commands and queries of the node wait until `clone` returns.
/// Clones must be independent: a change in one clone must never change the other, not even through an `Arc<Mutex<_>>`. If `clone` panics,
/// the node logs the panic and tries again. After three election timeouts without a clone, the node hands over its leadership.
pub trait PrimaryBackup: StateMachine + Clone {
    /// A request that a client proposes. A request may take up to 16 MiB when encoded, and have up to 128 levels of nesting.
    type Request: Data;

    /// Executes a request, and returns the command that states its outcome. `apply` will get this command with the same context.
    ///
    /// - **Called** by the primary, for each new request. `self` is the working copy. It includes the outcomes of all earlier requests,
    ///   even if they are not committed yet. Backups never call `execute`, and a restart does not repeat the call.
    /// - **Called again** for the same request if the first outcome was lost in a change of leadership. So if `execute` calls another
    ///   service, that service may get the call twice.
    /// - **Thread**: the primary's own thread, one request at a time. At the same time, the replica applies committed commands and
    ///   answers queries, on its own copy of the state.
    /// - **Refusals** are commands, too. Return a command whose `apply` changes nothing and replies with the reason. So each request gets a
    ///   log index, as in the state machine model.
    /// - **Panic**: the client gets [`ProposeError::NotCommitted`](crate::error::ProposeError::NotCommitted), and nothing enters the log.
    ///   The primary logs the panic, and continues with a new working copy.
    /// - **Do not** take long: later requests wait until `execute` returns. If one request takes longer than three election timeouts, the
    ///   leader hands over its leadership. If the node leads again before the request has returned, it executes new requests on another
    ///   thread and another copy. A node abandons at most four threads in this way. After that, restart the node.
    /// - **Do not** return a command of more than 16 MiB. The primary would refuse the request.
    fn execute(&self, context: &Context, request: Self::Request) -> Self::Command;
}

/// Runs a service in the primary-backup model. Without this wrapper, the service runs in the state machine model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Primary<S>(pub S);
