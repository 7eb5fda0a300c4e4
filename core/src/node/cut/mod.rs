//! Finds a *cut*: the ends of all logs at one instant. Any node can do that for a backup.
//!
//! The node asks the nodes about all their replicas, in rounds. A round begins after the one before it has ended.
//!
//! 1. For each group, one round names an entry that a replica has applied. So this entry was committed before the round ended.
//! 2. In the next round, a majority of the voters at that entry hold no later one. So none was committed when this round began.
//!
//! If that is so for all groups, these entries were the ends of the logs at each instant between the two rounds. The proof needs no
//! clock, no lease and no leader, so sleeping groups sleep on.
//!
//! A busy cluster has no such instant by itself. So its leaders delay new records until two rounds agree. The proof does not rely on
//! the delay. Nothing is delayed while a group is stuck, because the cut would fail anyway. A lone group needs only one round.
//!
//! The first round delays nothing, and waits for all running nodes, because it places the backup's hold and finds the longest history. The
//! rounds of the [`pause`] wait only for the leaders and for a majority of each group. The proof needs no other answer.
//!
//! The pause also lasts for the round trips between the leaders and the node that runs it. A node that leads nothing may be far from them,
//! so it asks a leader to make the cut.

mod answers;
mod pause;
mod sources;
mod risky_skips;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::handler::Handler;
use crate::format::directory::{DIRECTORY_GROUP, Directory};
use crate::format::identity::{GroupId, NodeId, RaftId};
use crate::history::backups::DELAY_MAX;
use crate::history::origin_of;
use crate::planted::{self, Bug};
use crate::ports::runtime::{Instant, join_all};
use crate::ports::transport::backups::{BackupHold, Cut, GroupEnd, NodeEnds, Obstacle, Round};
use crate::ports::transport::{Route, TransportError, TransportResult, calls};
use answers::Answers;
use pause::Pause;

/// Time in which a node must answer the first round, or this node must catch up.
const LOOK_TIMEOUT: Duration = Duration::from_secs(3);

/// A lone group needs nothing of the other nodes, so it does not wait long for them.
const LONE_TIMEOUT: Duration = Duration::from_millis(500);

/// The delay expires after this time, plus [`LOOKS_PER_DELAY`] times the duration of the first round.
const DELAY_MIN: Duration = Duration::from_millis(250);
const LOOKS_PER_DELAY: u32 = 6;

/// Two rounds are enough, unless an entry slips past the delay.
const DELAYED_ROUNDS_MAX: u32 = 8;

/// Whether the ends must be those of one instant, and which node may pause the leaders for that.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exactness {
    None,
    ByAnyNode,
    ByThisNode,
}

/// The groups of the cluster, as this node knew them before the rounds.
struct Scope {
    /// `None` for a lone group.
    directory: Option<Arc<Directory>>,
    /// `directory` has the effects of its group's records up to this log index, at least.
    directory_index: u64,
    groups: Vec<GroupId>,
    lost: Vec<GroupId>,
}

impl Scope {
    fn label(&self, group: GroupId) -> String {
        self.directory.as_ref().map_or_else(|| group.to_string(), |directory| directory.label(group))
    }

    /// A replica from before a `recreate` has another log.
    fn includes(&self, group: GroupId, replica: RaftId) -> bool {
        let placement = self.directory.as_ref().and_then(|directory| directory.placements.get(&group));
        group <= DIRECTORY_GROUP || placement.is_some_and(|it| it.replicas().any(|placed| placed == replica))
    }

    fn narrow(&self, mut ends: NodeEnds) -> NodeEnds {
        ends.replicas.retain(|end| self.includes(end.group, end.replica));
        ends
    }
}

impl Handler {
    /// Without `is_exact`, the ends are not those of one instant.
    pub(super) async fn cut(
        &self,
        first: GroupId,
        hold: Option<BackupHold>,
        is_exact: bool,
    ) -> TransportResult<Cut> {
        self.find_cut(first, hold, if is_exact { Exactness::ByAnyNode } else { Exactness::None }).await
    }

    pub(super) async fn cut_for_member(
        &self,
        route: Route,
        hold: Option<BackupHold>,
    ) -> TransportResult<Cut> {
        self.find_cut(route.group, hold, Exactness::ByThisNode).await
    }

    async fn find_cut(
        &self,
        first: GroupId,
        hold: Option<BackupHold>,
        exactness: Exactness,
    ) -> TransportResult<Cut> {
        self.serving()?;
        if first != 0 {
            return Err(TransportError::refusal("only group 0 makes cuts"));
        }
        self.instance.catch_up(LOOK_TIMEOUT).await.map_err(TransportError::refusal)?;
        let scope = self.scope();
        let began = Instant::now();
        let timeout = if scope.directory.is_some() { LOOK_TIMEOUT } else { LONE_TIMEOUT };
        let nodes = self.running_nodes();
        let mut look = self.ask_all(&scope, &nodes, Round::Look(hold.clone()), timeout).await;
        if scope.directory.is_none() && look.nodes.len() < nodes.len() {
            // The wait for a silent node has aged the answers, but the cut gets the present time.
            look = self.ask_all(&scope, &look.nodes, Round::Look(None), timeout).await;
        }
        let delay = (DELAY_MIN + began.until(Instant::now()) * LOOKS_PER_DELAY).min(DELAY_MAX);

        let obstacle = self.obstacle(&scope, &look);
        let is_exact = exactness != Exactness::None;
        if obstacle.is_some() || !is_exact || scope.directory.is_none() || planted::is(Bug::CutInOneRound) {
            return Ok(Cut { obstacle, ..self.describe(&scope, &look, &look) });
        }
        if exactness == Exactness::ByAnyNode
            && let Some(cut) = self.cut_by_leader(&scope, &look, hold).await
        {
            return Ok(cut);
        }
        let paused = Instant::now();
        let confirmed = self.confirm(&scope, &look, delay).await;
        let pause = paused.until(Instant::now()).min(delay);
        let cut = self.describe(&scope, &look, confirmed.as_ref().unwrap_or(&look));
        Ok(Cut { obstacle: confirmed.err().map(Obstacle::Unavailable), pause, ..cut })
    }

    /// `None` if this node must make the cut itself.
    async fn cut_by_leader(&self, scope: &Scope, look: &Answers, hold: Option<BackupHold>) -> Option<Cut> {
        let peers = &self.instance.peers;
        if look.groups_led_by(peers.local().node) > 0 {
            return None;
        }
        let leader = look.busiest_leader()?;
        let node = peers.endpoint_of(leader, &self.instance.consensus.membership());
        let asking = calls::cut_for_member(&*node, peers.route(leader), hold);
        let cut = peers.in_time(leader, LOOK_TIMEOUT, asking).await.ok()?.ok()?;

        // The backup goes on to ask this node for the risky skips of all holders, so this node must reach them.
        let has_answered = |holder: &NodeId| look.nodes.iter().any(|disk| disk.node == *holder);
        let reaches_holders = cut.groups.values().all(|group| group.holders.iter().all(has_answered));
        if cut.obstacle.is_some() || !reaches_holders {
            return None;
        }
        // It also compares the cut's time with this node's clock.
        let own = self.describe(scope, look, look);
        let log_time = own.log_time.max(cut.log_time);
        Some(Cut { node: own.node, addresses: own.addresses, log_time, ..cut })
    }

    fn scope(&self) -> Scope {
        let mut scope = Scope { directory: None, directory_index: 0, groups: vec![0], lost: Vec::new() };
        let Some(groups) = self.groups.upgrade() else { return scope };
        // The index comes first, so that the directory is not older.
        let servers = groups.replicas.servers_of(DIRECTORY_GROUP);
        scope.directory_index = servers.map_or(0, |it| it.instance.replica.position().numbering.last_index);
        let directory = groups.local_directory();
        if directory.cluster == self.instance.identity.cluster {
            scope.groups.push(DIRECTORY_GROUP);
            for (group, placement) in &directory.placements {
                if placement.is_lost() { scope.lost.push(*group) } else { scope.groups.push(*group) }
            }
            scope.directory = Some(directory);
        }
        scope
    }

    fn running_nodes(&self) -> Vec<RaftId> {
        let groups = self.groups.upgrade();
        let members = self.instance.consensus.membership().members.into_keys();
        members.filter(|disk| groups.as_ref().is_none_or(|groups| groups.may_answer(*disk))).collect()
    }

    /// Says why a delay would be of no use.
    fn obstacle(&self, scope: &Scope, look: &Answers) -> Option<Obstacle> {
        let reason = if scope.directory.is_some() {
            let stuck = scope.groups.iter().find(|group| !look.can_settle(**group))?;
            let local = self.groups.upgrade().and_then(|groups| groups.replicas.servers_of(*stuck).ok());
            match local.and_then(|servers| servers.instance.failed_record()?.hint()) {
                Some(notice) => format!("in {}, {notice}", scope.label(*stuck)),
                None => format!("{} has no leader, or does not apply its records", scope.label(*stuck)),
            }
        } else if look.knows_directory {
            "the node does not know the cluster's groups yet".to_owned()
        } else if look.end_of(0).is_none() || (self.groups.strong_count() > 0 && !look.has_majority(0)) {
            "too few nodes answer".to_owned()
        } else {
            return None;
        };
        Some(Obstacle::Unavailable(reason))
    }

    /// Delays new records until one round confirms the one before it. Returns that earlier round.
    async fn confirm(&self, scope: &Scope, look: &Answers, delay: Duration) -> Result<Answers, String> {
        let pause = Pause::new(self, &look.nodes, delay);
        let mut earlier = look.clone();
        let mut rounds = 0;
        loop {
            let later = pause.round(scope, &earlier).await;
            let Some(moving) = scope.groups.iter().find(|group| !later.confirms(&earlier, **group)) else {
                break;
            };
            rounds += 1;
            if rounds == DELAYED_ROUNDS_MAX || Instant::now() >= pause.expiry {
                return Err(format!("{} has not come to rest within {delay:.0?}", scope.label(*moving)));
            }
            earlier = later;
        }
        match earlier.end_of(DIRECTORY_GROUP) {
            Some(end) if end.applied.index == scope.directory_index => Ok(earlier),
            _ => Err("the directory of the groups is changing".to_owned()),
        }
    }

    async fn ask_all(&self, scope: &Scope, nodes: &[RaftId], round: Round, timeout: Duration) -> Answers {
        let peers = &self.instance.peers;
        let membership = self.instance.consensus.membership();
        let mut asking = Vec::new();
        for disk in nodes.iter().copied() {
            let round = round.clone();
            let membership = &membership;
            asking.push(async move {
                if disk == peers.local() {
                    return Ok(self.replica_ends(peers.route(disk), round).await);
                }
                let node = peers.endpoint_of(disk, membership);
                peers.in_time(disk, timeout, calls::replica_ends(&*node, peers.route(disk), round)).await
            });
        }
        let mut answers = Answers::default();
        for (disk, answer) in nodes.iter().zip(join_all(asking).await) {
            if let Ok(Ok(ends)) = answer {
                answers.add(*disk, scope.narrow(ends));
            }
        }
        answers
    }

    /// Takes the ends from `ends`, and the needed history from `look`. Readers only move forward, so they need no more at a later cut.
    fn describe(&self, scope: &Scope, look: &Answers, ends: &Answers) -> Cut {
        let status = self.instance.status_now();
        let origin = self.instance.identity.origin();
        let mut log_time = status.clock.and_then(|clock| clock.log_time_ns).unwrap_or(0);
        let mut groups = BTreeMap::new();
        for group in scope.groups.iter().copied() {
            let Some((end, past)) = ends.end_of(group).zip(look.past_of(group)) else { continue };
            log_time = log_time.max(end.time);
            let described = GroupEnd {
                label: scope.label(group),
                seed: origin_of(origin, group),
                life: end.life,
                end: end.applied,
                past,
                holders: look.holders_of(group, past),
            };
            groups.insert(group, described);
        }
        Cut {
            cluster: status.cluster.id,
            key: status.cluster.key,
            name: status.cluster.name,
            model: status.cluster.model,
            node: status.id,
            addresses: status.members.into_iter().map(|member| (member.id, member.address)).collect(),
            groups,
            lost: scope.lost.iter().map(|group| scope.label(*group)).collect(),
            obstacle: None,
            log_time,
            pause: Duration::ZERO,
        }
    }
}
