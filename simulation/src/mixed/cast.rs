//! What the incidents and the operator need from the workload that the nodes run.
//!
//! A restore, a rescue, a reshape or the loss of all disks ends the *life* of a cluster, and begins the next one.

use std::time::{Duration, SystemTime};

use futures_util::future::LocalBoxFuture;
use lovebird::host::Program;
use lovebird::{Cause, GroupId, Model, NodeId, ProposeError, Read};
use lovebird_core::ports::runtime;

use super::poisons::Poisons;
use super::waiting::INTERVAL;
use crate::check::Broken;
use crate::cluster::Cluster;

/// A workload that follows its cluster through all incidents.
pub(crate) trait Cast: Send + Sync {
    /// The groups that hold the workload's states. There is at least one.
    fn groups(&self) -> Vec<GroupId>;

    fn is_on_disk(&self, group: GroupId) -> bool;

    fn model(&self, group: GroupId) -> Model;

    /// What a reshape would do. `None` if it has been done.
    fn reshape(&self) -> Option<&'static str>;

    /// The program into which a reshape moves the states.
    fn reshaped_program(&self) -> Program;

    /// The number of the present life.
    fn life(&self) -> usize;

    fn lineage(&self, life: usize) -> Lineage;

    /// Grows whenever the history may have forked.
    fn forks(&self) -> u64;

    fn on_fork(&self, fork: Fork<'_>);

    fn poisons(&self) -> &Poisons;

    /// The number for the next poisoned command.
    fn next_poison(&self) -> u64;

    /// Called before the poisoned command with this number is sent.
    fn on_poison(&self, group: GroupId, number: u64);

    /// A new client with this address. With `through`, it knows only these nodes of one group.
    fn visitor<'a>(
        &'a self,
        cluster: &'a Cluster,
        address: u64,
        through: Option<(GroupId, &[NodeId])>,
    ) -> Box<dyn Visitor + 'a>;

    fn oracle(&self) -> Option<&dyn Oracle>;
}

/// A workload that knows, while its run lasts, when each record was caused and written, and that bears any command at
/// any time. Incidents are harsher with such a workload, and make exact demands.
///
/// `ends` has the label of each group of a restore point, and its last log index.
pub(crate) trait Oracle {
    /// Ends the faults of the workload's sinks and sources.
    fn heal_outside(&self);

    /// The number of commands of clients that have taken effect in a group.
    fn client_commands(&self, group: GroupId) -> usize;

    fn on_turn(&self, poison: u64, turn: Turn);

    /// Whether a point has all records that were written before `time`.
    fn is_complete(&self, life: usize, ends: &[(String, u64)], time: SystemTime) -> bool;

    /// Checks that the logs can have had these ends at one instant, which was not after `latest`.
    fn check_instant(
        &self,
        life: usize,
        ends: &[(String, u64)],
        latest: Option<SystemTime>,
    ) -> Result<(), Broken>;

    /// Whether log time was never far ahead of true time up to `time`.
    fn has_true_log_time(&self, life: usize, time: SystemTime, tolerance: Duration) -> bool;

    /// Whether log time was far behind true time at any record.
    fn has_late_log_time(&self, life: usize, tolerance: Duration) -> bool;
}

/// What has become of a poisoned command.
#[derive(Clone, Copy)]
pub(crate) enum Turn {
    /// With its log index, if a replica has met it.
    Logged(Option<u64>),
    /// An operator tries to skip it at a risk.
    Risked,
    /// Its caller or the operator has heard that it is skipped.
    Skipped,
}

/// How a life has come about.
#[derive(Clone, Copy, Default)]
pub(crate) struct Lineage {
    /// The number of the ancestor that began empty.
    pub(crate) origin: usize,
    /// Whether groups have lost records one by one. They have no common instant then, and a link may stop.
    pub(crate) is_uneven: bool,
}

pub(crate) enum Fork<'a> {
    /// `ends` has the label of each group, and its last log index.
    Restore {
        life: usize,
        ends: &'a [(String, u64)],
        founder: NodeId,
    },
    /// Each of these groups may lose its records after this log index. The life goes on.
    Loss(&'a [(GroupId, u64)]),
    Rescue,
    Reshape {
        founder: NodeId,
    },
    Empty,
}

/// The client that an incident brings along. Its results are checked like those of any client.
pub(crate) trait Visitor {
    /// Sends a new command. The error is a result that no client may get.
    fn send(&self, group: GroupId, errand: Errand) -> LocalBoxFuture<'_, Result<Sent, Broken>>;

    fn read(&self, group: GroupId, read: Read, timeout: Duration) -> LocalBoxFuture<'_, Result<(), String>>;
}

/// The command that an incident wants. Only a workload with an [`Oracle`] can grant each wish.
#[derive(Clone, Copy)]
pub(crate) enum Errand {
    Any,
    /// A command that is repeated with its idempotency key until it has a final result.
    Keyed,
    Bulky {
        command_bytes: u64,
        reply_bytes: u64,
    },
    /// The poisoned command with this number. All attempts have one idempotency key, if the run has keys.
    Poison(u64),
}

pub(crate) enum Sent {
    Acknowledged,
    Skipped,
    Failed(String),
}

impl From<ProposeError> for Sent {
    fn from(error: ProposeError) -> Sent {
        match error {
            ProposeError::NotCommitted { cause: Cause::Skipped, .. } => Sent::Skipped,
            error => Sent::Failed(error.to_string()),
        }
    }
}

impl dyn Visitor + '_ {
    /// Sends new commands until one is acknowledged.
    pub(crate) async fn insist(&self, group: GroupId) -> Result<(), Broken> {
        while !matches!(self.send(group, Errand::Any).await?, Sent::Acknowledged) {
            runtime::sleep(INTERVAL).await;
        }
        Ok(())
    }
}
