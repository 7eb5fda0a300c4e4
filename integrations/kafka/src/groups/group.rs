//! The members and the generations of one consumer group.
//!
//! ```text
//!            all have joined            the leader has assigned
//!   Joining ─────────────────▶ Syncing ─────────────────────────▶ Stable
//!      ▲                          │                                  │
//!      └──────── a member comes, leaves or falls silent ─────────────┘
//! ```

use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

use super::roster::{Roster, StoredMember, StoredPhase};
use crate::wire::Code;
use crate::wire::groups::{Join, Membership};

const MEMBERS_MAX: usize = 1000;

/// Kafka's own upper limit. Its lower one is 6 s.
const SESSION_MAX: Duration = Duration::from_secs(1800);

/// This is also the session of a member that has not learnt its id yet: it cannot come back once its request has ended.
pub(super) const SESSION_MIN: Duration = Duration::from_secs(2);

/// A new group waits this long for further members, as with Kafka. kafka-python needs the time to learn its topics.
const INITIAL_DELAY: Duration = Duration::from_secs(1);

/// What a member and a protocol count beside their texts.
const MEMBER_BYTES: usize = 2048;
const PROTOCOL_BYTES: usize = 64;

#[derive(Clone, Default)]
pub(super) struct Group {
    pub(super) phase: Phase,
    pub(super) generation: i32,
    /// Such as `consumer`.
    pub(super) protocol_type: String,
    /// The way of assigning in this generation, such as `range`.
    pub(super) protocol: String,
    pub(super) leader: String,
    pub(super) members: BTreeMap<String, Member>,
    /// Grows when the phase changes or a member is removed. The next coordinator must know that, whereas a join is sent again.
    pub(super) revision: u64,
    /// The first generation does not begin before this.
    gathers_until: Option<Instant>,
}

/// At its deadline, a phase ends without the members for which it waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    Joining {
        deadline: Instant,
    },
    Syncing {
        deadline: Instant,
    },
    #[default]
    Stable,
}

#[derive(Clone)]
pub(super) struct Member {
    pub(super) instance: Option<String>,
    pub(super) client_id: String,
    pub(super) host: String,
    pub(super) assignment: Vec<u8>,
    /// Each with its metadata, the preferred one first.
    protocols: Vec<(String, Vec<u8>)>,
    session: Duration,
    rebalance_timeout: Duration,
    expires: Instant,
    knows_its_id: bool,
    /// Whether its `JoinGroup` is not answered yet.
    is_waiting: bool,
}

impl Member {
    pub(super) fn new(join: &Join<'_>, host: String, now: Instant) -> Member {
        Member {
            instance: join.instance.map(str::to_owned),
            client_id: join.client_id.clone(),
            host,
            assignment: Vec::new(),
            protocols: join
                .protocols
                .iter()
                .map(|(name, data)| ((*name).to_owned(), data.to_vec()))
                .collect(),
            session: join.session,
            rebalance_timeout: join.rebalance_timeout,
            expires: now + SESSION_MIN,
            knows_its_id: !join.member.is_empty(),
            is_waiting: true,
        }
    }

    fn to_stored(&self, id: &str) -> StoredMember {
        StoredMember {
            id: id.to_owned(),
            knows_its_id: self.knows_its_id,
            instance: self.instance.clone(),
            client_id: self.client_id.clone(),
            host: self.host.clone(),
            assignment: self.assignment.clone(),
            protocols: self.protocols.clone(),
            session: self.session,
            rebalance_timeout: self.rebalance_timeout,
        }
    }

    fn from_stored(stored: StoredMember, phase: StoredPhase, now: Instant) -> Member {
        let mut member = Member {
            instance: stored.instance,
            client_id: stored.client_id,
            host: stored.host,
            assignment: stored.assignment,
            protocols: stored.protocols,
            session: stored.session,
            rebalance_timeout: stored.rebalance_timeout,
            expires: now,
            // A newcomer may have got its answers after the roster was written. But only in a stable group can it own partitions.
            knows_its_id: stored.knows_its_id || phase == StoredPhase::Stable,
            is_waiting: false,
        };
        member.hear(now);
        member
    }

    pub(super) fn metadata(&self, protocol: &str) -> Option<&[u8]> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, data)| &data[..])
    }

    pub(super) fn bytes(&self) -> usize {
        let protocols = self.protocols.iter().map(|(name, data)| PROTOCOL_BYTES + name.len() + data.len());
        let instance = self.instance.as_ref().map_or(0, String::len);
        MEMBER_BYTES + instance + self.assignment.len() + protocols.sum::<usize>()
    }

    fn hear(&mut self, now: Instant) {
        self.expires = now + if self.knows_its_id { self.session } else { SESSION_MIN };
    }
}

impl Group {
    /// `None` before the first generation. A group that has emptied keeps the number of its last one.
    pub(super) fn to_roster(&self) -> Option<Roster> {
        (self.generation > 0).then(|| Roster {
            phase: match self.phase {
                Phase::Joining { .. } => StoredPhase::Joining,
                Phase::Syncing { .. } => StoredPhase::Syncing,
                Phase::Stable => StoredPhase::Stable,
            },
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: self.members.iter().map(|(id, member)| member.to_stored(id)).collect(),
        })
    }

    /// Continues where another coordinator has stopped. All sessions and deadlines begin anew.
    pub(super) fn from_roster(roster: Roster, now: Instant) -> Group {
        let Roster { phase, generation, protocol_type, protocol, leader, members } = roster;
        let members = members
            .into_iter()
            .map(|stored| (stored.id.clone(), Member::from_stored(stored, phase, now)))
            .collect();
        let mut group = Group { generation, protocol_type, protocol, leader, members, ..Group::default() };
        let deadline = now + group.rebalance_timeout().max(SESSION_MIN);
        group.enter(match phase {
            StoredPhase::Joining => Phase::Joining { deadline },
            StoredPhase::Syncing => Phase::Syncing { deadline },
            StoredPhase::Stable => Phase::Stable,
        });
        group
    }

    pub(super) fn bytes(&self) -> usize {
        self.protocol_type.len() + self.members.values().map(Member::bytes).sum::<usize>()
    }

    /// Removes the members whose time is up. Call this before each other method.
    pub(super) fn tick(&mut self, now: Instant) {
        let before = self.members.len();
        self.members.retain(|id, member| match self.phase {
            _ if now > member.expires => false,
            Phase::Joining { deadline } => now <= deadline || member.is_waiting,
            Phase::Syncing { deadline } => now <= deadline || *id != self.leader,
            Phase::Stable => true,
        });
        let has_gathered = self.gathers_until.take_if(|until| now >= *until).is_some();
        if self.members.len() < before || has_gathered {
            self.revision += 1;
            self.rebalance(now);
        }
    }

    pub(super) fn join(
        &mut self,
        id: &str,
        member: Member,
        protocol_type: &str,
        now: Instant,
    ) -> Result<(), Code> {
        if !(SESSION_MIN..=SESSION_MAX).contains(&member.session) {
            return Err(Code::InvalidSessionTimeout);
        }
        if member.knows_its_id {
            self.member(id, member.instance.as_deref())?;
        }
        // A static member that starts again replaces its former self.
        let is_other = |other_id: &str, other: &Member| {
            other_id != id && (other.instance.is_none() || other.instance != member.instance)
        };
        let others = || self.members.iter().filter(|(id, other)| is_other(id, other));
        let is_common = |name: &str| others().all(|(_, other)| other.metadata(name).is_some());
        let has_same_type = others().next().is_none() || protocol_type == self.protocol_type;
        if !has_same_type || !member.protocols.iter().any(|(name, _)| is_common(name)) {
            return Err(Code::InconsistentGroupProtocol);
        }
        if others().count() >= MEMBERS_MAX {
            return Err(Code::GroupMaxSizeReached);
        }
        if self.members.is_empty() {
            self.gathers_until = Some(now + INITIAL_DELAY.min(member.rebalance_timeout));
        }
        self.members.remove(id);
        let before = self.members.len();
        self.members.retain(|id, other| is_other(id, other));
        self.revision += u64::from(self.members.len() < before);
        self.members.insert(id.to_owned(), member);
        self.protocol_type = protocol_type.to_owned();
        self.rebalance(now);
        Ok(())
    }

    /// Is ready when the member belongs to a new generation. Each call shows that the member is still there.
    pub(super) fn poll_join(
        &mut self,
        id: &str,
        instance: Option<&str>,
        now: Instant,
    ) -> Poll<Result<(), Code>> {
        let is_complete = !matches!(self.phase, Phase::Joining { .. });
        let member = self.member(id, instance)?;
        member.knows_its_id |= is_complete;
        member.is_waiting = !is_complete;
        member.hear(now);
        if is_complete { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Is ready when the leader has sent the assignments. Those of any other member do not count.
    pub(super) fn poll_sync(
        &mut self,
        from: Membership<'_>,
        assignments: &[(&str, &[u8])],
        now: Instant,
    ) -> Poll<Result<Vec<u8>, Code>> {
        self.heartbeat(from, now)?;
        if self.phase != Phase::Stable && from.member == self.leader {
            for (id, assignment) in assignments {
                if let Some(member) = self.members.get_mut(*id) {
                    member.assignment = assignment.to_vec();
                }
            }
            self.enter(Phase::Stable);
        }
        match self.phase {
            Phase::Stable => Poll::Ready(Ok(self.members[from.member].assignment.clone())),
            _ => Poll::Pending,
        }
    }

    pub(super) fn heartbeat(&mut self, from: Membership<'_>, now: Instant) -> Result<(), Code> {
        self.hear(from, now)?;
        if matches!(self.phase, Phase::Joining { .. }) { Err(Code::RebalanceInProgress) } else { Ok(()) }
    }

    /// A member may still commit while the others join, so that its successor repeats nothing.
    pub(super) fn admit_commit(&mut self, from: Membership<'_>, now: Instant) -> Result<(), Code> {
        if from.is_outsider() && self.members.is_empty() {
            return Ok(());
        }
        self.hear(from, now)?;
        if matches!(self.phase, Phase::Syncing { .. }) { Err(Code::RebalanceInProgress) } else { Ok(()) }
    }

    pub(super) fn leave(&mut self, id: &str, now: Instant) -> Result<(), Code> {
        self.members.remove(id).ok_or(Code::UnknownMemberId)?;
        self.revision += 1;
        self.rebalance(now);
        Ok(())
    }

    fn hear(&mut self, from: Membership<'_>, now: Instant) -> Result<(), Code> {
        let is_current = from.generation == self.generation;
        let member = self.member(from.member, from.instance)?;
        member.knows_its_id = true;
        is_current.then(|| member.hear(now)).ok_or(Code::IllegalGeneration)
    }

    fn member(&mut self, id: &str, instance: Option<&str>) -> Result<&mut Member, Code> {
        let has_replaced_it =
            |(other_id, other): (&String, &Member)| other_id != id && other.instance.as_deref() == instance;
        if instance.is_some() && self.members.iter().any(has_replaced_it) {
            return Err(Code::FencedInstanceId);
        }
        self.members.get_mut(id).ok_or(Code::UnknownMemberId)
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.revision += 1;
    }

    fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.rebalance_timeout).max().unwrap_or_default()
    }

    /// Asks all members to join again, and begins the next generation if they have.
    fn rebalance(&mut self, now: Instant) {
        if self.members.is_empty() {
            *self = Group { generation: self.generation, revision: self.revision + 1, ..Group::default() };
            return;
        }
        let patience = self.rebalance_timeout();
        if !matches!(self.phase, Phase::Joining { .. }) {
            self.enter(Phase::Joining { deadline: now + patience });
        }
        if self.gathers_until.is_some() {
            return;
        }
        let leader = self.members.get_key_value(&self.leader).or(self.members.first_key_value());
        let Some((id, leader)) = leader.filter(|_| self.members.values().all(|member| member.is_waiting))
        else {
            return;
        };
        let is_common = |name: &&String| self.members.values().all(|member| member.metadata(name).is_some());
        let protocol = leader.protocols.iter().map(|(name, _)| name).find(is_common);
        self.protocol = protocol.expect("a member joins only with a protocol that all others have").clone();
        self.leader = id.clone();
        self.generation = self.generation % i32::MAX + 1;
        self.enter(Phase::Syncing { deadline: now + patience.max(SESSION_MIN) });
        self.members.values_mut().for_each(|member| member.assignment = Vec::new());
    }
}
