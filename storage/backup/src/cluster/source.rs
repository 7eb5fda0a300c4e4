//! Copies the snapshots and the entries of one group, from any node that has them.

use std::io;
use std::time::Duration;

use lovebird_core::client::operator::{Operator, OperatorError};
use lovebird_core::format::entry::decode_entries;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::backups::{End, Entries, GroupEnd, Life};
use lovebird_core::ports::transport::calls;
use lovebird_core::ports::transport::refusal_wire::denies_deleted_name;
use lovebird_storage::snapshot::inspect::{Depth, FileView, inspect_file};

use super::{Cluster, Cut, TIMEOUT_MIN, most_telling};
use crate::folder::LocalFile;
use crate::{Error, lock};

const SNAPSHOT_TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// One group of a cut.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    cluster: &'a Cluster,
    cut: &'a Cut,
    pub(crate) id: GroupId,
    pub(crate) group: &'a GroupEnd,
}

/// The reason why entries were not copied.
pub(crate) enum CopyError {
    /// The nodes have purged them. The group needs a new snapshot.
    Purged,
    Failed(Error),
}

impl<E: Into<Error>> From<E> for CopyError {
    fn from(error: E) -> CopyError {
        CopyError::Failed(error.into())
    }
}

impl<'a> Source<'a> {
    pub(crate) fn all(cluster: &'a Cluster, cut: &'a Cut) -> Vec<Source<'a>> {
        cut.groups.iter().map(|(id, group)| Source { cluster, cut, id: *id, group }).collect()
    }

    /// The log index after which a backup needs all records, as far as the nodes have them.
    pub(crate) fn needed_after(&self) -> u64 {
        self.group.past.needed_after.max(self.group.past.kept_after)
    }

    pub(crate) fn is_retained(&self) -> bool {
        self.group.past.retained_after.is_some()
    }

    /// The name to which the group belongs.
    pub(crate) fn name(&self) -> &'a str {
        name_of(self.group)
    }

    /// The life to which copies of the group belong. A skip at a risk ends it, because earlier copies may have the record's effect.
    pub(crate) fn life(&self) -> Life {
        self.after_skips(self.group.life)
    }

    /// The life of a snapshot that was taken after the cut.
    pub(crate) fn life_of(&self, snapshot: &FileView) -> Life {
        self.after_skips(Life::of(&snapshot.meta))
    }

    fn after_skips(&self, life: Life) -> Life {
        self.cut.risky_skips.get(&self.id).map_or(life, |skips| life.after(skips))
    }

    /// Whether entries can lead from this state to the cut.
    pub(crate) fn follows(&self, life: Life, state: End) -> bool {
        life == self.life() && state.raft_index <= self.group.end.raft_index
    }

    /// The operator may reach the nodes at other addresses than they reach each other. So the given ones are tried, too.
    fn addresses(&self) -> Vec<String> {
        let holders = self.group.holders.iter().filter_map(|node| self.cut.addresses.get(node));
        self.cluster.in_order(holders.chain(&self.cluster.given))
    }

    fn timeout(&self) -> Duration {
        self.cluster.patience.max(TIMEOUT_MIN)
    }

    fn failed(&self, errors: Vec<Error>) -> Error {
        let name = self.group.label.split('/').next().unwrap_or_default();
        match most_telling(errors) {
            // The next cut lacks a deleted group, so another attempt succeeds.
            Error::Refused(reason) if denies_deleted_name(&reason, name) => {
                Error::Unavailable(format!("{name} was deleted during the copy"))
            }
            Error::Unavailable(reason) => {
                Error::Unavailable(format!("cannot copy {}: {reason}", self.group.label))
            }
            error => error,
        }
    }

    /// Copies a snapshot with all commands that were acknowledged before this call, and verifies it.
    pub(crate) async fn copy_state(&self, file: &LocalFile) -> Result<FileView, Error> {
        let mut errors = Vec::new();
        for address in self.addresses() {
            match self.copy_state_from(&address, file).await {
                Err(error) if !matches!(error, Error::Files(_)) => errors.push(error),
                ended => return ended,
            }
        }
        Err(self.failed(errors))
    }

    async fn copy_state_from(&self, address: &str, file: &LocalFile) -> Result<FileView, Error> {
        let _connection = self.cluster.node(address);
        let node = Operator::over(&*self.cluster.transport, [address.to_owned()]).for_group(self.id);
        let failed = |error: OperatorError| match error {
            OperatorError::Unavailable(reason) => Error::Unavailable(reason),
            refused => Error::Refused(refused.to_string()),
        };
        let timeout = *lock(&self.cluster.snapshot_timeout);
        let Ok(export) = runtime::timeout(timeout, node.export()).await else {
            *lock(&self.cluster.snapshot_timeout) = (timeout * 2).min(SNAPSHOT_TIMEOUT_MAX).max(timeout);
            self.cluster.suspect(address);
            return Err(Error::Unavailable(format!("{address} took no snapshot within {timeout:?}")));
        };
        let mut export = export.map_err(failed)?;
        file.begin()?;
        while let Some(piece) = export.next().await {
            file.append(&piece.map_err(failed)?.bytes)?;
        }
        let view = verify(address, file).await?;
        if (view.meta.cluster, view.meta.group) != (self.cut.cluster, self.id) {
            return Err(Error::Unavailable(format!("{address} belongs to another cluster")));
        }
        Ok(view)
    }

    /// Copies the newest snapshot before the [needed](Source::needed_after) records. `None` if they begin at the initial state.
    pub(crate) async fn copy_base(&self, file: &LocalFile) -> Result<Option<FileView>, Error> {
        let mut errors = Vec::new();
        for address in self.addresses() {
            match self.copy_base_from(&address, file).await {
                Err(error) if !matches!(error, Error::Files(_)) => errors.push(error),
                ended => return ended,
            }
        }
        Err(self.failed(errors))
    }

    async fn copy_base_from(&self, address: &str, file: &LocalFile) -> Result<Option<FileView>, Error> {
        let node = self.cluster.node(address);
        let asking = calls::history_start(&*node, self.id, self.group.life, self.needed_after());
        let Some(end) = self.cluster.call(address, self.timeout(), asking).await? else { return Ok(None) };
        file.begin()?;
        let mut offset = 0;
        loop {
            let asking = calls::export_base(&*node, self.id, self.group.life, end, offset);
            let piece = self.cluster.call(address, self.timeout(), asking).await?;
            if piece.is_empty() {
                return verify(address, file).await.map(Some);
            }
            file.append(&piece)?;
            offset += piece.len() as u64;
        }
    }

    /// The next verified entries from the raft index `next` up to `last`. Moves `next` past them. `None` after the last one.
    pub(crate) async fn entries(&self, next: &mut u64, last: u64) -> Result<Option<Entries>, CopyError> {
        if *next > last {
            return Ok(None);
        }
        let first = *next;
        let ask = |address: String| async move { self.entries_from(&address, first, last).await };
        let failures = match self.cluster.ask_in_turn(self.addresses(), ask).await {
            Ok((mut entries, count)) => {
                // The sender may not have heard of these skips yet.
                entries.verdicts.extend(self.cut.risky_skips.get(&self.id).cloned().unwrap_or_default());
                *next += count;
                return Ok(Some(entries));
            }
            Err(failures) => failures,
        };
        let mut errors = Vec::new();
        for failure in failures {
            match failure {
                CopyError::Purged => return Err(CopyError::Purged),
                CopyError::Failed(error) => errors.push(error),
            }
        }
        Err(self.failed(errors).into())
    }

    /// Returns the entries, and their number.
    async fn entries_from(&self, address: &str, first: u64, last: u64) -> Result<(Entries, u64), CopyError> {
        let node = self.cluster.node(address);
        let asking = calls::export_entries(&*node, self.id, self.group.life, first, last);
        let entries = self.cluster.call(address, self.timeout(), asking).await?.ok_or(CopyError::Purged)?;
        match self.count(&entries, first, last) {
            0 => Err(Error::Unavailable(format!("{address} has not sent entry {first}")).into()),
            count => Ok((entries, count)),
        }
    }

    /// The number of entries. 0 unless all are sound, and are those that were asked for.
    fn count(&self, entries: &Entries, first: u64, last: u64) -> u64 {
        let decoded = decode_entries(entries.bytes.clone()).unwrap_or_default();
        let ids = decoded.iter().map(|entry| (entry.header.group, entry.header.raft_index));
        let expected = (first..=last).map(|raft_index| (self.id, raft_index)).take(decoded.len());
        if ids.eq(expected) { decoded.len() as u64 } else { 0 }
    }
}

/// A damaged file counts as the node's failure, so that the next node is tried.
async fn verify(address: &str, file: &LocalFile) -> Result<FileView, Error> {
    let LocalFile { disk, path } = file.clone();
    let inspected = runtime::blocking(move || inspect_file(&*disk, &path, Depth::Everything)).await;
    inspected.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => {
            Error::Unavailable(format!("{address} has sent a damaged file: {error}"))
        }
        _ => error.into(),
    })
}

fn name_of(group: &GroupEnd) -> &str {
    group.label.split_once('/').map_or(&group.label, |(name, _)| name)
}

/// The names whose oldest retained records cannot be restored, because all replicas have lost the snapshot before them.
pub(crate) fn records_left_out(cut: &Cut) -> Vec<String> {
    let lacks =
        |group: &&GroupEnd| group.past.retained_after.is_some_and(|after| after < group.past.kept_after);
    let mut names: Vec<String> =
        cut.groups.values().filter(lacks).map(|group| name_of(group).to_owned()).collect();
    names.dedup();
    names
}
