//! What only [`serve`](crate::serve) needs of a builder.

use std::sync::Arc;

use lovebird_core::groups::GroupDefinition;
use lovebird_core::ports::access::{Authorizer, default_rules};
use lovebird_kafka::Offsets;

use super::NodeBuilder;
use crate::Tls;
use crate::host::OptionalGroup;
use crate::services::NoService;
use crate::settings::Keep;

impl<S> NodeBuilder<S> {
    /// Lets a flag override the expiry of [`NodeBuilder::idempotency_keys`], if the program has called that.
    pub(crate) fn override_key_expiry(mut self, expiry: std::time::Duration) -> Self {
        if let Some(keys) = &mut self.settings.keys {
            keys.expiry = expiry;
        }
        self
    }

    /// Lets the node hold the offsets of Kafka's clients. Without a port, it does so only in a cluster that has them already.
    pub(crate) fn kafka_offsets(mut self, has_port: bool) -> Self {
        let definition = GroupDefinition::new(Offsets::NAME, 1, |_| Offsets::default());
        self.settings.program.optional = Some(OptionalGroup { definition, is_wanted: has_port });
        self
    }

    /// Lets the node hold the group in which a server of release 0.2.4 has kept the idempotency keys of these shards, until it is deleted.
    pub(crate) fn spare_keys(mut self, shards: &str) -> Self {
        let name = format!("{shards}.keys");
        if self.settings.program.spare.iter().all(|spare| spare.name != name) {
            self.settings.program.spare.push(GroupDefinition::new(name, 1, |_| NoService::default()));
        }
        self
    }

    /// How much log the groups of a name keep beyond their newest snapshot.
    pub(crate) fn kept_history(&self, name: &str) -> Keep {
        let retention = self.settings.groups.retentions.get(name);
        let nothing = Keep { time: std::time::Duration::ZERO, bytes: 0, records: 0 };
        retention.map(|retention| retention.as_keep()).or(self.settings.config.keep).unwrap_or(nothing)
    }

    /// The certificates, and the rules for callers. Fails if a type of a service cannot work.
    pub(crate) fn checked_access(&self) -> Result<(Option<Tls>, Authorizer), String> {
        let rules = self.settings.access.rules.clone().unwrap_or_else(|| Arc::new(default_rules));
        self.settings.unfit.clone().map_or(Ok((self.settings.access.tls.clone(), rules)), Err)
    }
}
