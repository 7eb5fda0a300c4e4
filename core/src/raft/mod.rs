//! Connects openraft with the rest of the crate. Nothing here is public.
//!
//! openraft 0.10.2 elects leaders and decides the order of entries. Everything else is our code and uses our own types
//! ([`crate::format::entry`], [`crate::ports::log_store`], [`crate::ports::transport`]). The adapters in this module are thin on purpose.
//! An entry keeps the same bytes everywhere: in the proposal, in openraft, in the log and on the network.
//!
//! # Gaps in openraft that we close
//!
//! - We use the leader id from openraft's module `leader_id_std`. The default leader id allows two leaders in one term.
//! - Pre-vote is on, and [`network`] implements it. Without our implementation, openraft would grant every pre-vote.
//! - `enable_leader_restore` is off. A restarted leader must first learn whether it runs on an older copy ([`crate::formation`]).
//! - `quorum_loss_probe_interval` is off, because it would keep a leader mute whose answers are only late. `on_demand::Probes` replaces it.
//! - Heartbeats cost CPU even in an idle group. So the further groups of a node run without them ([`on_demand`]).
//! - Every call and stream has its own timeout ([`network`]).
//! - openraft's timeouts cannot change while it runs. In a slow world, we slow its clock down instead ([`patient_runtime`]).
//! - openraft accepts every term. [`terms`] refuses impossible terms, both in messages and in replies.
//! - A node of release 0.2.0 may send the commit index of a later term with its own, earlier vote (openraft's issue 2245). The receiver could
//!   then apply entries that the later leader has dropped. [`terms`] refuses each message that names an entry of a later term than its vote.
//! - openraft panics on messages that contradict themselves. [`message_checks`] refuses such messages.
//! - `save_committed` is implemented, and [`log`] ignores a saved commit index if the log lacks the entry at this index. Without
//!   `save_committed`, a replica that restarts could answer reads from an older state than before the restart.
//! - An entry is a batch of records. So the number of entries says little about the size of the log. openraft's own snapshot policy counts
//!   entries, so this policy is off, and `max_in_snapshot_log_to_keep` is unlimited. Only [`crate::raft::snapshots`] takes snapshots and
//!   purges the log. Our policy counts records and bytes.
//! - openraft purges nothing while a slow follower still receives older entries. [`snapshots`] limits the growth of the log in this case.
//! - When a node installs a snapshot, openraft purges the log up to the end of the snapshot. Before this purge, `install_snapshot` tells
//!   the log which log index, log time and fence are at the end of the snapshot.
//! - openraft reads committed entries ahead without a limit in bytes. So [`log`] leaves their bodies out, and [`machine`] loads them.
//! - A lease must hold by the node's own clock. So we check the replies ourselves before a read is answered ([`leadership::confirm`]).
//! - A lease that a follower has cleared stays cleared for the whole term. [`leadership::promise`] keeps it if the leader returns.
//! - openraft's `change_membership` makes two changes in one call. If the caller crashes between the two changes, the group keeps the
//!   intermediate membership. So we write each membership with a separate call to `append_membership`. [`crate::members::goal`] decides on
//!   the order of the memberships, and [`members`] writes them.
//! - openraft refuses all proposals while it transfers leadership. So [`crate::members::hand_over`] first waits until the successor has
//!   almost the whole log. Then `hand_over` keeps new proposals in the queue, and begins the transfer.
//! - If a node no longer receives messages, openraft's `current_leader` on this node never changes. Even the node's own pre-votes do not
//!   change this value. So [`crate::instance::supervisor`] itself measures how long the leader has been silent.
//! - `allow_log_reversion` is never used. With this option, a voter that has lost its disk could come back with the same id, which is not
//!   safe.
//! - After the error `LogEntryDiscarded`, the outcome of the entry is unknown. After the error `ForwardToLeader`, it is certain that the
//!   entry was never appended.
//! - If the storage fails, openraft reports only a fatal error, or its task panics. So when consensus fails, [`crate::node`] first asks the
//!   log and the replica for the real cause.

mod types;
mod patient_runtime;
mod leadership;
mod reconcile;
mod unsynced;
mod failed_reads;
mod consensus;
mod on_demand;
mod first_entry;
mod members;
mod log;
mod terms;
mod message_checks;
mod network;
mod machine;
pub(crate) mod log_time;
pub(crate) mod snapshots;

pub(crate) use consensus::{Consensus, ConsensusConfig, ProposeFailure, STOPPED};
pub(crate) use first_entry::write_first_entry;
pub(crate) use leadership::followers::COMMITS_AWAITED_FOR;
pub(crate) use leadership::{Leadership, LeadershipWatch};
pub(crate) use members::{MembershipFailure, Replication};
pub(crate) use message_checks::{check_candidate, check_entries, check_leader};
pub(crate) use on_demand::OnDemand;

#[cfg(feature = "testing")]
pub(crate) use {
    log::LogAdapter,
    machine::{MachineAdapter, SnapshotBuilder, SnapshotHandle},
    types::{LogEntry, Types, from_log_id},
};
