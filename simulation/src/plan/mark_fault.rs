//! A fault that happens when a node reaches a `sometimes!` mark, and not at a fixed time.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Direction, UnsyncedData};

/// The default duration. It is long enough for an election.
const DEFAULT_DURATION_MS: u64 = 1000;

/// A fault that hits the first node that reaches a `sometimes!` mark. It happens at most once.
///
/// ```
/// use lovebird_simulation::plan::{Effect, MarkFault, Plan};
///
/// let mut fault = MarkFault::new("a payment is sent, but not recorded yet", Effect::Kill);
/// fault.from_ms = 2000;
/// let plan = Plan::of(17, "main").with_fault_at_mark(fault);
/// assert_eq!(plan.at_marks.len(), 1);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MarkFault {
    /// The text of the mark.
    pub mark: String,
    /// What happens to the node.
    pub effect: Effect,
    /// Until this time, the mark triggers nothing. In milliseconds since the start of the plan.
    #[serde(default)]
    pub from_ms: u64,
    /// After this many milliseconds, the node starts again, or its links heal.
    #[serde(default = "default_duration_ms")]
    pub for_ms: u64,
    /// If this is set, only this node triggers the fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
}

/// What happens to the node that has reached a mark.
///
/// Nothing can interrupt a running function. So after a crash, the code behind the mark still runs until its task
/// next waits. But none of its writes reaches the node's disk, and none of its messages leaves the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Effect {
    /// The process is killed. The disk keeps all written data.
    Kill,
    /// The machine loses power, and the disk keeps this part of the unsynced data.
    PowerLoss(UnsyncedData),
    /// The node is cut off from all other nodes. Clients still reach it.
    Isolate(Direction),
    /// The link to this node or client is cut in both directions.
    Cut(u64),
    /// The cluster splits in two. The node stays together with these nodes.
    Partition(Vec<u64>),
}

fn default_duration_ms() -> u64 {
    DEFAULT_DURATION_MS
}

impl MarkFault {
    /// Creates a fault that happens as soon as any node reaches the mark with this text, and lasts one second.
    pub fn new(mark: &str, effect: Effect) -> MarkFault {
        MarkFault { mark: mark.to_owned(), effect, from_ms: 0, for_ms: DEFAULT_DURATION_MS, node: None }
    }

    /// The nodes and clients that this fault names.
    #[cfg(madsim)]
    pub(crate) fn addresses(&self) -> impl Iterator<Item = u64> {
        let of_effect = match &self.effect {
            Effect::Cut(peer) => std::slice::from_ref(peer),
            Effect::Partition(side) => side,
            Effect::Kill | Effect::PowerLoss(_) | Effect::Isolate(_) => &[],
        };
        of_effect.iter().copied().chain(self.node)
    }
}

impl Effect {
    /// The name of this kind of fault.
    pub fn kind(&self) -> &'static str {
        match self {
            Effect::Kill => "kill at a mark",
            Effect::PowerLoss(_) => "power loss at a mark",
            Effect::Isolate(_) => "isolation at a mark",
            Effect::Cut(_) => "cut at a mark",
            Effect::Partition(_) => "partition at a mark",
        }
    }
}

/// Says what happens, as a sentence without its subject.
impl fmt::Display for MarkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "reaches {:?}, and ", self.mark)?;
        match &self.effect {
            Effect::Kill => write!(f, "is killed and stays down"),
            Effect::PowerLoss(_) => write!(f, "loses power"),
            Effect::Isolate(Direction::Inwards) => write!(f, "hears no other node"),
            Effect::Isolate(Direction::Outwards) => write!(f, "is heard by no other node"),
            Effect::Isolate(Direction::Both) => write!(f, "is cut off from the other nodes"),
            Effect::Cut(peer) => write!(f, "loses its link to address {peer}"),
            Effect::Partition(side) => write!(f, "is split off together with the nodes {side:?}"),
        }?;
        write!(f, " for {} ms", self.for_ms)
    }
}
