//! The first step of a reshape, which changes nothing in the old cluster.

use std::sync::Arc;

use lovebird_core::format::identity::ClusterId;
use lovebird_core::ports::runtime;
use lovebird_storage::rescue::{Import, check_import};

use super::convert::Conversion;
use super::files::{OLD, check_writable};
use super::plan::Plan;
use super::room::Need;
use super::steps::{Run, make_plan};

impl Run {
    /// Finds all that cannot work, while the old cluster serves.
    pub(super) async fn check(&self) -> Result<(Arc<Plan>, Import), String> {
        self.show("Step 1 of 5: checking this program against the cluster, which keeps serving.");
        let import = self.import(self.old.is_trial().await?)?;
        check_import(&*self.settings.disk, &self.settings.config.data_dir, &import)
            .map_err(|error| error.to_string())?;
        check_writable(&*self.settings.disk, &self.settings.config.data_dir)?;
        self.discard_unfinished_data().await?;
        let is_first = |_, label: &str| !label.contains('/') || label.ends_with("/0");
        let sample = Arc::new(self.old.copy(self.workspace.fresh(OLD)?, is_first).await?);
        let plan = make_plan(&self.wish, &sample).await?;
        let model = self.old.status.cluster.model;
        if model != import.model && plan.children.iter().all(|child| child.group != 0) {
            return Err(format!("the first state machine uses the {model} model: define it in this model"));
        }
        if let Some((group, _)) = plan.old.placements.iter().find(|(_, placement)| placement.is_lost()) {
            return Err(format!("group {} is lost: recreate it, or delete its name", plan.old.label(*group)));
        }
        self.old.check_versions(&plan.old).await?;
        // A backlog is delivered before the stop, and a feed that fails causes none.
        self.wait_for_backlog(&plan, &sample).await?;
        let offsets = self.settings.kafka.carry(&self.old, &plan, &sample).await?;
        if !offsets.is_worth_waiting && !self.settings.skips_kafka_messages {
            offsets.check_nobody_is_behind()?;
        }
        plan.changes.iter().for_each(|change| self.show(change));
        let conversion =
            Conversion::new(plan.clone(), sample, self.workspace.clone(), 0, &self.settings.config);
        let need = Need::at_least(&plan, &conversion.old, &conversion.try_out().await?)?;
        self.workspace.clear()?;
        need.check(&*self.settings.disk, &self.settings.config.data_dir).map(|()| (plan, import))
    }

    /// Describes the first node of the new cluster. A trial stays one.
    fn import(&self, is_trial: bool) -> Result<Import, String> {
        let (config, status) = (&self.settings.config, &self.old.status);
        if config.data_dir.as_os_str().is_empty() {
            return Err("the new cluster has no data directory: set one".to_owned());
        }
        let node =
            Some(config.id).filter(|id| *id > 0).or(status.members.iter().map(|member| member.id).min());
        let node = node.unwrap_or(1);
        let old_address =
            status.members.iter().find(|member| member.id == node).map(|member| &member.address);
        let address = config.members.get(&node).or(old_address).unwrap_or(&config.listen).clone();
        Ok(Import {
            cluster: ClusterId::draw(runtime::random_u64(), is_trial),
            cluster_name: status.cluster.name.clone(),
            node,
            incarnation: runtime::random_u64(),
            address,
            model: self.wish.program.model,
        })
    }
}
