//! The state machine of the group `lovebird.jobs`: which versions have begun, and which one is live.
//!
//! The catalog only decides. A version is *untold* until all its groups have the decision, and nothing else happens to it meanwhile.
//!
//! **These types are a data format.**

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird_core::format::codec::Encoding;
pub(crate) use lovebird_core::format::directory::JOBS_NAME;
use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use serde::{Deserialize, Serialize};

use super::progress::Lanes;
use super::{VersionId, nanos, nanos_of, time_of};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Catalog {
    /// The log time of the last record, made unique. It numbers the orders to the groups.
    pub(crate) turn: u64,
    pub(super) jobs: BTreeMap<String, Entry>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) live: Option<u32>,
    /// The version that was live before, until it is told. The live one is told only then.
    pub(super) former: Option<u32>,
    pub(super) versions: BTreeMap<u32, Version>,
    pub(super) stop: Option<Stop>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Version {
    /// Where it begins.
    pub(super) lanes: Lanes,
    /// The size of the longest log that it had before it.
    pub(super) backlog_bytes: u64,
    /// The turn of the decision that its groups may lack.
    pub(super) untold: Option<u64>,
    /// Whether its groups have been told once.
    pub(super) has_begun: bool,
    pub(super) is_deleted: bool,
}

/// Lets one caller stop some versions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Stop {
    caller: u64,
    turn: u64,
    pub(super) versions: Vec<u32>,
    until_ns: u64,
}

/// Each change is safe to repeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    /// The first version of a job becomes the live one.
    Begin {
        lanes: Lanes,
        backlog_bytes: u64,
        only_as_first: bool,
    },
    /// Stops this version and `live`, for at most `time`. A second call of the same caller replaces its first.
    Stop {
        caller: u64,
        live: Option<u32>,
        time: Duration,
    },
    /// Ends a stop.
    Go {
        turn: u64,
        becomes_live: bool,
    },
    Told {
        turn: u64,
    },
    Delete {
        even_if_live: bool,
    },
}

/// Why something was not done. The texts are sentences.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Refusal {
    Final(String),
    NotYet(String),
}

impl From<String> for Refusal {
    fn from(reason: String) -> Self {
        Refusal::NotYet(reason)
    }
}

impl Catalog {
    fn next_turn(&mut self, context: &Context) -> u64 {
        self.turn = nanos_of(context.time()).max(self.turn + 1);
        self.turn
    }

    pub(super) fn version(&self, id: &VersionId) -> Option<&Version> {
        self.jobs.get(&id.job)?.versions.get(&id.number)
    }

    pub(super) fn live(&self, job: &str) -> Option<u32> {
        self.jobs.get(job)?.live
    }

    /// Whether the pumps of a version run.
    pub(crate) fn is_fed(&self, id: &VersionId) -> bool {
        self.version(id).is_some_and(|version| version.has_begun && !version.is_deleted)
    }

    /// Whether a version is deleted, or waits for an operator. It then holds no log.
    pub(crate) fn rests(&self, id: &VersionId) -> bool {
        self.jobs.contains_key(&id.job) && self.version(id).is_none_or(|version| version.is_deleted)
    }

    /// How much log a version may hold beyond its cap, because that log is older than the version.
    pub(crate) fn backlog_bytes(&self, id: &VersionId) -> u64 {
        self.version(id).map_or(0, |version| version.backlog_bytes)
    }
}

impl Entry {
    fn change(&mut self, id: &VersionId, change: Change, now: u64) -> Result<(), Refusal> {
        let VersionId { job, number } = id;
        match change {
            Change::Begin { only_as_first: true, .. } if !self.versions.is_empty() => {}
            Change::Begin { lanes, backlog_bytes, .. } => {
                self.live = if self.versions.is_empty() { Some(*number) } else { self.live };
                self.versions.entry(*number).or_insert(Version {
                    lanes,
                    backlog_bytes,
                    untold: Some(now),
                    ..Version::default()
                });
            }
            Change::Stop { caller, live, time } => {
                let versions: Vec<u32> = live.into_iter().chain([*number]).collect();
                let is_ready = |number| {
                    self.versions.get(number).is_some_and(|it| it.untold.is_none() && !it.is_deleted)
                };
                let is_taken =
                    self.stop.as_ref().is_some_and(|stop| stop.caller != caller || stop.versions != versions);
                if is_taken || live != self.live || self.former.is_some() || !versions.iter().all(is_ready) {
                    return Err(format!("another change of the job {job} has not ended").into());
                }
                self.stop =
                    Some(Stop { caller, turn: now, versions, until_ns: now.saturating_add(nanos(time)) });
            }
            Change::Go { turn, .. } if self.stop.as_ref().is_none_or(|stop| stop.turn != turn) => {
                return Err(
                    format!("the versions of {job} have not waited long enough for each other").into()
                );
            }
            Change::Go { becomes_live, .. } => {
                if becomes_live {
                    self.former = self.live.replace(*number).filter(|former| former != number);
                }
                self.go(now);
            }
            Change::Told { turn } => {
                if let Some(version) =
                    self.versions.get_mut(number).filter(|version| version.untold == Some(turn))
                {
                    (version.untold, version.has_begun) = (None, true);
                    self.former.take_if(|former| former == number);
                }
            }
            Change::Delete { even_if_live: false }
                if self.live == Some(*number) || self.versions.is_empty() =>
            {
                return Err(Refusal::Final(format!(
                    "version {number} of {job} is live: switch to another one first. `--force` deletes it anyway, with its undelivered output"
                )));
            }
            Change::Delete { even_if_live: false } if self.former == Some(*number) => {
                return Err(format!("some groups of {id} do not know of the switch yet").into());
            }
            Change::Delete { .. } => {
                self.go(now);
                self.live.take_if(|live| live == number);
                self.former.take_if(|former| former == number);
                self.versions.insert(*number, Version { is_deleted: true, ..Version::default() });
            }
        }
        Ok(())
    }

    fn go(&mut self, turn: u64) {
        for number in self.stop.take().into_iter().flat_map(|stop| stop.versions) {
            self.versions.entry(number).or_default().untold = Some(turn);
        }
    }
}

impl StateMachine for Catalog {
    type Command = (VersionId, Change);
    /// The turn of the change.
    type Reply = Result<u64, Refusal>;
    /// The turn that the caller has.
    type Query = u64;
    /// The catalog, if it is newer.
    type Answer = Option<Catalog>;
    type Snapshot = Catalog;

    const ENCODING: Encoding = Encoding::SelfDescribing;

    fn apply(&mut self, context: &Context, (id, change): Self::Command) -> Self::Reply {
        let turn = self.next_turn(context);
        let changed = self.jobs.entry(id.job.clone()).or_default().change(&id, change, turn);
        self.jobs.retain(|_, entry| !entry.versions.is_empty());
        changed.map(|()| turn)
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.jobs.values().filter_map(|entry| Some(time_of(entry.stop.as_ref()?.until_ns))).min()
    }

    fn wake(&mut self, context: &Context) {
        let turn = self.next_turn(context);
        for entry in self
            .jobs
            .values_mut()
            .filter(|entry| entry.stop.as_ref().is_some_and(|stop| stop.until_ns <= turn))
        {
            entry.go(turn);
        }
    }

    fn query(&self, _: &Context, known: u64) -> Option<Catalog> {
        (self.turn > known).then(|| self.clone())
    }

    fn snapshot(&self, _: u32) -> Catalog {
        self.clone()
    }

    fn restore(&mut self, _: u32, catalog: Catalog) {
        *self = catalog;
    }
}
