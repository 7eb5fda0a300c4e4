//! What the nodes of a cluster know about the restore, the rescue or the reshape that has made it.

use serde::{Deserialize, Serialize};

use super::identity::ClusterId;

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
