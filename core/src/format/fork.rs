//! What the nodes of a cluster know about the restore, the rescue or the reshape that has made it.

use serde::{Deserialize, Serialize};

use super::identity::ClusterId;

/// The two halves of a trial's id differ by these bits. **This is a data format.**
const TRIAL_PATTERN: u32 = 0x7472_6961;

/// A *trial* is a restored cluster that keeps away from other systems, until an operator declares it the real one.
///
/// The mark of a trial is its id. So each node has the mark before it has any data, and cannot lose it. Any other id looks like that of
/// a trial with a chance of one in four billion. Its cluster would then show the trouble, and need the declaration once.
impl ClusterId {
    /// An id for a new cluster.
    #[doc(hidden)]
    pub fn draw(random: u64, is_trial: bool) -> ClusterId {
        let low = random as u32;
        let trial = ClusterId(u64::from(low ^ TRIAL_PATTERN) << 32 | u64::from(low));
        match is_trial {
            true => trial,
            false if random == trial.0 => ClusterId(random ^ 1),
            false => ClusterId(random),
        }
    }

    /// Whether this cluster is a trial, unless it has been declared the real one.
    #[doc(hidden)]
    pub fn began_as_trial(self) -> bool {
        self == ClusterId::draw(self.0, true)
    }
}

/// Marks a cluster that continues the log of another one. The [era](super::era) of its terms tells where the logs part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkRecord {
    /// The clusters whose place this one takes, as an operator has said. Their nodes retire when they meet it.
    pub replaces: Vec<ClusterId>,
}

/// A node's answer to the question where its cluster comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestry {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// Its name.
    pub name: String,
    /// `None` unless a restore, a rescue or a reshape has made the cluster.
    pub fork: Option<ForkRecord>,
}
