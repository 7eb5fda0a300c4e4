//! The zone in which the leaders should be. Each node has its preference from its settings, and asks for those of the others.
//!
//! # Why leaders do not flap
//!
//! 1. The preference is in force only while no member is known to have another one, or none.
//! 2. It moves a leadership only from a node outside the zone to a node that says itself that it is in the zone which it prefers. Such a
//!    node never passes the leadership on for the preference, whatever it knows of the others.
//! 3. That node must be *steady*: it has answered for [`STEADY_ELECTIONS`] without a trouble, a restart or a handover of its own.
//! 4. If the leadership does not stay there, the attempts slow down.
//!
//! # An operator's choice
//!
//! Before an operator's transfer, the chosen node is told of it. The preference then leaves that leadership alone. Like the zones, a
//! choice is not stored, so it ends when the chosen node restarts. It also ends when that node loses the leadership.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use super::Peers;
use super::zones::REPLY_TIMEOUT;
use crate::collections::SmallMap;
use crate::format::identity::{GroupId, Membership, NodeId, RaftId};
use crate::ports::runtime::{Instant, join_all, lock};
use crate::ports::transport::calls::{self, ZoneWish};

/// A node in the preferred zone gets leaderships after it has had no trouble, restart or handover for this many election timeouts.
const STEADY_ELECTIONS: u32 = 10;

/// The preference of this node, and what it knows of the others. A node without the setting has no such value.
pub(crate) struct Preference {
    own_zone: String,
    preferred: String,
    steady_time: Duration,
    own: Mutex<Own>,
    members: Mutex<SmallMap<RaftId, Heard>>,
}

#[derive(Default)]
struct Own {
    /// The number of times that this node has given up the lead of the first group.
    hand_overs: u64,
    /// The term in which an operator wants this node to lead the first group.
    chosen_term: Option<u64>,
    /// The other groups that an operator wants this node to lead, and whether it has led each since then.
    chosen_groups: SmallMap<GroupId, bool>,
}

/// What one member has said.
struct Heard {
    /// The last answer, which is `None` if the member has no preference. It stays while the member is silent.
    wish: Option<ZoneWish>,
    /// When the latest question left, and whether it was answered.
    asked: Instant,
    has_answered: bool,
    well_since: Option<Instant>,
}

/// The preferred zone, while the preference is in force.
#[derive(Clone, Debug, Default)]
pub(crate) struct PreferredZone {
    /// The members in the zone, including those that are down.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// Those of them that may get leaderships now.
    pub(crate) steady: BTreeSet<NodeId>,
    /// The leaders that an operator has chosen for groups other than the first, if they still answer. Such a node may be in any zone.
    pub(crate) chosen: BTreeSet<(NodeId, GroupId)>,
}

impl Preference {
    pub(crate) fn new(own_zone: String, preferred: String, election: Duration) -> Self {
        let (own, members) = Default::default();
        Preference { own_zone, preferred, steady_time: election * STEADY_ELECTIONS, own, members }
    }

    /// This node's answer to a member that asks for its preference.
    pub(crate) fn wish(&self, peers: &Peers, is_well: bool) -> ZoneWish {
        let run = peers.runs().last().map_or(0, |run| run.token);
        let own = lock(&self.own);
        ZoneWish {
            zone: self.own_zone.clone(),
            preferred: self.preferred.clone(),
            well_in: (is_well && !peers.departure.is_leaving()).then_some((run, own.hand_overs)),
            chosen_groups: own.chosen_groups.keys().copied().collect(),
        }
    }

    /// Records that this node gives up the lead of the first group. Whatever the reason is, the lead must not come back at once.
    pub(crate) fn note_hand_over(&self) {
        lock(&self.own).hand_overs += 1;
    }

    /// Records that an operator wants this node to lead `group`. The choice of the first group's leader holds only for `term`.
    pub(crate) fn note_choice(&self, group: GroupId, term: u64) {
        let mut own = lock(&self.own);
        match group {
            0 => own.chosen_term = own.chosen_term.max(Some(term)),
            _ => _ = own.chosen_groups.insert(group, false),
        }
    }

    /// Forgets an operator's choice for each group other than the first that this node has led, and leads no longer.
    pub(crate) fn end_lost_choices(&self, leads: impl Fn(GroupId) -> bool) {
        lock(&self.own).chosen_groups.retain(|group, has_led| {
            let had_led = std::mem::replace(has_led, leads(*group));
            *has_led || !had_led
        });
    }

    /// Whether an operator has made this node the leader of the first group in this term.
    pub(crate) fn is_chosen_in(&self, term: u64) -> bool {
        lock(&self.own).chosen_term == Some(term)
    }

    /// Tells a member of the first group of an operator's choice. The error is a sentence.
    pub(crate) async fn tell_choice(
        &self,
        peers: &Peers,
        membership: &Membership,
        chosen: RaftId,
        group: GroupId,
        term: u64,
    ) -> Result<(), String> {
        if chosen == peers.local() {
            self.note_choice(group, term);
            return Ok(());
        }
        let node = peers.endpoint_of(chosen, membership);
        let telling = calls::choose_leader(&*node, peers.route(chosen), group, term);
        match peers.in_time(chosen, REPLY_TIMEOUT, telling).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(format!("node {} does not answer, and so cannot lead", chosen.node)),
        }
    }

    /// Asks the members of the first group that `may_answer` for their preferences. Returns whether all of those have answered.
    pub(crate) async fn refresh(
        &self,
        peers: &Peers,
        membership: &Membership,
        may_answer: impl Fn(RaftId) -> bool,
    ) -> bool {
        let asked = Instant::now();
        let ask = |(id, is_asked): (RaftId, bool)| async move {
            if id == peers.local() {
                // A node never hands over to itself, so it need not know whether it is well.
                return Some(Some(self.wish(peers, false)));
            }
            let node = is_asked.then(|| peers.endpoint_of(id, membership))?;
            peers.in_time(id, REPLY_TIMEOUT, calls::zone_wish(&*node, peers.route(id))).await.ok()?.ok()
        };
        let members: Vec<_> = membership.members.keys().map(|id| (*id, may_answer(*id))).collect();
        let answers = join_all(members.iter().copied().map(ask)).await;
        lock(&self.members).retain(|id, _| membership.members.contains_key(id));
        let mut is_complete = true;
        for ((id, is_asked), answer) in members.into_iter().zip(answers) {
            is_complete &= answer.is_some() || !is_asked;
            self.hear(id, asked, answer);
        }
        is_complete
    }

    /// Records the answer to a question that left at `asked`. `None` stands for silence.
    fn hear(&self, id: RaftId, asked: Instant, answer: Option<Option<ZoneWish>>) {
        let mut members = lock(&self.members);
        let before = members.get_mut(&id);
        // Two tasks ask, and the earlier one may be the slower one.
        if before.as_ref().is_some_and(|before| before.asked > asked) {
            return;
        }
        let Some(wish) = answer else {
            if let Some(before) = before {
                (before.asked, before.has_answered, before.well_since) = (asked, false, None);
            }
            return;
        };
        let well_in = |wish: &Option<ZoneWish>| wish.as_ref()?.well_in;
        let unbroken = before.filter(|before| well_in(&before.wish) == well_in(&wish));
        let since = unbroken.and_then(|before| before.well_since).unwrap_or(asked);
        let well_since = well_in(&wish).map(|_| since);
        members.insert(id, Heard { wish, asked, has_answered: true, well_since });
    }

    fn agrees(&self, heard: &Heard) -> bool {
        heard.wish.as_ref().is_some_and(|wish| wish.preferred == self.preferred)
    }

    fn is_steady(&self, heard: &Heard) -> bool {
        heard.well_since.is_some_and(|since| since.until(heard.asked) >= self.steady_time)
    }

    /// The preferred zone, as the members have last described it. `None` while their settings differ.
    pub(crate) fn in_force(&self) -> Option<PreferredZone> {
        let mut zone = PreferredZone::default();
        for (id, heard) in lock(&self.members).iter() {
            let wish = heard.wish.as_ref().filter(|_| self.agrees(heard))?;
            if wish.zone == self.preferred {
                zone.nodes.insert(id.node);
                if self.is_steady(heard) {
                    zone.steady.insert(id.node);
                }
            }
            if heard.has_answered {
                zone.chosen.extend(wish.chosen_groups.iter().map(|group| (id.node, *group)));
            }
        }
        Some(zone)
    }

    /// Tells an operator why this node still leads `group` in `term`. `failure` is the reason why its last handover failed. `None` if this
    /// node is in the preferred zone.
    pub(crate) fn why_outside(
        &self,
        group: GroupId,
        term: u64,
        voters: &BTreeSet<NodeId>,
        failure: Option<String>,
    ) -> Option<String> {
        if self.own_zone == self.preferred {
            return None;
        }
        let is_chosen = match group {
            0 => self.is_chosen_in(term),
            _ => lock(&self.own).chosen_groups.get(&group).is_some(),
        };
        let reason = if is_chosen {
            "an operator has chosen it with `lovebird transfer`".to_owned()
        } else {
            self.why_no_successor(voters, failure)
        };
        Some(format!("the leader is outside the preferred zone {}, because {reason}", self.preferred))
    }

    fn why_no_successor(&self, voters: &BTreeSet<NodeId>, failure: Option<String>) -> String {
        let members = lock(&self.members);
        if members.iter().any(|(_, heard)| !self.agrees(heard)) {
            return "the nodes differ in their --leader-zone".to_owned();
        }
        let mut reasons = Vec::new();
        for node in voters {
            let heard = members.iter().find(|(id, _)| id.node == *node).map(|(_, heard)| heard);
            let reason = match heard {
                // A voter that has never answered may be in the zone.
                None => "does not answer",
                Some(heard) if heard.wish.as_ref().is_none_or(|wish| wish.zone != self.preferred) => continue,
                Some(heard) if !heard.has_answered => "does not answer",
                Some(heard) if heard.well_since.is_none() => "has a trouble, is drained or is stopping",
                Some(heard) if !self.is_steady(heard) => "has not been well for long enough yet",
                Some(_) => {
                    return match failure {
                        Some(failure) => format!("its last handover failed: {failure}"),
                        None => format!("its next attempt to hand over to node {node} is not due yet"),
                    };
                }
            };
            reasons.push(format!("node {node} {reason}"));
        }
        if reasons.is_empty() {
            "no voter of the group is in that zone".to_owned()
        } else {
            reasons.join(" and ")
        }
    }

    /// Tells an operator why the preference has no effect, if the settings are the reason.
    pub(crate) fn obstacle(&self, membership: &Membership) -> Option<String> {
        let (members, preferred) = (lock(&self.members), &self.preferred);
        let others: BTreeSet<NodeId> =
            members.iter().filter(|(_, heard)| !self.agrees(heard)).map(|(id, _)| id.node).collect();
        if !others.is_empty() {
            return Some(format!(
                "the preferred zone {preferred} has no effect, because the nodes {:?} prefer another zone or none: \
                 give all nodes the same --leader-zone",
                Vec::from_iter(others)
            ));
        }
        // A voter that has never answered may be in the zone.
        let mut voters = BTreeSet::new();
        for id in membership.members.keys().filter(|id| membership.is_voter(**id)) {
            voters.insert(members.get(id)?.wish.as_ref()?.zone.as_str());
        }
        (!voters.is_empty() && !voters.contains(preferred.as_str())).then(|| {
            format!(
                "the preferred zone {preferred} has no effect, because no voter is in it: set --leader-zone to one of {}",
                Vec::from_iter(voters).join(", ")
            )
        })
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    const NODE: RaftId = RaftId { node: 2, incarnation: 2 };

    /// The answer of a node in the zone `east`.
    fn answer(preferred: &str, well_in: Option<(u64, u64)>) -> Option<Option<ZoneWish>> {
        let (zone, preferred) = ("east".to_owned(), preferred.to_owned());
        Some(Some(ZoneWish { zone, preferred, well_in, chosen_groups: vec![7] }))
    }

    fn preference() -> Preference {
        Preference::new("west".to_owned(), "east".to_owned(), Duration::from_secs(1))
    }

    #[test]
    fn each_kind_of_break_makes_a_node_wait_again() {
        let well = || answer("east", Some((1, 0)));
        let (restarted, handed_over) = (answer("east", Some((2, 0))), answer("east", Some((1, 1))));
        for (at_five, later, steady_from) in [
            (well(), well(), 10),
            (None, well(), 16),
            (answer("east", None), well(), 16),
            (restarted.clone(), restarted, 15),
            (handed_over.clone(), handed_over, 15),
        ] {
            let (preference, start) = (preference(), Instant::now());
            let is_steady = |second: &u64| {
                let answer =
                    [well(), at_five.clone(), later.clone()][(second.cmp(&5) as i8 + 1) as usize].clone();
                preference.hear(NODE, start + Duration::from_secs(*second), answer);
                !preference.in_force().unwrap().steady.is_empty()
            };
            assert_eq!((0..30).find(is_steady), Some(steady_from), "{at_five:?}");
        }
    }

    #[test]
    fn a_leader_outside_the_zone_names_the_reason() {
        let well = || answer("east", Some((1, 0)));
        for (later, seconds, voter, failure, reason) in [
            (None, 10, 2, None, "node 2 does not answer"),
            (well(), 10, 3, None, "node 3 does not answer"),
            (answer("east", None), 10, 2, None, "node 2 has a trouble, is drained or is stopping"),
            (well(), 9, 2, None, "node 2 has not been well for long enough yet"),
            (well(), 10, 2, None, "its next attempt to hand over to node 2 is not due yet"),
            (well(), 10, 2, Some("it is slow"), "its last handover failed: it is slow"),
            (Some(None), 10, 2, None, "the nodes differ in their --leader-zone"),
        ] {
            let preference = preference();
            let start = Instant::now();
            preference.hear(NODE, start, well());
            preference.hear(NODE, start + Duration::from_secs(seconds), later);
            let told = preference.why_outside(0, 1, &BTreeSet::from([voter]), failure.map(str::to_owned));
            assert_eq!(
                told.unwrap(),
                format!("the leader is outside the preferred zone east, because {reason}")
            );
        }

        let preference = preference();
        let told = |group, term| preference.why_outside(group, term, &BTreeSet::new(), None).unwrap();
        preference.note_choice(0, 4);
        preference.note_choice(7, 0);
        assert!(told(0, 4).contains("an operator") && told(7, 1).contains("an operator"));
        assert!(told(0, 5).contains("no voter") && told(8, 1).contains("no voter"));
    }

    #[test]
    fn a_member_that_differs_suspends_the_preference_even_while_it_is_silent() {
        for differing in [Some(None), answer("west", None)] {
            let (preference, start) = (preference(), Instant::now());
            let at = |second| start + Duration::from_secs(second);
            preference.hear(NODE, at(1), differing);
            preference.hear(NODE, at(2), None);
            preference.hear(NODE, at(0), answer("east", None));
            assert!(preference.in_force().is_none());
            preference.hear(NODE, at(3), answer("east", None));
            assert_eq!(preference.in_force().unwrap().chosen, [(2, 7)].into());
            preference.hear(NODE, at(4), None);
            let zone = preference.in_force().unwrap();
            assert!(zone.nodes.contains(&2) && zone.chosen.is_empty());
        }
    }
}
