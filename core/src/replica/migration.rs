//! Tries the migration of a state on disk before its group switches to the new version.
//!
//! A trial migrates the real store and rolls back. A build can be rolled back only while none of its groups has switched.
//! So the first switch on a node also waits for the trials of all other stores on that node.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::Replica;
use crate::collections::SmallMap;
use crate::format::entry::EntryId;
use crate::format::identity::GroupId;
use crate::format::versions::Versions;
use crate::ports::runtime::{self, Instant, lock};

/// The subject of the alarm about a failed trial.
pub(super) const ALARM: &str = "migration";

/// A failed trial is repeated after this pause, plus [`REST_FACTOR`] times its own duration. Commands may have corrected
/// the data by then.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
const REST_FACTOR: u32 = 50;

/// If the process has ended during this many trials in a row, the next one waits for [`ABORT_PAUSE`].
const UNFINISHED_MAX: u32 = 2;
const ABORT_PAUSE: Duration = Duration::from_secs(3600);

/// A trial that takes longer than this shows in the status.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// The result of a replica's last trial in this run.
#[derive(Clone, Copy, Default)]
pub(super) enum Trial {
    #[default]
    None,
    Passed {
        version: u32,
    },
    Failed {
        version: u32,
        retry_at: Instant,
    },
}

#[derive(Clone)]
struct Sibling {
    replica: Weak<Replica>,
    /// The end of its log at its start. A trial on an older state would say little.
    log_end: Option<EntryId>,
}

/// The replicas of one node that have their state on disk.
pub(crate) struct Migrations {
    build: u64,
    replicas: Mutex<SmallMap<GroupId, Sibling>>,
    /// Lists the named groups that the node holds.
    held: Box<dyn Fn() -> Vec<GroupId> + Send + Sync>,
    /// Those that have opened in this run, or have failed to.
    opened: Mutex<BTreeSet<GroupId>>,
}

impl Migrations {
    pub(crate) fn new(build: u64, held: Box<dyn Fn() -> Vec<GroupId> + Send + Sync>) -> Self {
        Migrations { build, replicas: Mutex::default(), held, opened: Mutex::default() }
    }

    pub(crate) fn note_opened(&self, group: GroupId) {
        lock(&self.opened).insert(group);
    }

    /// Called when the node no longer holds a group. Even a weak reference keeps the memory of a [`Replica`].
    pub(crate) fn forget(&self, group: GroupId) {
        lock(&self.replicas).remove(&group);
        lock(&self.opened).remove(&group);
    }

    pub(crate) fn add(&self, replica: &Arc<Replica>, log_end: Option<EntryId>) {
        lock(&self.replicas).insert(replica.group, Sibling { replica: Arc::downgrade(replica), log_end });
    }

    /// Whether it is worth holding up the commands of `own` for a trial. Tries the other stores of the node first, once.
    pub(crate) async fn is_due(&self, own: &Replica, version: u32) -> bool {
        let are_all_known = (self.held)().iter().all(|group| lock(&self.opened).contains(group));
        if !are_all_known || own.trial.lock().await.rules_out(version) {
            return false;
        }
        let all: Vec<Sibling> = lock(&self.replicas).values().cloned().collect();
        for Sibling { replica, log_end } in all {
            let Some(other) =
                replica.upgrade().filter(|other| other.group != own.group && !other.has_stopped())
            else {
                continue;
            };
            let entry = other.version_entry();
            let versions = entry.raised_to(other.supported());
            let next = versions.service;
            if next > entry.versions.service && other.position().last < log_end {
                return false;
            }
            if !other.needs_trial(next) {
                continue;
            }
            let mut trial = other.trial.lock().await;
            let has_passed = matches!(*trial, Trial::Passed { version } if version >= next);
            if !has_passed && (trial.rules_out(next) || !self.run(&other, &mut trial, versions).await) {
                return false;
            }
        }
        true
    }

    /// Tries the migration on the present data. Returns whether it has succeeded.
    pub(crate) async fn passes(&self, replica: &Replica, versions: Versions) -> bool {
        self.run(replica, &mut *replica.trial.lock().await, versions).await
    }

    async fn run(&self, replica: &Replica, trial: &mut Trial, versions: Versions) -> bool {
        let version = versions.service;
        let build = self.build;
        let gate = replica.gate().clone();
        let (noted_build, count) = gate.ledger().unfinished_trials;
        let unfinished = if noted_build == build { count } else { 0 };
        let began = Instant::now();
        let (reason, pause) = if unfinished >= UNFINISHED_MAX && matches!(trial, Trial::None) {
            (format!("the process has ended {unfinished} times while it tried the migration"), ABORT_PAUSE)
        } else {
            let tried = replica.between_entries(move |machine, _| {
                let note = |count| {
                    let noted = gate.change_ledger(|ledger| ledger.unfinished_trials = (build, count));
                    noted.map_err(|error| format!("the trial cannot be noted on the disk: {error}"))
                };
                note(unfinished + 1)?;
                let result =
                    machine.store().map_or(Ok(()), |store| store.try_migration(versions, &gate.allowance));
                note(0).and(result)
            });
            let announcing = async {
                runtime::sleep(QUIET_TIME).await;
                let text =
                    format!("commands wait while this replica tries the migration to version {version}");
                replica.telemetry().raise_alarm(ALARM, text, Duration::MAX);
                std::future::pending().await
            };
            let tried = tokio::select! {
                biased;
                tried = tried => tried,
                never = announcing => never,
            };
            match tried {
                Ok(Ok(())) => {
                    *trial = Trial::Passed { version };
                    replica.telemetry().end_alarm(ALARM);
                    return true;
                }
                Ok(Err(reason)) => (reason, RETRY_PAUSE + began.until(Instant::now()) * REST_FACTOR),
                Err(_) => return false,
            }
        };
        *trial = Trial::Failed { version, retry_at: Instant::now() + pause };
        let text = format!(
            "the migration to version {version} fails on this data, so version {} stays in force: {reason}. Correct the data, \
             start a corrected build, or go back to the previous build",
            replica.version_entry().versions.service
        );
        replica.telemetry().raise_alarm(ALARM, text, Duration::MAX);
        false
    }
}

impl Trial {
    fn rules_out(self, wanted: u32) -> bool {
        matches!(self, Trial::Failed { version, retry_at } if version <= wanted && Instant::now() < retry_at)
    }
}

impl Replica {
    /// Whether the switch to this version of the service migrates a store. A new group has no older version to serve on.
    pub(crate) fn needs_trial(&self, version: u32) -> bool {
        let entry = self.version_entry();
        let is_new = entry.cluster_key == 0 && self.applied_index() == 0;
        self.store().is_some() && version > entry.versions.service && !is_new
    }
}
