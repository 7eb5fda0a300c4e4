//! `export --out`: makes backups, and deletes old ones.
//!
//! Three rules keep bad backups from pushing out good ones:
//!
//! - A backup comes only from a node that is ready, and that has first caught up with its leader.
//!   A node that is cut off would deliver the same old state for ever.
//! - Old backups are deleted only after the new one is verified and on disk.
//! - A file's name contains the identity of its cluster. A cluster that was formed anew never deletes the backups of the earlier one.
//!
//! The backup of a cluster with many groups, or with retained records, is a folder ([`crate::backup_folder`]).

use std::cell::Cell;
use std::fs;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lovebird::operations::OperatorError;
use lovebird::status::{ClusterInfo, Health, Report, Role};
use lovebird_backup::{Error, rfc3339};
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::calls::Retained;
use serde_json::json;
use time::OffsetDateTime;

use super::export::{self, SnapshotTimeout, TASK};
use super::groups::GroupMap;
use super::live::Poller;
use super::{Cluster, until_interrupted};
use crate::archive::{self, Location};
use crate::backup_folder::{self, BackupFolder, Contents, Manifest};
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::partial_file::{IfExists, PartialFile};
use crate::render;

/// Pause after a failed backup. It doubles with each failure, up to the interval of the backups.
const RETRY_MIN: Duration = Duration::from_secs(5);

const EXTENSION: &str = ".snapshot";

pub(super) async fn run(
    cluster: &Cluster,
    directory: &Path,
    every: Option<Duration>,
    keep: Option<NonZeroUsize>,
    output: &mut Output,
) -> Result<(), Failure> {
    if let Location::S3 { .. } = Location::parse(directory)? {
        return Err(Failure::File("only an archive can be in S3: add --follow, or give a folder".to_owned()));
    }
    let created = fs::create_dir_all(directory);
    created.map_err(|error| Failure::File(format!("cannot create {}: {error}", directory.display())))?;
    let snapshot_timeout = SnapshotTimeout::new(cluster.timeout);
    let mut backups = Backups {
        cluster,
        poller: Poller::new(cluster),
        directory,
        keep,
        snapshot_timeout,
        last_prefix: Cell::default(),
    };
    match every {
        Some(interval) => until_interrupted(backups.repeat(interval, output)).await.map(drop),
        None => {
            let answer = until_interrupted(backups.make(output)).await?.ok_or_else(interrupted)?;
            output.answer(&answer)
        }
    }
}

fn interrupted() -> Failure {
    Failure::File("the export was interrupted, and no backup was completed: run the command again".to_owned())
}

struct Backups<'a> {
    cluster: &'a Cluster,
    poller: Poller<'a>,
    directory: &'a Path,
    keep: Option<NonZeroUsize>,
    snapshot_timeout: SnapshotTimeout,
    /// The [`prefix`] of the last backup.
    last_prefix: Cell<Option<String>>,
}

impl Backups<'_> {
    async fn repeat(&mut self, interval: Duration, output: &mut Output) -> Result<(), Failure> {
        let mut retry = RETRY_MIN;
        loop {
            let mut next = Instant::now() + interval;
            if let Err(failure) = self.cluster.reload_certificate() {
                output.warn(&failure);
            }
            match self.make(output).await {
                Ok(answer) => {
                    retry = RETRY_MIN;
                    // Backups must continue even if nobody reads the output any more.
                    output.answer(&answer).unwrap_or_else(|failure| output.warn(&failure));
                }
                Err(failure) => {
                    output.warn(&failure);
                    next = Instant::now() + retry.min(interval);
                    retry = retry.saturating_mul(2);
                }
            }
            runtime::sleep(Instant::now().until(next)).await;
        }
    }

    /// Tries one ready node after the other. Nodes without troubles come first, and among them followers, to spare the leader.
    async fn make(&mut self, output: &mut Output) -> Result<Answer, Failure> {
        let deadline = Instant::now() + self.cluster.timeout;
        loop {
            self.poller.poll().await;
            self.poller.check_access(TASK)?;
            let mut ready: Vec<_> =
                self.poller.reports().filter(|(_, report)| report.health == Health::Ready).collect();
            ready
                .sort_by_key(|(_, report)| (!report.troubles.is_empty(), report.status.role == Role::Leader));
            let addresses: Vec<String> = ready.iter().map(|(address, _)| (*address).clone()).collect();
            let reason = match GroupMap::of(self.cluster, &addresses).await {
                _ if ready.is_empty() => {
                    let mut reason =
                        format!("no node has a leader and is caught up ({})", self.poller.describe());
                    // The troubles name the cause, such as a record that cannot be applied.
                    if let Some((address, report)) =
                        self.poller.reports().find(|(_, it)| !it.troubles.is_empty())
                    {
                        reason += &format!(". {address} reports: {}", report.troubles.join("; "));
                    }
                    reason
                }
                Ok(Some(_)) => return self.make_folder(&addresses, &ready[0].1.status.cluster, output).await,
                Ok(None) => return self.make_of_one_group(&ready, output).await,
                Err(error) => super::snapshot::reason(error),
            };
            if Instant::now() >= deadline {
                return Err(self.cluster.failure(TASK, OperatorError::Unavailable(reason), "status"));
            }
            runtime::sleep(Duration::from_millis(250)).await;
        }
    }

    async fn make_of_one_group(
        &self,
        ready: &[(&String, &Report)],
        output: &mut Output,
    ) -> Result<Answer, Failure> {
        let ((last, report), others) = ready.split_last().expect("a node is ready");
        for (address, report) in others {
            match self.make_from(address, &report.status.cluster, output).await {
                Err(failure) => output.warn(&failure),
                result => return result,
            }
        }
        self.make_from(last, &report.status.cluster, output).await
    }

    async fn make_folder(
        &self,
        ready: &[String],
        cluster: &ClusterInfo,
        output: &mut Output,
    ) -> Result<Answer, Failure> {
        let prefix = prefix(cluster);
        let began = Instant::now();
        let folder = BackupFolder::begin(self.directory, &prefix, &timestamp(OffsetDateTime::now_utc()))?;
        let outcome = self.fill(&folder, ready, output).await;
        folder.delete_outdated().unwrap_or_else(|failure| output.warn(&failure));
        let contents = outcome.inspect_err(|_| folder.delete_if_empty())?;
        // No log index covers all groups, so these backups are counted.
        let unreadable = |error| Failure::File(format!("cannot read {}: {error}", self.directory.display()));
        let number = self.list(&prefix).map_err(unreadable)?.last().map_or(0, |(number, _)| *number) + 1;
        let (path, manifest) = folder.finish(&contents, cluster.id, number)?;
        self.clean_up(&prefix, &path, &ready[0], output);
        let mut answer = answer_of_folder(&path, &manifest, &contents, began.until(Instant::now()));
        // Scripts expect these fields of a lone group, whether its backup is a file or a folder.
        if let [only] = contents.groups.as_slice() {
            answer.json["address"] = ready[0].as_str().into();
            answer.json["index"] = only.index.into();
        }
        Ok(answer)
    }

    async fn fill(
        &self,
        folder: &BackupFolder,
        ready: &[String],
        output: &mut Output,
    ) -> Result<Contents, Failure> {
        let mut progress = |done: usize, groups: usize| {
            let json = json!({ "groups_done": done, "groups": groups });
            output.progress(&Answer { text: format!("{done} of {groups} groups"), json });
        };
        let cluster = self.cluster;
        let source = cluster.for_backups(ready.to_vec());
        match lovebird_backup::back_up(&source, &archive::folder(folder.path()), &mut progress).await {
            Ok(backup) => Ok(backup.into()),
            Err(Error::Unavailable(reason)) if !folder.groups()?.is_empty() => {
                let message = format!("cannot {TASK}: {} is incomplete: {reason}", folder.path().display());
                Err(Failure::Unavailable { message, hint: cluster.command_line("groups") })
            }
            Err(error) => Err(cluster.backup_failure(TASK, error)),
        }
    }

    async fn make_from(
        &self,
        address: &str,
        cluster: &ClusterInfo,
        output: &mut Output,
    ) -> Result<Answer, Failure> {
        if !matches!(super::records::retained(self.cluster, address, 0).await?, Retained::Nothing) {
            return self.make_folder(&[address.to_owned()], cluster, output).await;
        }
        let broken = |error| self.cluster.failure(TASK, error, "status");
        let (prefix, time) = (prefix(cluster), timestamp(OffsetDateTime::now_utc()));
        // A file with the same name holds the same state.
        let mut file = PartialFile::new(&self.directory.join(format!("{prefix}{time}")), IfExists::Replace)?;
        let begun = self.snapshot_timeout.export(address, &self.cluster.node(address)).await;
        let on_progress = |told: &Answer| output.progress(told);
        let written = export::receive(begun.map_err(broken)?, &mut file, on_progress, broken).await?;
        file.verify()?;
        let path = self.directory.join(format!("{prefix}{time}-{}{EXTENSION}", written.index));
        file.finish_as(&path)?;
        self.clean_up(&prefix, &path, address, output);
        Ok(export::answer(address, &path, &written))
    }

    /// Deletes old backups, after the new one at `path` is complete.
    fn clean_up(&self, prefix: &str, path: &Path, address: &str, output: &mut Output) {
        if self.last_prefix.replace(Some(prefix.to_owned())).is_some_and(|last| last != prefix) {
            output.warn(&Failure::File(format!(
                "the backups now come from another cluster with the same name, at {address}: unless you have restored or rescued it, \
                 check --node"
            )));
        }
        if let Err(error) = self.delete_old(prefix, path) {
            output.warn(&Failure::File(format!(
                "cannot delete old backups in {}: {error}",
                self.directory.display()
            )));
        }
    }

    fn delete_old(&self, prefix: &str, newest: &Path) -> io::Result<()> {
        let Some(keep) = self.keep else { return Ok(()) };
        let mut others = self.list(prefix)?;
        others.retain(|(_, path)| path != newest);
        let delete =
            |path: &Path| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        others.iter().rev().skip(keep.get() - 1).try_for_each(|(_, path)| delete(path))
    }

    /// The complete backups of one cluster, each with its [`number`], oldest first.
    fn list(&self, prefix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut backups = Vec::new();
        for entry in fs::read_dir(self.directory)? {
            let entry = entry?;
            let number = entry.file_name().to_str().and_then(|name| number(prefix, name));
            backups.extend(number.map(|number| (number, entry.path())));
        }
        // The number orders the backups even if the clock has jumped.
        backups.sort();
        Ok(backups)
    }
}

fn answer_of_folder(path: &Path, manifest: &Manifest, contents: &Contents, age: Duration) -> Answer {
    let Manifest { files, lost, .. } = manifest;
    let path = path.display().to_string();
    let bytes = manifest.bytes();
    let check = format!("lovebird backups {path}");
    let time = rfc3339(contents.cut);
    let what = match files.len() as u64 {
        ..2 => "The state and its records".to_owned(),
        count => format!("Group 0, the directory and {}", render::count(count - 2, "further group")),
    };
    let mut lines = vec![format!("{what} are in {path} ({}, verified).", render::bytes(bytes))];
    lines.push(format!("The backup is the instant {time}."));
    if !lost.is_empty() {
        lines.push(format!(
            "The backup lacks the groups that the cluster has lost: {}.",
            render::first_few(lost)
        ));
    }
    let mut json = json!({
        "done": "export",
        "file": path,
        "groups": files.len(),
        "lost": lost,
        "bytes": bytes,
        "time": time,
        "age_seconds": age.as_secs_f64(),
        // Scripts may read this field. A backup leaves out no feed.
        "feeds_left_out": [],
        "check": check,
    });
    if !contents.records_left_out.is_empty() {
        let names = render::commas(&contents.records_left_out);
        lines.push(format!("WARNING: the backup has the state of {names}, but lacks retained records."));
        json["records_left_out"] = json!(contents.records_left_out);
    }
    lines.push(format!("Check: {check}"));
    Answer { text: lines.join("\n"), json }
}

/// The beginning of the names of a cluster's backups.
fn prefix(cluster: &ClusterInfo) -> String {
    let name: String =
        cluster.name.chars().take(64).map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    format!("{name}-{}-{:08x}-", cluster.id, cluster.key as u32)
}

fn timestamp(utc: OffsetDateTime) -> String {
    let (year, month, day) = utc.to_calendar_date();
    let (hour, minute, second) = utc.to_hms();
    format!("{year}{:02}{day:02}T{hour:02}{minute:02}{second:02}Z", u8::from(month))
}

/// The number in the name of a backup: the log index of a file, or the count of a folder. `None` for all other names.
fn number(prefix: &str, name: &str) -> Option<u64> {
    let name = name.strip_prefix(prefix)?;
    let name = name.strip_suffix(EXTENSION).or(name.strip_suffix(backup_folder::EXTENSION))?;
    name.split_once("Z-")?.1.parse().ok()
}
