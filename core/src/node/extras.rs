//! What a node gets at its start beside its `Parts` and `Options`.

use std::sync::Arc;
use std::time::Duration;

use crate::format::fork::ForkRecord;
use crate::groups::GroupDefinition;
use crate::history::MakeService;
use crate::history::Scaling;
use crate::ports::extension::Extension;
use crate::ports::tenants::Tenants;
use crate::repair::Repairs;
use crate::replica::guard::FailedRecords;

/// The further parts of a node.
#[doc(hidden)]
#[derive(Default)]
pub struct Extras {
    /// Follows the node's logs.
    pub extension: Option<Arc<dyn Extension>>,
    /// Definitions that count only if the node's directory has their names already. So a node starts after its program has dropped an extension.
    pub spare: Vec<GroupDefinition>,
    /// Without this, the node cannot repair itself.
    pub repairs: Option<Repairs>,
    /// Without this, a record that fails stops its replica.
    pub failed_records: Option<FailedRecords>,
    /// Creates the first group's service again, after a panic has spoilt it.
    pub make: Option<MakeService>,
    /// Log time follows a jump of the wall clocks up to this length.
    pub clock_jump_max: Duration,
    /// The budget for the logs of all named groups. `None` takes the default.
    pub log_bytes: Option<u64>,
    /// Whether all groups switch to the version for plain keys at once. The first such key then needs only a majority.
    pub expects_keys: bool,
    /// Whether a node's certificate is enough to add that node to the members.
    pub admits_nodes: bool,
    /// The name of the nodes that may fail together with this one.
    pub zone: Option<String>,
    /// The zone in which the leaders should be. It counts only together with `zone`.
    pub leader_zone: Option<String>,
    /// Whether leases are short, so that a dead leader is replaced sooner.
    pub has_fast_failover: bool,
    /// The limits of the log that grow with a large state.
    pub scaling: Scaling,
    /// Without this, a caller has the same rights in all groups.
    pub tenants: Option<Tenants>,
    /// Set if a restore, a rescue or a reshape has made the cluster.
    pub fork: Option<ForkRecord>,
}
