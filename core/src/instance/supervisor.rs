//! Watches this node's role and membership in the cluster. Runs on every node:
//!
//! - It keeps the members' addresses up to date.
//! - It finishes changes of the members that a former leader left incomplete, and puts newer versions into force.
//! - If this node had begun to replace its lost disk before a restart, it continues the replacement.
//! - It notices when the node was removed, and stops the node.
//! - If this node leads and its state machine is stuck or suspended, it hands leadership over to another node.
//! - It does the same if another node can give a follower more of the history ([`heirs`]).
//! - It gets a parked replica going again ([`skips`]).
//! - It replaces a leader whose process has died ([`failover`]).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{Instance, failover, heirs, skips};
use crate::error::Stopped;
use crate::format::entry::EntryId;
use crate::format::identity::{RaftId, Standing};
use crate::members::activation::NextAttempt;
use crate::members::replace_lost_disk::{is_replacing, replace_lost_disk};
use crate::ports::runtime::lock;
use crate::ports::runtime::{self, Instant, join_all};
use crate::ports::transport::{AppendRequest, Role, calls};
use crate::raft::snapshots::Provenance;
use crate::write::planner::Planner;

/// The last message from a leader.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    heard: Mutex<Instant>,
    followed: Mutex<Option<Followed>>,
}

/// A message from the leader that this node follows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Followed {
    pub(crate) arrived: Instant,
    pub(crate) term: u64,
    /// The end of the leader's log when the message left, and the log time then.
    pub(crate) last: EntryId,
    pub(crate) log_time_ns: u64,
}

impl Default for LeaderContact {
    fn default() -> Self {
        LeaderContact { heard: Mutex::new(Instant::now()), followed: Mutex::default() }
    }
}

impl LeaderContact {
    /// Records that a message from a leader has just arrived.
    pub(crate) fn now(&self) {
        *lock(&self.heard) = Instant::now();
    }

    /// Records a message from the leader that this node follows.
    pub(crate) fn follow(&self, request: &AppendRequest) {
        if let Some(last) = request.held.max(request.committed) {
            *lock(&self.followed) = Some(Followed {
                arrived: Instant::now(),
                term: request.vote.term,
                last,
                log_time_ns: request.log_time_ns,
            });
        }
    }

    /// The last message from the leader of `term`.
    pub(crate) fn latest(&self, term: u64) -> Option<Followed> {
        lock(&self.followed).filter(|followed| followed.term == term)
    }

    /// Whether the leader of `term` has sent a message since this time.
    pub(crate) fn has_followed_since(&self, term: u64, since: Instant) -> bool {
        self.latest(term).is_some_and(|followed| followed.arrived >= since)
    }

    fn silence(&self) -> Duration {
        lock(&self.heard).until(Instant::now())
    }
}

/// If a leader's service is stuck for this many election timeouts, another node should lead.
const STUCK_ELECTION_TIMEOUTS: u32 = 3;

/// Replaces the limit `STUCK_ELECTION_TIMEOUTS` while the service is cloned for a new primary. Cloning takes equally long on every node, so
/// a new leader would not help.
const CLONE_ELECTION_TIMEOUTS: u32 = 60;

/// Maximum of [`Progress::tolerance`]. The tolerance is a factor for the time limit `STUCK_ELECTION_TIMEOUTS`. It doubles each time the
/// node hands over leadership because its service is stuck. If the service gets stuck on every new leader, the reason may be one slow
/// command. With the longer tolerance, one node has enough time to finish that command.
const TOLERANCE_MAX: u32 = 64;

/// Time after the last handover because of a stuck service. When this time has passed, the tolerance is 1 again.
const TOLERANCE_RESET: Duration = Duration::from_secs(600);

/// After such a handover, the group stays away from this node for this many election timeouts, times [`Progress::tolerance`].
const DECLINE_ELECTION_TIMEOUTS: u32 = 20;

/// Longest pause between two attempts to put newer versions into force. The first commands of a new group wait for that.
const ACTIVATION_PAUSE_MAX: Duration = Duration::from_millis(250);

/// The replica's progress, and this node's tolerance for a stuck replica.
struct Progress {
    reached: u64,
    /// The time of the last progress.
    at: Instant,
    /// The time limit for a stuck service is multiplied by this factor.
    tolerance: u32,
    /// The time of the last handover because of a stuck service.
    handed_over: Instant,
}

/// See the module.
pub(crate) struct Supervisor {
    pub(crate) instance: Arc<Instance>,
    pub(crate) planner: Arc<Planner>,
    pub(crate) provenance: Provenance,
    pub(crate) election: Duration,
}

impl Supervisor {
    /// Runs until consensus has stopped.
    pub(crate) async fn run(self) {
        tokio::select! {
            biased;
            () = self.watch() => {}
            () = heirs::serve(&self.instance, self.election) => {}
            () = skips::attend(&self.instance, &self.provenance) => {}
            () = failover::attend(&self.instance, self.election) => {}
        }
    }

    async fn watch(&self) {
        let Instance { group, consensus, peers, changer, formation, leader_contact, stop, .. } =
            &*self.instance;
        let mut watch = consensus.watch();
        // In the further groups, the directory takes care of lost disks and of removals.
        let is_first = consensus.on_demand().is_none();
        let mut replaces_disk = formation.replaces() || !is_first;
        let mut was_member = false;
        let mut has_resigned = false;
        let now = Instant::now();
        let mut progress = Progress { reached: 0, at: now, tolerance: 1, handed_over: now };
        loop {
            let membership = consensus.membership();
            peers.update_addresses(&membership);
            if !replaces_disk && formation.takes_part() && is_replacing(peers.local(), &membership) {
                crate::sometimes!("a disk replacement continues after a restart");
                replaces_disk = true;
                runtime::spawn(replace_lost_disk(consensus.clone(), peers.clone(), *group));
            }
            if is_first
                && !was_member
                && let Ok((_, committed)) = consensus.membership_committed().await
            {
                was_member = committed.members.contains_key(&peers.local());
            }
            let role = watch.now().role;
            if role != Role::Leader {
                // The limit applies only to leaders. So the time without progress counts only while this node leads.
                progress.at = Instant::now();
            }
            let mut next_attempt = NextAttempt::AfterNews;
            match role {
                // After a failure, the next round tries again.
                Role::Leader if stop.suspension().is_some() => {
                    has_resigned |= self.resign(has_resigned).await
                }
                Role::Leader if self.is_stuck(&mut progress) => self.hand_over(&mut progress).await,
                Role::Leader => {
                    changer.finish().await;
                    next_attempt = changer.activate_versions().await;
                }
                // After three election timeouts there should be a new leader, and a leader contacts every member. This node has heard from
                // no leader, so it may have been removed.
                _ if is_first && leader_contact.silence() > peers.patience().stretch(self.election * 3) => {
                    if let Some(removal) = formation.removal(consensus, peers, was_member).await {
                        crate::sometimes!("a node finds out that it was removed");
                        return stop.set(Stopped::Removed(removal));
                    }
                    leader_contact.now();
                }
                _ => {}
            }
            // The watch announces changes of the leadership and of the membership.
            if next_attempt == NextAttempt::Soon {
                let _ =
                    peers.patience().timeout(self.election.min(ACTIVATION_PAUSE_MAX), watch.changed()).await;
            } else if consensus.is_asleep() {
                tokio::select! {
                    biased;
                    _ = watch.changed() => {}
                    () = consensus.until_awake() => {}
                }
                progress.at = Instant::now();
            } else {
                let _ = peers.patience().timeout(self.election, watch.changed()).await;
            }
            if watch.has_ended() || consensus.fatal().is_some() {
                return;
            }
        }
    }

    /// Hands over the leadership of a suspended replica. Returns whether another node has taken it.
    ///
    /// A new build can suspend all replicas, and the leadership must not go round for ever. So a replica to which it has come back passes
    /// it only to one that serves.
    async fn resign(&self, has_resigned: bool) -> bool {
        let successors = if has_resigned { Some(self.serving_voters().await) } else { None };
        successors.as_ref().is_none_or(|successors| !successors.is_empty())
            && self.instance.changer.hand_over.run(successors).await.is_ok()
    }

    async fn serving_voters(&self) -> BTreeSet<RaftId> {
        let Instance { consensus, peers, .. } = &*self.instance;
        let membership = &consensus.membership();
        let others = membership.members.keys().copied().filter(|id| *id != peers.local());
        let voters = others.filter(|id| membership.standing(*id) == Standing::Voter);
        let asking: Vec<_> = voters
            .map(|id| async move {
                // Only a replica that serves answers this call.
                let voter = peers.endpoint_of(id, membership);
                let answer =
                    peers.in_time(id, self.election, calls::verdicts(&*voter, peers.route(id))).await;
                matches!(answer, Ok(Ok(_))).then_some(id)
            })
            .collect();
        join_all(asking).await.into_iter().flatten().collect()
    }

    /// Whether this node's service is stuck. There are two cases. First, the replica has committed entries to apply, but has made no
    /// progress for too long. Second, a primary has been busy with one request for too long, or cannot clone its service.
    fn is_stuck(&self, progress: &mut Progress) -> bool {
        let replica = &self.instance.replica;
        let (reached, now) = (replica.reached(), Instant::now());
        let is_idle = replica.position().last >= self.instance.log.state().committed;
        if is_idle || reached != progress.reached {
            (progress.reached, progress.at) = (reached, now);
        }
        if progress.handed_over.until(now) > TOLERANCE_RESET {
            progress.tolerance = 1;
        }
        let since = self
            .planner
            .stuck_since(self.instance.consensus.leadership().term)
            .map_or(progress.at, |since| since.min(progress.at));
        let usual = if replica.is_cloning() { CLONE_ELECTION_TIMEOUTS } else { STUCK_ELECTION_TIMEOUTS };
        since.until(now) > self.instance.peers.patience().stretch(self.election * usual * progress.tolerance)
    }

    /// If another node still applies entries, hands over leadership to that node. If a command blocks all nodes, another leader would not
    /// help.
    async fn hand_over(&self, progress: &mut Progress) {
        crate::throttled!(
            warn,
            "the state machine is stuck in a query, a command or a request: handing leadership over to another node"
        );
        self.instance
            .changer
            .hand_over
            .decline_for(self.election * DECLINE_ELECTION_TIMEOUTS * progress.tolerance);
        match self.instance.changer.hand_over.run(None).await {
            Ok(successor) => {
                crate::sometimes!("a stuck leader hands over");
                crate::throttled!(warn, leader = successor.node, "handed leadership over to another node");
                progress.tolerance = (progress.tolerance * 2).min(TOLERANCE_MAX);
                progress.handed_over = Instant::now();
            }
            Err(refusal) => {
                crate::throttled!(warn, reason = refusal.reason, "no other node can take over leadership")
            }
        }
    }
}
