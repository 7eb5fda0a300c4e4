//! The settings for idempotency keys, and the tasks that bring them to the groups.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird_core::error::StartError;
use lovebird_core::format::identity::GroupId;
use lovebird_core::format::versions::BOUNDS_VERSION;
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
    /// Sets the memory for the [idempotency keys](crate::OnceKey) of all groups on this node, with their replies. The default is an eighth
    /// of the machine's memory, or of the limit of the process's container. A group goes by its fullest member.
    pub fn key_memory(mut self, bytes: u64) -> Self {
        self.settings.config.key_memory_bytes = Some(bytes);
        self
    }

    /// Lets the [plain keys](crate::OnceKey::plain) of this node's clients expire after `expiry`, and makes each of your groups take
    /// `per_second` new ones a second even when the [memory for keys](Self::key_memory) is full. Most programs need neither. Give all
    /// nodes the same values.
    ///
    /// The [budget](KeyBudgets::for_rate) allows half as much again, and the node logs [its size](KeyBudgets::key_memory_bytes) at the
    /// start. The leaders [raise the budgets](crate::Operator::raise_key_budgets) in the background. **A budget never falls.** This call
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

/// Deletes the groups in which a server of release 0.2.4 has kept the keys of its shards, as soon as no node can go back to that release.
pub(super) async fn delete_key_groups(node: AnyNode, names: Vec<String>) {
    let access = node.access();
    loop {
        let directory = access.directory();
        let live =
            directory.iter().flat_map(|directory| directory.live_names()).map(|(name, _)| name.to_string());
        let outdated: Vec<String> = live.filter(|name| names.contains(name)).collect();
        for name in outdated {
            if access.leading_term().is_some()
                && node.status().versions.library >= BOUNDS_VERSION
                && let Err(error) = node.operator().delete_groups(&name).await
            {
                tracing::debug!(name, %error, "cannot delete a group of idempotency keys yet");
            }
        }
        runtime::sleep(POLL_INTERVAL).await;
    }
}

/// The first group, and the named groups that are not the library's own.
fn groups_of_program(node: &NodeAccess) -> Vec<GroupId> {
    let directory = node.directory();
    let names = directory.iter().flat_map(|directory| directory.live_names());
    let named = names.filter(|(name, _)| !name.starts_with("lovebird.")).flat_map(|(_, name)| name.groups());
    (!node.is_vacated()).then_some(0).into_iter().chain(named).collect()
}
