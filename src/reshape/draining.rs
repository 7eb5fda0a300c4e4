//! Brings the old cluster to rest: stops its groups at a moment when the feeds have nothing left.

use std::collections::BTreeMap;
use std::time::Duration;

use lovebird_core::format::directory::{FEEDS_NAME, KAFKA_NAME};
use lovebird_core::format::drain::Stage;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::snapshot_store::SnapshotFile;
use lovebird_feeds::reshape::OldRegistry;

use super::convert::Conversion;
use super::files::Snapshots;
use super::plan::Plan;
use super::steps::Run;

/// Pause between two looks at the feeds.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The progress of the feeds is shown this often.
const SHOW_INTERVAL: Duration = Duration::from_secs(2);

/// Kafka's running consumers get this time to commit. By default, they do so every five seconds.
const COMMIT_TIME: Duration = Duration::from_secs(10);

/// The last log index in each group of the names that feeds read.
type Ends = BTreeMap<String, Vec<u64>>;

impl Run {
    /// Takes all groups into `stage`. While the others drain, the groups of feeds and jobs must go on.
    pub(super) async fn enter(&mut self, plan: &Plan, stage: Stage) -> Result<(), String> {
        let stage_of = |group| {
            if stage == Stage::Draining && plan.fed_groups.contains(group) { Stage::Open } else { stage }
        };
        self.old
            .enter(stage, plan.old.placements.keys().map(|group| (*group, stage_of(group))).collect())
            .await
    }

    /// Stops all groups at a moment when the feeds have nothing left.
    pub(super) async fn freeze(&mut self, plan: &Plan) -> Result<(), String> {
        self.show("Step 2 of 5: the service now refuses new commands. Its links and feeds finish.");
        let began = Instant::now();
        let mut first_rest = None;
        loop {
            self.enter(plan, Stage::Draining).await?;
            self.wait_for_feeds(plan, None).await?;
            self.wait_for_consumers(plan, began + COMMIT_TIME).await?;
            self.enter(plan, Stage::Frozen).await?;
            // A link or a job may have written a record since the last look.
            let Some((feed, _)) = self.behind(plan, None).await? else { return Ok(()) };
            if first_rest.get_or_insert(Instant::now()).until(Instant::now()) > self.settings.patience {
                return Err(format!("{feed} keeps getting new records"));
            }
        }
    }

    /// Waits until the feeds have delivered what their sources have now. `files` must have the feeds' registry.
    pub(super) async fn wait_for_backlog(&self, plan: &Plan, files: &Snapshots) -> Result<(), String> {
        self.wait_for_feeds(plan, Some(&self.ends(plan, &plan.registry(files)?).await?)).await
    }

    /// Waits until the feeds have reached `ends`, or else the present ends of their sources.
    async fn wait_for_feeds(&self, plan: &Plan, ends: Option<&Ends>) -> Result<(), String> {
        let (mut least, mut progressed, mut shown) = (u64::MAX, Instant::now(), Instant::now());
        while let Some((feed, records)) = self.behind(plan, ends).await? {
            let now = Instant::now();
            if records < least {
                (least, progressed) = (records, now);
            } else if progressed.until(now) > self.settings.patience {
                return Err(format!("{feed} does not deliver its last records"));
            }
            if shown.until(now) >= SHOW_INTERVAL {
                shown = now;
                self.show(&format!("Waiting for {feed}. The feeds have {records} records left."));
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn wait_for_consumers(&self, plan: &Plan, deadline: Instant) -> Result<(), String> {
        let Some(offsets) = plan.group_of(KAFKA_NAME) else { return Ok(()) };
        while Instant::now() < deadline {
            let files = self.old.copy(self.workspace.fresh("look")?, |group, _| group == offsets).await?;
            let offsets = self.settings.kafka.carry(&self.old, plan, &files).await?;
            if !offsets.is_worth_waiting {
                break;
            }
            self.show(&format!(
                "Waiting for Kafka's consumer groups {:?} to commit their offsets.",
                offsets.behind
            ));
            runtime::sleep(10 * POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Names a feed that has records left, and counts those of all feeds.
    async fn behind(&self, plan: &Plan, ends: Option<&Ends>) -> Result<Option<(String, u64)>, String> {
        let Some(registry) = plan.group_of(FEEDS_NAME) else { return Ok(None) };
        let registry = plan
            .registry(&self.old.copy(self.workspace.fresh("look")?, |group, _| group == registry).await?)?;
        Ok(match ends {
            Some(ends) => plan.feeds.behind(&registry, ends),
            None => plan.feeds.behind(&registry, &self.ends(plan, &registry).await?),
        })
    }

    async fn ends(&self, plan: &Plan, registry: &OldRegistry) -> Result<Ends, String> {
        let mut ends = Ends::new();
        for source in plan.feeds.sources(registry) {
            ends.insert(source.clone(), self.old.ends(plan.groups_of(&source)).await?);
        }
        Ok(ends)
    }
}

/// Proves from the backup alone that no record is left behind. `ends` has the last log index of each of its groups.
pub(super) fn check_at_rest(
    drained: &Plan,
    conversion: &Conversion,
    ends: &BTreeMap<u32, u64>,
) -> Result<(), String> {
    let Conversion { plan, old: files, .. } = conversion;
    let named = ends.keys().filter(|group| **group > crate::shards::directory::DIRECTORY_GROUP);
    if !named.eq(drained.old.placements.keys()) || plan.old.names.keys().ne(drained.old.names.keys()) {
        return Err("the cluster's groups have changed during the reshape".to_owned());
    }
    for group in conversion.replaced() {
        if Some(&files.open(group)?.meta().numbering.last_index) != ends.get(&group) {
            return Err(format!("group {} has taken commands during the backup", plan.old.label(group)));
        }
    }
    let registry = plan.registry(files)?;
    let ends_of = |source: String| {
        let ends = plan.groups_of(&source).filter_map(|group| ends.get(&group).copied()).collect();
        (source, ends)
    };
    match plan.feeds.behind(&registry, &plan.feeds.sources(&registry).into_iter().map(ends_of).collect()) {
        Some((feed, _)) => Err(format!("{feed} has not delivered its last records")),
        None => Ok(()),
    }
}
