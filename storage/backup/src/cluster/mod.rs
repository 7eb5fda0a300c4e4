//! Reaches the nodes of a cluster, and asks them for cuts.

mod cut;
mod source;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::backups::{BackupHold, HOLD_TIME, Obstacle};
use lovebird_core::ports::transport::refusal::Code;
use lovebird_core::ports::transport::{Endpoint, Transport, TransportError, TransportResult, calls};

use crate::clock::{CLOCKS_APART_MAX, nanos, rounded_up};
use crate::{Error, lock};
pub(crate) use cut::Cut;
pub(crate) use source::{CopyError, Source, records_left_out};

/// Number of snapshots that a backup copies at the same time. Each costs its node a snapshot.
pub(crate) const STATES_AT_ONCE: usize = 4;

/// Number of groups whose entries a backup copies at the same time.
pub(crate) const LOGS_AT_ONCE: usize = 8;

/// Longer than all steps of a cut together.
const CUT_TIMEOUT: Duration = Duration::from_secs(15);

/// Shortest timeout for a snapshot or a piece of a file.
const TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// The time of a cut may be late by this much, without a look at the node's clocks.
const FRESH_FOR: Duration = Duration::from_millis(20);

/// If log time is further ahead of the wall clocks, a cut has two times.
const LEAD_MAX: Duration = Duration::from_secs(1);

/// A node that has failed is asked last for this time.
const SUSPECT_FOR: Duration = Duration::from_secs(60);

const RENEWALS_PER_HOLD: u32 = 10;

/// If the hold cannot be ended within this time, it expires by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster of which a backup is made.
pub struct Cluster {
    transport: Arc<dyn Transport>,
    given: Vec<String>,
    /// A connection stays open only while somebody holds its endpoint.
    nodes: Mutex<BTreeMap<String, Arc<dyn Endpoint>>>,
    /// The addresses of the members at the last cut.
    members: Mutex<Vec<String>>,
    /// The node that has made the last cut.
    preferred: Mutex<Option<String>>,
    failures: Mutex<BTreeMap<String, Instant>>,
    /// The backup for which the nodes were last asked to keep their logs.
    holder: Mutex<Option<u64>>,
    pub(crate) patience: Duration,
    /// It doubles whenever a node exceeds it.
    snapshot_timeout: Mutex<Duration>,
    /// The time after which a node counts as [silent](turns).
    silence: Mutex<Duration>,
}

impl Cluster {
    /// The cluster of the nodes at `addresses`. `patience` is the time for which a backup waits without progress.
    pub fn new(transport: Arc<dyn Transport>, addresses: Vec<String>, patience: Duration) -> Cluster {
        Cluster {
            transport,
            given: addresses,
            nodes: Mutex::default(),
            members: Mutex::default(),
            preferred: Mutex::default(),
            failures: Mutex::default(),
            holder: Mutex::default(),
            patience,
            snapshot_timeout: Mutex::new(patience.max(TIMEOUT_MIN)),
            silence: Mutex::new(turns::SILENCE_MIN),
        }
    }

    /// The groups that answer, and their ends, without a common instant. Delays no command.
    pub(crate) async fn look(&self, hold: Option<BackupHold>) -> Result<Cut, Error> {
        self.ask_for_cut(hold, false).await
    }

    /// The ends of all logs at one instant.
    pub(crate) async fn cut(&self, hold: Option<BackupHold>) -> Result<Cut, Error> {
        let cut = self.ask_for_cut(hold, true).await?;
        check_obstacle(&cut).map(|()| cut)
    }

    /// Keeps a hold alive while a copy takes long.
    pub(crate) async fn renew(&self, hold: impl Fn() -> Option<BackupHold>) -> Infallible {
        loop {
            runtime::sleep(HOLD_TIME / RENEWALS_PER_HOLD).await;
            // If the hold ends, the copy notices a gap, and begins again.
            let _ = self.look(hold()).await;
        }
    }

    /// Lets the nodes purge what they keep for a backup or an archive. Call this after you have dropped its future.
    pub async fn release(&self) {
        let Some(backup) = *lock(&self.holder) else { return };
        let _ = runtime::timeout(RELEASE_TIMEOUT, self.look(Some(BackupHold { backup, copied: None }))).await;
        *lock(&self.holder) = None;
    }

    async fn ask_for_cut(&self, hold: Option<BackupHold>, is_exact: bool) -> Result<Cut, Error> {
        if let Some(hold) = &hold {
            *lock(&self.holder) = Some(hold.backup);
        }
        let preferred = lock(&self.preferred).take();
        let members = lock(&self.members).clone();
        let addresses = self.in_order(preferred.iter().chain(&self.given).chain(&members));
        let hold = &hold;
        let ask = |address: String| async move { self.cut_at(&address, hold.clone(), is_exact).await };
        self.ask_in_turn(addresses, ask).await.map_err(most_telling)
    }

    async fn cut_at(&self, address: &str, hold: Option<BackupHold>, is_exact: bool) -> Result<Cut, Error> {
        let node = self.node(address);
        let asked = Instant::now();
        let cut = self.call(address, CUT_TIMEOUT, calls::cut(&*node, 0, hold, is_exact)).await?;
        // The key is part of a backup's name.
        if cut.key == 0 && cut.obstacle.is_none() {
            return Err(Error::Unavailable("the cluster is still forming".to_owned()));
        }
        let time = rounded_up(self.latest_time(address, cut.log_time, asked).await);
        let wall_time = self.earlier_wall_time(address, time).await.map(rounded_up);
        let wall_time = wall_time.filter(|_| !planted::is(Bug::KeepJumpedTime));
        // This question follows the cut, so its answer has each skip on which the cut's ends are built.
        let holders: BTreeSet<_> = cut.groups.values().flat_map(|group| &group.holders).copied().collect();
        let asking = calls::risky_skips(&*node, 0, Vec::from_iter(holders));
        let risky_skips = self.call(address, CUT_TIMEOUT, asking).await?;
        *lock(&self.members) = cut.addresses.values().cloned().collect();
        // The obstacle may be in the view of this node alone.
        match cut.obstacle {
            Some(_) => self.suspect(address),
            None => *lock(&self.preferred) = Some(address.to_owned()),
        }
        Ok(Cut::new(cut, time, wall_time, &risky_skips))
    }

    /// Operators take their times from a wall clock or from the log. So a cut gets the later one, and has no later command by either.
    async fn latest_time(&self, address: &str, log_time: u64, asked: Instant) -> u64 {
        let now = runtime::unix_time();
        if now.saturating_sub(log_time) <= nanos(FRESH_FOR) {
            return now.max(log_time);
        }
        // Either this machine's clock is ahead of the log, or the answer has taken long to arrive.
        let status = self.call(address, TIMEOUT_MIN, self.node(address).status(0)).await;
        let clock = status.ok().and_then(|status| status.clock);
        let age = clock.and_then(|clock| clock.log_time_ns).map_or(0, |now| now.saturating_sub(log_time));
        // A node that has just started knows only the time of its last record. But no cut is older than its request.
        let age = age.min(nanos(asked.until(Instant::now())));
        let mut wall = if clock.is_some() { runtime::unix_time().saturating_sub(age) } else { now };
        // If it is far ahead, the node's clock must confirm that.
        if wall.saturating_sub(log_time) > nanos(CLOCKS_APART_MAX) {
            wall = wall.min(clock.map_or(0, |clock| clock.wall_ns.saturating_sub(age)));
        }
        wall.max(log_time)
    }

    /// The present time, if both this machine's clock and the node's are well behind `time`.
    async fn earlier_wall_time(&self, address: &str, time: u64) -> Option<u64> {
        let is_behind = |wall: &u64| time.saturating_sub(*wall) > nanos(LEAD_MAX);
        let now = Some(runtime::unix_time()).filter(is_behind)?;
        let status = self.call(address, TIMEOUT_MIN, self.node(address).status(0)).await;
        let clock = status.ok().and_then(|status| status.clock);
        Some(clock.map_or(now, |clock| clock.wall_ns.max(now))).filter(is_behind)
    }

    /// Each address once. Those that have failed lately come last.
    fn in_order<'a>(&self, addresses: impl Iterator<Item = &'a String>) -> Vec<String> {
        let mut ordered = Vec::new();
        for address in addresses {
            if !ordered.contains(address) {
                ordered.push(address.clone());
            }
        }
        let mut failures = lock(&self.failures);
        failures.retain(|_, failed| failed.until(Instant::now()) < SUSPECT_FOR);
        ordered.sort_by_key(|address| failures.get(address).copied());
        ordered
    }

    fn node(&self, address: &str) -> Arc<dyn Endpoint> {
        lock(&self.nodes)
            .entry(address.to_owned())
            .or_insert_with(|| self.transport.endpoint(address))
            .clone()
    }

    fn suspect(&self, address: &str) {
        lock(&self.nodes).remove(address);
        lock(&self.failures).insert(address.to_owned(), Instant::now());
    }

    async fn call<T>(
        &self,
        address: &str,
        timeout: Duration,
        call: impl Future<Output = TransportResult<T>>,
    ) -> Result<T, Error> {
        let reason = match runtime::timeout(timeout, call).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(TransportError::Refused(refusal))) => {
                let reason = format!("{address} says: {refusal}");
                return Err(if refusal.code == Code::UnknownCall {
                    Error::Refused(reason)
                } else {
                    Error::Unavailable(reason)
                });
            }
            Ok(Err(error @ TransportError::Denied(_))) => {
                // The next connection may have a renewed certificate.
                self.suspect(address);
                return Err(Error::Refused(error.to_string()));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("{address} does not answer within {timeout:?}"),
        };
        self.suspect(address);
        Err(Error::Unavailable(reason))
    }
}

pub(crate) fn check_obstacle(cut: &Cut) -> Result<(), Error> {
    match cut.obstacle.clone() {
        None => Ok(()),
        Some(Obstacle::OlderNodes(reason)) => {
            Err(Error::Refused(format!("{reason}: {}", calls::WAY_FROM_OLDER_RELEASES)))
        }
        Some(Obstacle::Unavailable(reason)) => Err(Error::Unavailable(reason)),
    }
}

/// The first error that no retry would end, or else the first one.
fn most_telling(errors: Vec<Error>) -> Error {
    let first = errors.into_iter().min_by_key(|error| matches!(error, Error::Unavailable(_)));
    first.unwrap_or_else(|| Error::Unavailable("no node holds this data".to_owned()))
}
