//! What the incidents and the operator need from the workload that the nodes run.
//!
//! A restore, a rescue, a reshape or the loss of all disks ends the *life* of a cluster, and begins the next one.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lovebird::check::Need;
use lovebird::clients::Cause;
use lovebird::host::Program;
use lovebird::services::Model;
use lovebird::shards::GroupId;
use lovebird::{NodeId, ProposeError, Read};
use lovebird_core::ports::runtime;

use super::instants::Instants;
use super::poisons::Poisons;
use super::waiting::INTERVAL;

/// A workload that follows its cluster through all incidents.
pub(crate) trait Cast: Send + Sync {
    /// The groups that hold the workload's states. There is at least one.
    fn groups(&self) -> Vec<GroupId>;

    fn is_on_disk(&self, group: GroupId) -> bool;

    fn model(&self, group: GroupId) -> Model;

    /// Describes what a reshape would do. `None` if it has been done, or if this run has none.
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

    /// Gives this poison to the next new wake of the group that reaches a ready-made timer.
    fn poison_timer(&self, group: GroupId, poison: u64);

    fn on_turn(&self, poison: u64, turn: Turn);

    /// Makes a record give another result when this run of a node applies it. Only a diary in memory does that.
    fn change_record(&self, node: NodeId, run: u64, group: GroupId, index: u64);

    /// From now on, each replica takes this long to apply a command. In primary-backup, the primary takes this long to execute it.
    fn set_command_time(&self, time: Duration);

    /// Whether the workload has commands for this need.
    fn can_meet(&self, group: GroupId, need: Need) -> bool;

    /// The number of commands that have taken effect in a group, without those of links.
    fn commands_taken(&self, group: GroupId) -> usize;

    /// When each record of a life was caused and written.
    fn instants(&self, life: usize) -> Instants;

    /// A new client with this address. With `through`, it knows only these nodes.
    fn visitor(&self, address: u64, through: Option<&[NodeId]>) -> Box<dyn Visitor>;
}

/// What has become of a poisoned command.
#[derive(Clone, Copy)]
pub(crate) enum Turn {
    /// An operator tries to skip it with `skip_accepting_risk`, although a replica that does not answer may have applied it.
    Risked,
    /// The operator has heard that it is skipped.
    Skipped,
}

/// How a life has come about.
#[derive(Clone, Copy, Default)]
pub(crate) struct Lineage {
    /// The number of the life that began with an empty cluster, and from which this one descends. It may be this life itself.
    pub(crate) origin: usize,
    /// Whether groups have lost records independently of each other. Their logs then end at different instants, and a link may stop.
    pub(crate) is_uneven: bool,
}

pub(crate) enum Fork<'a> {
    /// `ends` has the label of each group, and its last log index.
    Restore {
        life: usize,
        ends: &'a [(String, u64)],
    },
    /// Each of these groups may lose its records after this log index. The life goes on.
    Loss(&'a [(GroupId, u64)]),
    Rescue,
    Reshape,
    Empty,
}

/// The client that an incident brings along. Its results are checked like those of any client.
pub(crate) trait Visitor {
    fn send(&self, group: GroupId, errand: Errand) -> LocalBoxFuture<'_, Sent>;

    fn read(&self, group: GroupId, read: Read, timeout: Duration) -> LocalBoxFuture<'_, Result<(), String>>;
}

/// The command that an incident wants.
#[derive(Clone, Copy)]
pub(crate) enum Errand {
    Any,
    /// Any command, sent without a session.
    WithoutSession,
    /// A command that is repeated with its idempotency key until it has a final result.
    Keyed,
    /// An ordinary command takes its place if the workload cannot meet the need.
    Needed(Need),
    /// The poisoned command with this number. With `has_key`, all attempts have one idempotency key.
    Poison {
        number: u64,
        has_key: bool,
    },
    /// A command for [`Need::Undoable`] that gets the poison with this number. A repeat has the bytes of the visitor's last such command.
    Failing {
        number: u64,
        is_repeat: bool,
    },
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
    pub(crate) async fn insist(&self, group: GroupId) {
        while !matches!(self.send(group, Errand::Any).await, Sent::Acknowledged) {
            runtime::sleep(INTERVAL).await;
        }
    }
}
