//! Sizes the budgets for plain idempotency keys.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird_core::error::StartError;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;
use lovebird_core::session::{EXPIRY_MS_MAX, KeyBudgets};

use super::NodeBuilder;
use crate::host::{AnyNode, Config};

/// Pause between two looks at the groups that this node leads.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Keys {
    budgets: KeyBudgets,
    pub(super) expiry: Duration,
}

impl<S> NodeBuilder<S> {
    /// Makes room for `per_second` new [plain keys](crate::OnceKey::plain) a second, and lets those of this node's clients expire
    /// after `expiry`. Without this call, a group has room for 12 keys a second that last a day. Give all nodes the same values.
    ///
    /// **A key takes up to 100 bytes of memory on each replica**, if its reply is short. So 100 keys a second take 36 MB with an
    /// expiry of an hour, and 864 MB with one of a day. The [budget](KeyBudgets::for_rate) allows half as much again, and the node
    /// logs [its size](KeyBudgets::key_memory_bytes) at the start. Each of your groups gets the whole budget, but takes memory only
    /// for the keys that it has.
    ///
    /// The leaders [raise the budgets](crate::Operator::raise_key_budgets) in the background. **A budget never falls.** This call
    /// replaces the expiry in [`NodeBuilder::client_options`], which also applies to the names of numbered keys. Clients in other processes
    /// choose their own expiry.
    pub fn idempotency_keys(mut self, per_second: u64, expiry: Duration) -> Self {
        self.settings.keys = Some(Keys { budgets: KeyBudgets::for_rate(per_second, expiry), expiry });
        self
    }
}

impl Keys {
    pub(super) fn configure(self, config: &mut Config) -> Result<(), StartError> {
        let invalid =
            |problem| StartError::Config(format!("{problem}: correct the call of `idempotency_keys`"));
        if !(1..=u128::from(EXPIRY_MS_MAX)).contains(&self.expiry.as_millis()) {
            return Err(invalid("a key must last from a millisecond to 366 days".to_owned()));
        }
        self.budgets.check().map_err(invalid)?;
        config.client.key_expiry = self.expiry;
        tracing::info!(
            "each group gets room for {} idempotency keys, which take up to {} MB of memory with short replies",
            self.budgets.keys,
            self.budgets.key_memory_bytes().div_ceil(1_000_000)
        );
        Ok(())
    }

    /// Runs until the node ends, because it may come to lead a new group at any time.
    pub(super) async fn raise_budgets(self, node: AnyNode) {
        if self.budgets == KeyBudgets::default() {
            return;
        }
        let access = node.access();
        let operator = node.operator().with_timeout(Duration::ZERO);
        let mut raised = BTreeSet::new();
        loop {
            for group in groups_of_program(&access) {
                // A group that is created again has the default budgets, and a new incarnation.
                let Some(replica) = access.replica(group) else { continue };
                if !replica.leads || raised.contains(&(group, replica.incarnation)) {
                    continue;
                }
                match operator.for_group(group).raise_key_budgets(self.budgets).await {
                    Ok(_) => _ = raised.insert((group, replica.incarnation)),
                    Err(error) => {
                        lovebird_core::throttled!(warn, %error, "cannot raise a budget for idempotency keys yet");
                    }
                }
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The first group, and the named groups that are not the library's own.
fn groups_of_program(node: &NodeAccess) -> Vec<GroupId> {
    let directory = node.directory();
    let names = directory.iter().flat_map(|directory| directory.live_names());
    let named = names.filter(|(name, _)| !name.starts_with("lovebird.")).flat_map(|(_, name)| name.groups());
    (!node.is_vacated()).then_some(0).into_iter().chain(named).collect()
}
