//! `export --out`: makes backups, and deletes old ones.
//!
//! Three rules keep bad backups from pushing out good ones:
//!
//! - A backup comes only from a node that is ready. A node that is cut off would deliver the same old state for ever.
//! - Old backups are deleted only after the new one is verified and on disk.
//! - A file's name contains the identity of its cluster. A cluster that was formed anew never deletes the backups of the earlier one.

use std::cell::Cell;
use std::fs;
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use lovebird::{ClusterInfo, Health, Operator, OperatorError, Role};
use lovebird_core::ports::runtime::{self, Instant};
use time::OffsetDateTime;

use super::export::{self, TASK};
use super::live::Poller;
use super::partial_file::{IfExists, PartialFile};
use super::{Cluster, until_interrupted};
use crate::failure::Failure;
use crate::output::{Answer, Output};

/// Pause after a failed backup. It doubles with each failure, up to the interval of the backups.
const RETRY_MIN: Duration = Duration::from_secs(5);

/// Bounds of the timeout for a node's snapshot. The command line sets the first timeout. It doubles whenever a node exceeds it.
const SNAPSHOT_TIMEOUT_MIN: Duration = Duration::from_secs(5);
const SNAPSHOT_TIMEOUT_MAX: Duration = Duration::from_secs(3600);

const EXTENSION: &str = ".snapshot";

pub(super) async fn run(
    cluster: &Cluster,
    directory: &Path,
    every: Option<Duration>,
    keep: Option<NonZeroUsize>,
    output: &mut Output,
) -> Result<(), Failure> {
    let created = fs::create_dir_all(directory);
    created.map_err(|error| Failure::File(format!("cannot create {}: {error}", directory.display())))?;
    let snapshot_timeout = Cell::new(cluster.timeout.max(SNAPSHOT_TIMEOUT_MIN));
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
            let answer = until_interrupted(backups.make(output)).await?.ok_or_else(export::interrupted)?;
            output.answer(&answer)
        }
    }
}

struct Backups<'a> {
    cluster: &'a Cluster,
    poller: Poller<'a>,
    directory: &'a Path,
    keep: Option<NonZeroUsize>,
    snapshot_timeout: Cell<Duration>,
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
            for (position, (address, report)) in ready.iter().enumerate() {
                match self.make_from(address, &report.status.cluster, output).await {
                    Err(failure) if position + 1 < ready.len() => output.warn(&failure),
                    result => return result,
                }
            }
            if Instant::now() >= deadline {
                let reason = format!("no node has a leader and is caught up ({})", self.poller.describe());
                return Err(self.cluster.failure(TASK, OperatorError::Unavailable(reason), "status"));
            }
            runtime::sleep(Duration::from_millis(250)).await;
        }
    }

    async fn make_from(
        &self,
        address: &str,
        cluster: &ClusterInfo,
        output: &mut Output,
    ) -> Result<Answer, Failure> {
        let broken = |error| self.cluster.failure(TASK, error, "status");
        let (prefix, time) = (prefix(cluster), timestamp(OffsetDateTime::now_utc()));
        // A file with the same name holds the same state.
        let mut file = PartialFile::new(&self.directory.join(format!("{prefix}{time}")), IfExists::Replace)?;
        let node = Operator::over(&self.cluster.transport, [address.to_owned()]);
        let timeout = self.snapshot_timeout.get();
        let begun = runtime::timeout(timeout, node.export()).await.unwrap_or_else(|_| {
            self.snapshot_timeout.set((timeout * 2).min(SNAPSHOT_TIMEOUT_MAX).max(timeout));
            Err(OperatorError::Unavailable(format!(
                "{address} took no snapshot within {timeout:?} (--patience allows more)"
            )))
        });
        let written = export::receive(begun.map_err(broken)?, &mut file, output, broken).await?;
        let path = self.directory.join(format!("{prefix}{time}-{}{EXTENSION}", written.index));
        file.finish_as(&path)?;
        if self.last_prefix.replace(Some(prefix.clone())).is_some_and(|last| last != prefix) {
            output.warn(&Failure::File(format!(
                "the backups now come from another cluster with the same name, at {address}: unless you have restored or rescued it, \
                 check --node"
            )));
        }
        if let Err(error) = self.delete_old(&prefix, &path) {
            output.warn(&Failure::File(format!(
                "cannot delete old backups in {}: {error}",
                self.directory.display()
            )));
        }
        Ok(export::answer(address, &path, &written))
    }

    fn delete_old(&self, prefix: &str, newest: &Path) -> io::Result<()> {
        let Some(keep) = self.keep else { return Ok(()) };
        let mut others = Vec::new();
        for entry in fs::read_dir(self.directory)? {
            let entry = entry?;
            let index = entry.file_name().to_str().and_then(|name| log_index(prefix, name));
            others.extend(index.map(|index| (index, entry.path())).filter(|(_, path)| path != newest));
        }
        // The log index orders the backups even if the clock has jumped.
        others.sort();
        others.iter().rev().skip(keep.get() - 1).try_for_each(|(_, path)| fs::remove_file(path))
    }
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

/// The log index in the name of a backup. `None` for all other files.
fn log_index(prefix: &str, name: &str) -> Option<u64> {
    name.strip_prefix(prefix)?.strip_suffix(EXTENSION)?.split_once("Z-")?.1.parse().ok()
}
