//! The steps of a reshape, of a rehearsal and of an abort. The [module](super) lists them.

use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use futures_util::future::BoxFuture;
use lovebird_core::format::drain::Stage;
use lovebird_core::ports::runtime::Instant;
use lovebird_storage::rescue::{
    Import, PreparedImport, RescueError, discard_import, prepare_import, verify_groups,
};
use lovebird_storage::{DataDirectory, ReadOnlyDisk};

use super::convert::{Conversion, on_worker};
use super::draining::check_at_rest;
use super::files::{OLD, Snapshots, Workspace, cannot};
use super::old_cluster::{OVERTAKEN, OldCluster};
use super::plan::{Plan, Wish};
use super::report::Aftermath;
use super::room::Need;
use super::{Error, Report, Reshape};

/// A reshape of a running cluster. The errors of its steps are sentences.
pub(super) struct Run {
    pub(super) settings: Reshape,
    pub(super) wish: Wish,
    pub(super) old: OldCluster,
    pub(super) workspace: Arc<Workspace>,
}

fn untouched(reason: String) -> Error {
    Error::new(reason, Aftermath::Untouched)
}

impl Reshape {
    fn wish(&self) -> Result<Wish, String> {
        Ok(Wish {
            program: self.program.clone()?,
            first_into: self.first_into.clone(),
            first_must_stay: self.first_must_stay,
        })
    }

    fn workspace(&self) -> Result<Arc<Workspace>, String> {
        let data = path::absolute(&self.config.data_dir).ok();
        let around_data = data.as_deref().and_then(Path::parent);
        Workspace::create(
            self.disk.clone(),
            self.scratch.as_deref().or(around_data).unwrap_or(Path::new(".")),
        )
    }

    async fn connect(&self, addresses: Vec<String>) -> Result<OldCluster, String> {
        OldCluster::connect(
            &self.config.cluster,
            addresses,
            self.transport.clone(),
            self.disk.clone(),
            self.patience,
        )
        .await
    }
}

pub(super) async fn make_plan(wish: &Wish, files: &Arc<Snapshots>) -> Result<Arc<Plan>, String> {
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
        plan.warnings.iter().for_each(|warning| run.show(&format!("WARNING: {warning}")));

        if before == Aftermath::Untouched {
            // This order changes nothing but the version.
            run.enter(&plan, Stage::Open).await.map_err(untouched)?;
        }

        let stopped = Instant::now();
        let finished = async {
            let (files, warnings) = run.stop_and_convert(&plan).await?;
            let prepared = run.write_data_directory(files, import.clone()).await?;
            run.retire(&plan).await?;
            run.finish_data_directory(prepared).await.map(|()| warnings)
        };
        let finished = finished.await;
        if finished.is_err()
            && let Err(reason) = run.discard_unfinished_data().await
        {
            tracing::warn!("{reason}");
        }
        match finished {
            Ok(mut warnings) => {
                warnings.extend(plan.warnings.iter().cloned());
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
            Err(_) if run.old.is_overtaken().await => {
                Err(Error::new(OVERTAKEN.to_owned(), Aftermath::Overtaken))
            }
            Err(reason) if run.old.stage() == Stage::Retired => Err(Error::new(reason, Aftermath::Retired)),
            Err(reason) => match reopen(&mut run.old).await {
                Ok(()) => Err(Error::new(reason, Aftermath::Continued)),
                Err(_) => Err(Error::new(reason, Aftermath::Stopped)),
            },
        }
    })
}

impl Run {
    pub(super) fn show(&self, line: &str) {
        (self.settings.progress)(line);
    }

    /// Returns the snapshots of the new cluster, and the warnings.
    async fn stop_and_convert(&mut self, plan: &Plan) -> Result<(Snapshots, Vec<String>), String> {
        if self.old.stage() == Stage::Retired {
            self.show("Step 2 of 5: an earlier reshape has stopped the cluster already.");
        } else {
            self.freeze(plan).await?;
        }

        self.show("Step 3 of 5: taking a backup, converting it, and writing the new data.");
        let progress = |done: usize, count: usize| self.show(&format!("Copied {done} of {count} groups."));
        let backup = self.old.back_up(self.workspace.fresh(OLD)?, progress).await?;
        let paths = backup.groups.iter().map(|group| (group.id, group.snapshot.clone())).collect();
        let files = Arc::new(Snapshots { disk: self.workspace.disk.clone(), paths });
        let cut_time = backup.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
        let conversion = Conversion::new(
            make_plan(&self.wish, &files).await?,
            files,
            self.workspace.clone(),
            cut_time,
            &self.settings.config,
        );
        let ends = backup.groups.iter().map(|group| (group.id, group.index)).collect();
        check_at_rest(plan, &conversion, &ends)?;

        let offsets = self.settings.kafka.carry(&self.old, plan, &conversion.old).await?;
        if !self.settings.skips_kafka_messages {
            offsets.check_nobody_is_behind()?;
        }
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

    /// Writes the data while the old cluster can still continue, so that no lack of room shows only after its retirement.
    /// No node starts from the directory yet.
    async fn write_data_directory(&self, files: Snapshots, import: Import) -> Result<PreparedImport, String> {
        let (data, workspace) = (self.settings.config.data_dir.clone(), self.workspace.clone());
        on_worker(move || {
            let (disk, need) = (&workspace.disk, Need::to_start(&files)?);
            let files: Vec<PathBuf> = files.paths.into_values().collect();
            let prepared = prepare_import(&**disk, &files, disk.clone(), &data, &import)
                .map_err(|error| match error {
                    RescueError::Disk(error) => format!(
                        "cannot write the new data into {}: {error}. If its volume is full, make room, or choose another \
                         data directory",
                        data.display()
                    ),
                    error => error.to_string(),
                })?;
            // The temporary files may lie on the same volume, and will be gone when the node starts.
            workspace.clear()?;
            need.check(&**disk, &data).map(|()| prepared)
        })
        .await
    }

    /// Frees the room of a data directory that this reshape, or an interrupted one, has not finished.
    pub(super) async fn discard_unfinished_data(&self) -> Result<(), String> {
        let (disk, data) = (self.settings.disk.clone(), self.settings.config.data_dir.clone());
        on_worker(move || {
            discard_import(&*disk, &data)
                .map_err(|error| format!("cannot delete the unfinished data in {}: {error}", data.display()))
        })
        .await
    }

    async fn retire(&mut self, plan: &Plan) -> Result<(), String> {
        self.show("Step 4 of 5: retiring the old cluster.");
        self.enter(plan, Stage::Retired).await
    }

    async fn finish_data_directory(&self, prepared: PreparedImport) -> Result<(), String> {
        let data = &self.settings.config.data_dir;
        self.show(&format!("Step 5 of 5: marking {} as complete.", data.display()));
        on_worker(move || prepared.finish().map(drop).map_err(|error| error.to_string())).await?;

        // After somebody has gone back, the old cluster takes commands, so this data is out of date.
        if self.old.is_overtaken().await {
            DataDirectory::remove(&*self.settings.disk, data).map_err(cannot("delete", data))?;
            return Err(OVERTAKEN.to_owned());
        }
        Ok(())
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
            let reason =
                "no reshape has retired this cluster: if it is the new one, stop it, and start the old nodes";
            return if even_if_retired { Err(untouched(reason.to_owned())) } else { Ok(()) };
        }
        reopen(&mut old).await.map_err(|reason| Error::new(reason, Aftermath::Stopped))
    })
}

pub(super) fn rehearse(settings: Reshape, backup: PathBuf) -> BoxFuture<'static, Result<Report, Error>> {
    let rehearsal = async move {
        let (began, files) = (Instant::now(), Arc::new(Snapshots::of_backup(&backup)?));
        let plan = make_plan(&settings.wish()?, &files).await?;
        let conversion = Conversion::new(plan.clone(), files, settings.workspace()?, 0, &settings.config);
        let new: Vec<PathBuf> =
            conversion.run(None, &*settings.progress).await?.paths.into_values().collect();
        let duration = began.until(Instant::now());
        on_worker(move || verify_groups(&ReadOnlyDisk, &new).map_err(|error| error.to_string())).await?;
        Ok(Report { changes: plan.changes.clone(), warnings: plan.warnings.clone(), duration, node: None })
    };
    Box::pin(async move { rehearsal.await.map_err(untouched) })
}
