//! The steps of a reshape, of a rehearsal and of an abort. The [module](super) lists them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use lovebird_core::format::directory::{FEEDS_NAME, KAFKA_NAME};
use lovebird_core::format::drain::Stage;
use lovebird_core::format::identity::ClusterId;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::snapshot_store::SnapshotFile;
use lovebird_feeds::reshape::OldRegistry;
use lovebird_storage::rescue::{Import, check_import, import_groups, verify_groups};
use lovebird_storage::{ReadOnlyDisk, RealDisk};

use super::convert::{Conversion, on_worker};
use super::files::{Snapshots, Workspace};
use super::old_cluster::OldCluster;
use super::plan::{Plan, Wish};
use super::report::Aftermath;
use super::{Error, Report, Reshape};

/// Pause between two looks at the feeds.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The progress of the feeds is shown this often.
const SHOW_INTERVAL: Duration = Duration::from_secs(2);

/// Kafka's running consumers get this time to commit. By default, they do so every five seconds.
const COMMIT_TIME: Duration = Duration::from_secs(10);

/// The last log index in each group of the names that feeds read.
type Ends = BTreeMap<String, Vec<u64>>;

/// A reshape of a running cluster. The errors of its steps are sentences.
struct Run {
    settings: Reshape,
    wish: Wish,
    old: OldCluster,
    workspace: Arc<Workspace>,
}

fn untouched(reason: String) -> Error {
    Error::new(reason, Aftermath::Untouched)
}

impl Reshape {
    fn wish(&self) -> Result<Wish, String> {
        Ok(Wish {
            program: self.program.clone()?,
            first_into: self.first_into.clone(),
            keys_group: self.keys_group.clone(),
        })
    }

    fn workspace(&self) -> Result<Arc<Workspace>, String> {
        let around_data = self.config.data_dir.parent().filter(|parent| !parent.as_os_str().is_empty());
        Workspace::create(self.scratch.as_deref().or(around_data).unwrap_or(Path::new(".")))
    }

    async fn connect(&self, addresses: Vec<String>) -> Result<OldCluster, String> {
        OldCluster::connect(&self.config.cluster, addresses, self.tls.clone(), self.patience).await
    }
}

async fn make_plan(wish: &Wish, files: &Arc<Snapshots>) -> Result<Arc<Plan>, String> {
    let (wish, files) = (wish.clone(), files.clone());
    on_worker(move || Plan::new(&wish, &files).map(Arc::new)).await
}

pub(super) fn run(settings: Reshape, addresses: Vec<String>) -> BoxFuture<'static, Result<Report, Error>> {
    Box::pin(async move {
        let wish = settings.wish().map_err(untouched)?;
        let old = settings.connect(addresses).await.map_err(untouched)?;
        let workspace = settings.workspace().map_err(untouched)?;
        let mut run = Run { settings, wish, old, workspace };
        let before = match run.old.stage() {
            Stage::Open => Aftermath::Untouched,
            Stage::Draining | Stage::Frozen => Aftermath::Stopped,
            Stage::Retired => Aftermath::Retired,
        };
        let (plan, import) = run.check().await.map_err(|reason| Error::new(reason, before))?;

        let stopped = Instant::now();
        let finished = async {
            let (files, warnings) = run.stop_and_convert(&plan).await?;
            run.retire(&plan).await?;
            run.write_data_directory(files, import.clone()).await.map(|()| warnings)
        };
        match finished.await {
            Ok(mut warnings) => {
                let twice = "An earlier reshape had retired the cluster. If it has finished, too, only one result may ever run.";
                warnings.extend((before == Aftermath::Retired).then(|| twice.to_owned()));
                let duration = stopped.until(Instant::now());
                Ok(Report {
                    changes: plan.changes.clone(),
                    warnings,
                    duration,
                    node: Some((import.node, import.address)),
                })
            }
            Err(reason) if run.old.stage() == Stage::Retired => Err(Error::new(reason, Aftermath::Retired)),
            Err(reason) if run.old.was_never_drained() => Err(untouched(reason)),
            Err(reason) => match reopen(&mut run.old).await {
                Ok(()) => Err(Error::new(reason, Aftermath::Continued)),
                Err(_) => Err(Error::new(reason, Aftermath::Stopped)),
            },
        }
    })
}

impl Run {
    fn show(&self, line: &str) {
        (self.settings.progress)(line);
    }

    /// Finds all that cannot work, while the old cluster serves.
    async fn check(&self) -> Result<(Arc<Plan>, Import), String> {
        self.show("Step 1 of 5: checking this program against the cluster, which keeps serving.");
        let import = self.import()?;
        check_import(&RealDisk, &self.settings.config.data_dir, &import)
            .map_err(|error| error.to_string())?;
        let folder = self.workspace.fresh("old")?;
        let is_first = |_, label: &str| !label.contains('/') || label.ends_with("/0");
        let sample = Arc::new(self.old.copy(folder.clone(), is_first).await?);
        let plan = make_plan(&self.wish, &sample).await?;
        let model = self.old.status.cluster.model;
        if model != import.model && plan.children.iter().all(|child| child.group != 0) {
            return Err(format!("the first state machine uses the {model} model: define it in this model"));
        }
        if let Some((group, _)) = plan.old.placements.iter().find(|(_, placement)| placement.is_lost()) {
            return Err(format!("group {} is lost: recreate it, or delete its name", plan.old.label(*group)));
        }
        // A backlog is delivered before the stop, and a feed that fails causes none.
        self.wait_for_feeds(&plan, Some(&self.ends(&plan, &plan.registry(&sample)?).await?)).await?;
        plan.changes.iter().for_each(|change| self.show(change));
        Conversion { plan: plan.clone(), old: sample, workspace: self.workspace.clone(), cut_time: 0 }
            .try_out()
            .await?;
        self.workspace.remove(&folder).map(|()| (plan, import))
    }

    /// Describes the first node of the new cluster.
    fn import(&self) -> Result<Import, String> {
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
            cluster: ClusterId(runtime::random_u64()),
            cluster_name: status.cluster.name.clone(),
            node,
            incarnation: runtime::random_u64(),
            address,
            model: self.wish.program.model,
        })
    }

    /// Returns the snapshots of the new cluster, and the warnings.
    async fn stop_and_convert(&mut self, plan: &Plan) -> Result<(Snapshots, Vec<String>), String> {
        if self.old.stage() == Stage::Retired {
            self.show("Step 2 of 5: an earlier reshape has stopped the cluster already.");
        } else {
            self.freeze(plan).await?;
        }

        self.show("Step 3 of 5: taking a backup, and converting it.");
        let progress = |done: usize, count: usize| self.show(&format!("Copied {done} of {count} groups."));
        let backup = self.old.back_up(self.workspace.fresh("old")?, progress).await?;
        let files = Arc::new(Snapshots(
            backup.groups.iter().map(|group| (group.id, group.snapshot.clone())).collect(),
        ));
        let cut_time = backup.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
        let conversion = Conversion {
            plan: make_plan(&self.wish, &files).await?,
            old: files,
            workspace: self.workspace.clone(),
            cut_time,
        };
        let ends = backup.groups.iter().map(|group| (group.id, group.index)).collect();
        check_at_rest(plan, &conversion, &ends)?;

        let offsets = self.settings.kafka.carry(&self.old, plan, &conversion.old).await?;
        let files = conversion.run(offsets.state, &*self.settings.progress).await?;
        let left_out = |name| {
            format!(
                "{name} lacks its oldest records, because all its replicas had lost the snapshot before them."
            )
        };
        Ok((
            files,
            offsets.warnings.into_iter().chain(backup.records_left_out.iter().map(left_out)).collect(),
        ))
    }

    /// Takes all groups into `stage`. While the others drain, the groups of feeds and jobs must go on.
    async fn enter(&mut self, plan: &Plan, stage: Stage) -> Result<(), String> {
        let stage_of = |group| {
            if stage == Stage::Draining && plan.fed_groups.contains(group) { Stage::Open } else { stage }
        };
        self.old
            .enter(stage, plan.old.placements.keys().map(|group| (*group, stage_of(group))).collect())
            .await
    }

    /// Stops all groups at a moment when the feeds have nothing left.
    async fn freeze(&mut self, plan: &Plan) -> Result<(), String> {
        // This order changes nothing but the version, which needs all members.
        self.enter(plan, Stage::Open).await?;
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
            if !self.settings.kafka.carry(&self.old, plan, &files).await?.is_worth_waiting {
                break;
            }
            self.show("Waiting for Kafka's consumers to commit their offsets.");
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

    async fn retire(&mut self, plan: &Plan) -> Result<(), String> {
        self.show("Step 4 of 5: retiring the old cluster.");
        self.enter(plan, Stage::Retired).await
    }

    async fn write_data_directory(&self, files: Snapshots, import: Import) -> Result<(), String> {
        let data = self.settings.config.data_dir.clone();
        self.show(&format!("Step 5 of 5: writing {}.", data.display()));
        let (files, workspace): (Vec<PathBuf>, _) = (files.0.into_values().collect(), self.workspace.clone());
        on_worker(move || {
            let _in_use = workspace;
            import_groups(&ReadOnlyDisk, &files, Arc::new(RealDisk), &data, &import)
                .map(drop)
                .map_err(|error| error.to_string())
        })
        .await
    }
}

/// Proves from the backup alone that no record is left behind. `ends` has the last log index of each of its groups.
fn check_at_rest(drained: &Plan, conversion: &Conversion, ends: &BTreeMap<u32, u64>) -> Result<(), String> {
    let Conversion { plan, old: files, .. } = conversion;
    let named = ends.keys().filter(|group| **group > crate::directory::DIRECTORY_GROUP);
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

async fn reopen(old: &mut OldCluster) -> Result<(), String> {
    let groups = old.groups().await?;
    old.enter(Stage::Open, groups.into_iter().map(|group| (group, Stage::Open)).collect()).await
}

pub(super) fn abort(
    settings: Reshape,
    addresses: Vec<String>,
    even_if_retired: bool,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let mut old = settings.connect(addresses).await.map_err(untouched)?;
        if old.stage() == Stage::Retired && !even_if_retired {
            return Err(untouched(
                "the reshape has retired this cluster, so the new one may have taken commands: finish the reshape, or go \
                 back after you have deleted the new cluster's data"
                    .to_owned(),
            ));
        }
        if old.was_never_drained() {
            return Ok(());
        }
        reopen(&mut old).await.map_err(|reason| Error::new(reason, Aftermath::Stopped))
    })
}

pub(super) fn rehearse(settings: Reshape, backup: PathBuf) -> BoxFuture<'static, Result<Report, Error>> {
    let rehearsal = async move {
        let (began, files) = (Instant::now(), Arc::new(Snapshots::of_backup(&backup)?));
        let plan = make_plan(&settings.wish()?, &files).await?;
        let conversion =
            Conversion { plan: plan.clone(), old: files, workspace: settings.workspace()?, cut_time: 0 };
        let new: Vec<PathBuf> = conversion.run(None, &*settings.progress).await?.0.into_values().collect();
        let duration = began.until(Instant::now());
        on_worker(move || verify_groups(&ReadOnlyDisk, &new).map_err(|error| error.to_string())).await?;
        Ok(Report { changes: plan.changes.clone(), duration, ..Report::default() })
    };
    Box::pin(async move { rehearsal.await.map_err(untouched) })
}
