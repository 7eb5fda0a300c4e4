//! The budget for the files that the stores of a node's named groups keep open.
//!
//! A group in memory and a topic have no files of their own, because all groups share the log. A group on disk has a store, which stops
//! its node if it cannot open a file. So each store gets the most that it needs, and the budget is kept in two places:
//!
//! 1. **A name is refused** if its stores would not fit on a node that should hold them.
//! 2. **A replica opens only if its store fits while idle** (`replicas`). That covers all that the first check cannot know: a limit that was lowered,
//!    a node that was down or is of release 0.2.4, a move, and names that two nodes create at the same moment.
//!
//! Connections have limits of their own, which may add up to more than the reserve. So a replica also waits until its files are really free.

use tokio::sync::MutexGuard;

use super::directory::Choice;
use super::operating::REPLY_TIMEOUT;
use super::{GroupDefinition, Groups};
use crate::collections::SmallMap;
use crate::format::directory::{Directory, check_name};
use crate::format::identity::{NodeId, RaftId};
use crate::ports::runtime::join_all;
use crate::ports::transport::calls;
use crate::ports::transport::refusal::Refusal;

/// This part of the limit is kept for the log, the connections and the store of the first group.
const RESERVE_DIVISOR: u64 = 5;
const RESERVE_MIN: u64 = 100;

/// A store opens only while this many files are free beside its own, because others may be opening at the same time.
const SPARE_FILES: u64 = 32;

/// From this limit on, the reserve has room for all connections, and counting the open files for each store would be slow.
const AMPLE_LIMIT: u64 = 1 << 14;

/// The alarm for a name of the program outlasts the pause before the steward's next attempt.
const ALARM_ELECTIONS: u32 = 10;

/// The files that all stores together may have open under this limit.
pub(crate) fn budget(limit: u64) -> u64 {
    limit.saturating_sub((limit / RESERVE_DIVISOR).max(RESERVE_MIN))
}

/// The same for stores that exist already. An idle store needs at most half of its files, and a closed one would serve nobody.
pub(super) fn budget_for_existing(limit: u64) -> u64 {
    budget(limit).saturating_mul(2)
}

/// The most files that may be open before a store with these files opens. `None` if nobody needs to count them.
pub(super) fn open_max(limit: u64, store_files: u64) -> Option<u64> {
    (store_files > 0 && limit < AMPLE_LIMIT).then(|| limit.saturating_sub(store_files + SPARE_FILES))
}

/// A limit whose [`budget`] has room for so many files.
fn limit_for(files: u64) -> u64 {
    files.saturating_add(files.div_ceil(RESERVE_DIVISOR - 1).max(RESERVE_MIN))
}

/// The files that one replica of a state machine needs.
pub(super) fn files_of(definitions: &SmallMap<String, GroupDefinition>, machine: &str) -> u64 {
    definitions.get(machine).map_or(0, |definition| definition.open_files)
}

/// Says that the stores of a node need more than its budget, and what helps.
pub(super) fn shortage(node: NodeId, limit: u64, needed: u64) -> String {
    format!(
        "node {node} needs {needed} open files for its shards on disk, but its limit of {limit} leaves only {} for them. Restart it with \
         a limit of at least {} (`ulimit -n`, or `LimitNOFILE` for systemd), or use fewer shards",
        budget(limit),
        limit_for(needed)
    )
}

impl Groups {
    /// The number of files that this node may open.
    pub(crate) fn file_limit(&self) -> Option<u64> {
        self.parts.config.file_limit
    }

    /// The files that this node's replicas need, once all that the directory places here have opened.
    pub(crate) fn own_files(&self) -> u64 {
        self.files_on(&self.local_directory(), self.disk())
    }

    /// Refuses a new name whose stores would not fit. The caller keeps the guard until it has created the name, so that this node's next
    /// check counts that name.
    pub(super) async fn admit_files(
        &self,
        name: &str,
        machine: &str,
        choices: &[Choice],
    ) -> Result<Option<MutexGuard<'_, ()>>, Refusal> {
        if !self.counts_files_of(machine) {
            return Ok(None);
        }
        let admitting = self.admitting.lock().await;
        let directory = self.fresh_directory().await?;
        // A repeated request adds no store.
        if directory.names.contains_key(name) {
            return Ok(None);
        }
        let Some(shortage) = self.shortage_after(&directory, machine, choices).await else {
            return Ok(Some(admitting));
        };
        let text = format!("{name} is not created, because with it {shortage}");
        // The cluster creates the program's own names by itself, so nobody would read the refusal.
        if self.definitions.get(name).is_some_and(|own| own.count > 0) {
            let lasts = self.parts.config.election * ALARM_ELECTIONS;
            self.first().replica.telemetry().raise_alarm(&format!("files of {name}"), text.clone(), lasts);
        }
        Err(Refusal::permanent(text))
    }

    /// Makes the check of [`Groups::admit_files`] for a name that nobody has asked for yet.
    pub(crate) async fn check_open_files(
        &self,
        machine: &str,
        count: u32,
        replicas: Option<u32>,
    ) -> Result<(), Refusal> {
        check_name(machine, count, replicas).map_err(Refusal::permanent)?;
        if !self.counts_files_of(machine) {
            return Ok(());
        }
        let directory = self.fresh_directory().await?;
        let choices = self.choose_nodes(&directory, count, replicas).await?;
        match self.shortage_after(&directory, machine, &choices).await {
            Some(shortage) => Err(Refusal::permanent(format!("with the new shards, {shortage}"))),
            None => Ok(()),
        }
    }

    fn counts_files_of(&self, machine: &str) -> bool {
        self.file_limit().is_some() && files_of(&self.definitions, machine) > 0
    }

    /// Describes the first node on which the chosen replicas would not fit beside those that it holds.
    async fn shortage_after(
        &self,
        directory: &Directory,
        machine: &str,
        choices: &[Choice],
    ) -> Option<String> {
        let mut needs: Vec<(RaftId, u64)> = Vec::new();
        for (id, node) in &directory.nodes {
            let chosen =
                choices.iter().filter(|choice| choice.voters.contains(id) || choice.learners.contains(id));
            let added = chosen.count() as u64 * files_of(&self.definitions, machine);
            if added > 0 {
                needs.push((node.disk, added + self.files_on(directory, node.disk)));
            }
        }
        let asked: Vec<_> = needs.iter().map(|(disk, _)| self.file_limit_of(*disk)).collect();
        let limits = join_all(asked).await;
        needs.into_iter().zip(limits).find_map(|((disk, needed), limit)| {
            limit.filter(|limit| needed > budget(*limit)).map(|limit| shortage(disk.node, limit, needed))
        })
    }

    /// The files of all replicas that the directory places on a disk.
    fn files_on(&self, directory: &Directory, disk: RaftId) -> u64 {
        let mut files = 0;
        for (_, name) in directory.live_names() {
            let held =
                directory.placements.range(name.groups()).filter(|(_, at)| at.replica_on(disk).is_some());
            files += held.count() as u64 * files_of(&self.definitions, &name.machine);
        }
        files
    }

    /// `None` if the node does not tell its limit. It must not hold up a name, just as it holds up no write.
    async fn file_limit_of(&self, disk: RaftId) -> Option<u64> {
        if disk == self.disk() {
            return self.file_limit();
        }
        if !self.parts.liveness.is_node_up(disk) {
            return None;
        }
        let peers = &self.first().peers;
        let endpoint = peers.endpoint_of(disk, &self.first().consensus.membership());
        let answer =
            peers.in_time(disk, REPLY_TIMEOUT, calls::file_limit(&*endpoint, peers.route(disk))).await;
        answer.ok()?.ok()?
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn a_fifth_of_the_limit_is_kept_for_other_files() {
        assert_eq!([48, 256, 1024, 65_536].map(budget), [0, 156, 820, 52_429]);
    }

    #[test]
    fn the_limit_that_a_message_names_is_enough_and_wastes_little() {
        for files in 1..30_000 {
            assert!((files..=files + 1).contains(&budget(limit_for(files))), "{files}");
        }
    }
}
