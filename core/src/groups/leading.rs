//! The duties of a further group's leader: it makes the members match the directory, returns the leadership to the node that the
//! directory names or else to the preferred zone, and measures the state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Groups;
use super::directory::{Command, Settled};
use super::hosted::Hosted;
use crate::collections::SmallMap;
use crate::format::directory::{DIRECTORY_GROUP, Directory, Name};
use crate::format::identity::{GroupId, RaftId};
use crate::instance::Instance;
use crate::members::placement::WantedMembers;
use crate::peers::preference::Preference;
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::Role;

/// Shortest and longest pause between two attempts to change the members.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A node gets its leaderships back when it has been running for this many election timeouts. So a node that flaps gets none.
const STABLE_ELECTIONS: u32 = 2;

/// If a group must return to the same run of a node again, it first waits this many election timeouts. The pause doubles each time.
pub(crate) const RETURN_ELECTIONS: u32 = 10;

/// Takes the place of the run if a leadership returns for a zone's sake. So the attempts also slow down for a zone that keeps failing.
pub(crate) const ANY_RUN: u64 = 0;

/// A zone that is ready for a leadership again only after this many first pauses has not flapped. So the pauses begin anew.
const STAY_PAUSES: u32 = 12;

/// Longest pause between two attempts to return a leadership. After twice this time without an attempt, the pause is short again.
const RETURN_PAUSE_MAX: Duration = Duration::from_secs(600);

/// A leader measures a state that may be too large after this part of the limit has been added to the log.
const MEASURE_DIVISOR: u64 = 8;

/// Slows down the attempts to return a leadership to a node that does not keep it, for example because its disk is slow.
#[derive(Debug, Default)]
pub(crate) struct ReturnPace {
    /// The run of the node to which the leadership should return.
    run: u64,
    attempts: u32,
    last_attempt: Option<Instant>,
    /// The end of the current pause.
    due: Option<Instant>,
}

impl ReturnPace {
    /// Whether this leader should try now. The pause begins at the first call after an attempt, which is when this node leads again.
    pub(crate) fn begins_attempt(&mut self, run: u64, now: Instant, first_pause: Duration) -> bool {
        let has_passed = |time| self.last_attempt.is_some_and(|last| last.until(now) > time);
        let has_stayed = run == ANY_RUN && self.due.is_none() && has_passed(first_pause * STAY_PAUSES);
        if run != self.run || has_stayed || has_passed(RETURN_PAUSE_MAX * 2) {
            *self = ReturnPace { run, ..ReturnPace::default() };
        }
        let pause = self
            .attempts
            .checked_sub(1)
            .map_or(Duration::ZERO, |doublings| first_pause * (1 << doublings.min(16)));
        let is_due = now >= *self.due.get_or_insert(now + pause.min(RETURN_PAUSE_MAX));
        if is_due {
            *self = ReturnPace { run, attempts: self.attempts + 1, last_attempt: Some(now), due: None };
        }
        is_due
    }
}

/// The members that a group should have, and the version of that decision.
pub(super) fn wanted(directory: &Directory, group: GroupId) -> Option<(WantedMembers, u64)> {
    let (wanted, version) = match group {
        // A node that leaves stays a learner of the directory, so that it learns which groups it may erase.
        DIRECTORY_GROUP => {
            let disks = |votes| {
                directory.nodes.values().filter(move |node| node.should_vote() == votes).map(|node| node.disk)
            };
            (WantedMembers { voters: disks(true).collect(), learners: disks(false).collect() }, 0)
        }
        _ => {
            let placement = directory.placements.get(&group)?;
            (
                WantedMembers { voters: placement.voters.clone(), learners: placement.learners.clone() },
                placement.version,
            )
        }
    };
    (!wanted.voters.is_empty()).then_some((wanted, version))
}

/// Whether a leader must change the members of its group, or report that they match.
fn is_unsettled(directory: &Directory, instance: &Instance) -> bool {
    let placement = directory.placements.get(&instance.group);
    // A replica of a group that was created again is no longer in the placement. It must not touch the new group.
    if placement.is_some_and(|placement| !placement.replicas().any(|id| id == instance.identity.id)) {
        return false;
    }
    wanted(directory, instance.group).is_some_and(|(wanted, _)| {
        placement.is_some_and(|placement| !placement.is_settled)
            || !wanted.matches(&instance.consensus.membership())
    })
}

impl Groups {
    /// Starts the work that a group needs from its leader. Called regularly.
    pub(super) fn tend(self: &Arc<Self>, hosted: &Arc<Hosted>, directory: &Directory) {
        let instance = &hosted.instance;
        if is_unsettled(directory, instance) {
            if !hosted.is_settling.swap(true, Ordering::SeqCst) {
                hosted.life.tasks.add(runtime::spawn(self.clone().settle(hosted.clone())));
            }
        } else if let Some(placement) =
            directory.placements.get(&instance.group).filter(|placement| placement.is_settled)
            && !placement.versions.supports(instance.replica.version_entry().versions)
        {
            self.report_match(instance, placement.version);
        }
    }

    /// Changes the members until they match the directory, or until this leadership ends.
    async fn settle(self: Arc<Self>, hosted: Arc<Hosted>) {
        let instance = &hosted.instance;
        let mut watch = instance.consensus.watch();
        let term = watch.now().term;
        let is_deposed = async {
            while (watch.now().role, watch.now().term) == (Role::Leader, term) && watch.changed().await {}
        };
        let attempts = async {
            let mut pause = PAUSE_MIN;
            while self.directory().is_some_and(|directory| is_unsettled(&directory, instance)) {
                if let Err(reason) = self.try_to_settle(instance).await {
                    tracing::debug!(
                        group = instance.group,
                        reason,
                        "cannot change the members of a group yet"
                    );
                    runtime::sleep(pause).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
        };
        tokio::select! {
            biased;
            () = is_deposed => {}
            () = attempts => {}
        }
        hosted.is_settling.store(false, Ordering::SeqCst);
        self.parts.leaderships.raise();
    }

    async fn try_to_settle(&self, instance: &Instance) -> Result<(), String> {
        // With an old placement, this leader could undo a move that an earlier leader has reported as settled.
        self.replicas.directory.instance.catch_up(PAUSE_MAX).await?;
        let target = || {
            self.directory()
                .filter(|directory| is_unsettled(directory, instance))
                .and_then(|directory| wanted(&directory, instance.group))
        };
        let Some((members, version)) = target() else { return Ok(()) };
        let has_changed = || {
            let now = self.directory().and_then(|directory| wanted(&directory, instance.group));
            now.is_none_or(|(other, of_version)| other != members || of_version != version).then_some(())
        };
        tokio::select! {
            biased;
            () = self.local.changes.until(has_changed) => return Ok(()),
            reached = instance.changer.reach(&members) => reached.map_err(|refusal| refusal.reason)?,
        }
        if instance.group == DIRECTORY_GROUP {
            return Ok(());
        }
        self.report_match(instance, version);
        let is_recorded =
            self.local.changes.until(|| target().is_none_or(|(_, now)| now != version).then_some(()));
        runtime::timeout(PAUSE_MAX, is_recorded)
            .await
            .map_err(|_| "the directory has not recorded the change".to_owned())
    }

    fn report_match(&self, instance: &Instance, version: u64) {
        let (group, versions) = (instance.group, instance.replica.version_entry().versions);
        lock(&self.settled).insert(group, Settled { group, version, versions });
        self.has_settled.raise();
    }

    /// Writes the reports of this node's leaders to the directory, many in one command.
    pub(super) async fn report_settled(self: Arc<Self>) {
        loop {
            let take =
                || Some(std::mem::take(&mut *lock(&self.settled))).filter(|reports| !reports.is_empty());
            let reports = self.has_settled.until(take).await;
            // After a failure, the leaders report again.
            if let Err(refusal) = self.propose(Command::Settle(reports.into_values().collect())).await {
                tracing::debug!(reason = refusal.reason, "cannot report to the directory");
            }
            runtime::sleep(PAUSE_MIN).await;
        }
    }

    /// Hands the groups that this node leads to the nodes that the directory names, one after the other.
    pub(super) async fn return_leaderships(self: Arc<Self>) {
        let election = self.parts.config.election;
        // The term in which this node has led each group in the last round.
        let mut terms = SmallMap::new();
        loop {
            runtime::sleep(election).await;
            let before = std::mem::take(&mut terms);
            for hosted in self.replicas.started().into_iter().filter(|hosted| hosted.instance.leads()) {
                let (group, term) = (hosted.instance.group, hosted.instance.consensus.leadership().term);
                terms.insert(group, term);
                // A new leader waits for one round. Its predecessor may decline the group, but its pulses say so only a moment later.
                if before.get(&group) != Some(&term) {
                    continue;
                }
                let Some(successor) = self.intended_leader(&hosted) else { continue };
                match hosted.instance.changer.hand_over.run(Some(BTreeSet::from([successor]))).await {
                    Ok(_) => crate::sometimes!("a group returns to its intended leader"),
                    Err(refusal) => {
                        tracing::debug!(group, reason = refusal.reason, "cannot return a leadership")
                    }
                }
            }
            if let Some(preference) = self.preference() {
                preference.end_lost_choices(|group| terms.get(&group).is_some());
            }
        }
    }

    /// The replica to which this node should hand a group now.
    fn intended_leader(&self, hosted: &Hosted) -> Option<RaftId> {
        let (directory, liveness, now) = (self.directory()?, &self.parts.liveness, Instant::now());
        let group = hosted.instance.group;
        let placement =
            directory.placements.get(&group).filter(|placement| placement.leader != self.disk().node)?;
        if !placement.is_settled || !hosted.instance.leads() {
            return None;
        }
        let intended = *placement.voters.iter().find(|voter| voter.node == placement.leader)?;
        let election = self.parts.config.election;
        let zone = self.preference().and_then(Preference::in_force).unwrap_or_default();
        // Returns the run by which the attempts are paced, if the voter can take the group now.
        let takes_group = |voter: RaftId| {
            let is_stable = liveness.up_since(voter, group)?.until(now) >= election * STABLE_ELECTIONS;
            let stays = !directory.nodes.get(&voter.node)?.is_leaving();
            let run = liveness.with_pulse(voter, |pulse| {
                (pulse.takes_leaders && !pulse.declined.contains(&group)).then_some(pulse.run)
            })??;
            if !is_stable || !stays {
                return None;
            }
            let is_for_zone = zone.nodes.contains(&voter.node) && !zone.chosen.contains(&(voter.node, group));
            if is_for_zone { zone.steady.contains(&voter.node).then_some(ANY_RUN) } else { Some(run) }
        };
        // While the intended leader cannot take the group, any voter in the preferred zone is better than a leader outside it.
        let is_outside = !zone.nodes.contains(&self.disk().node);
        let substitutes =
            placement.voters.iter().copied().filter(|voter| is_outside && zone.steady.contains(&voter.node));
        let (successor, run) =
            [intended].into_iter().chain(substitutes).find_map(|voter| Some((voter, takes_group(voter)?)))?;
        lock(&hosted.returns).begins_attempt(run, now, election * RETURN_ELECTIONS).then_some(successor)
    }
}

/// Closes the door of a group whose newest snapshot is too large. A leader takes a new snapshot if the state may have become too large.
pub(super) fn keep_state_limit(hosted: &Arc<Hosted>, name: &Name) {
    let Instance { replica, .. } = &*hosted.instance;
    let limit = name.limits.state_bytes.map_or(u64::MAX, |bytes| bytes / u64::from(name.count));
    // Snapshots measure the state, which may grow much faster than the log.
    hosted.instance.snapshots.holds.needs_regular_snapshots.store(limit < u64::MAX, Ordering::Relaxed);
    let (measured, added) = match replica.store() {
        Some(_) => (replica.telemetry().store_bytes.load(Ordering::Relaxed), 0),
        None => (replica.telemetry().snapshot_bytes.load(Ordering::Relaxed), replica.bytes_since_snapshot()),
    };
    if let Some(door) = &hosted.door {
        door.set_full(measured > limit);
    }
    let may_be_full = measured <= limit && measured + added > limit && added > limit / MEASURE_DIVISOR;
    if may_be_full && hosted.instance.leads() && !hosted.is_measuring.swap(true, Ordering::SeqCst) {
        let measuring = hosted.clone();
        hosted.life.tasks.add(runtime::spawn(async move {
            // The snapshot manager reports its own failures.
            if measuring.instance.snapshots.take_now().await.is_err() {
                runtime::sleep(PAUSE_MAX).await;
            }
            measuring.is_measuring.store(false, Ordering::SeqCst);
        }));
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn attempts_to_return_a_leadership_slow_down_until_the_node_restarts() {
        let (mut pace, start) = (ReturnPace::default(), Instant::now());
        let mut is_due = |run, second| {
            pace.begins_attempt(run, start + Duration::from_secs(second), Duration::from_secs(5))
        };
        assert_eq!((0..50).filter(|second| is_due(1, *second)).collect::<Vec<_>>(), [0, 6, 17, 38]);
        assert!(is_due(2, 50));
    }

    #[test]
    fn a_zone_waits_only_if_it_has_lost_the_leadership_soon() {
        let (mut pace, start) = (ReturnPace::default(), Instant::now());
        let mut is_due = |second| {
            pace.begins_attempt(ANY_RUN, start + Duration::from_secs(second), Duration::from_secs(5))
        };
        assert_eq!([0, 20, 25, 100, 200, 220].map(&mut is_due), [true, false, true, true, true, false]);
    }
}
