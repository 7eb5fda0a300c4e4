use std::task::Poll::{Pending, Ready};
use std::time::Duration;

use lovebird_core::format::position::Position;
use tokio::time::Instant;

use super::group::{Group, Member};
use super::roster::{self, Roster};
use crate::offsets::{ByPartition, Committed};
use crate::wire::Code;
use crate::wire::groups::{Join, Membership};

const LOG: u64 = 7;

struct Story {
    group: Group,
    now: Instant,
}

fn from(member: &str, generation: i32) -> Membership<'_> {
    Membership { group: "g", generation, member, instance: None }
}

fn offset(offset: i64) -> ByPartition {
    let committed = Committed { offset, metadata: String::new(), after: Position::new(0, 0, 0) };
    ByPartition::from([(("topic".to_owned(), 0), committed)])
}

impl Story {
    /// `a` leads generation 2, and `b` follows.
    fn with_two_members() -> Story {
        let mut story = Story { group: Group::default(), now: Instant::now() };
        assert!(!story.join("a"));
        story.pass(1, &[]);
        assert!(story.has_joined("a"));
        assert!(!story.join("b"));
        assert!(story.join("a") && story.has_joined("b"));
        assert_eq!(story.group.poll_sync(from("b", 2), &[("b", b"all")], story.now), Pending);
        assert_eq!(story.commit("b", 2), Err(Code::RebalanceInProgress));
        assert_eq!(
            story.group.poll_sync(from("a", 2), &[("a", b"0"), ("b", b"1")], story.now),
            Ready(Ok(b"0".into()))
        );
        assert_eq!(story.group.poll_sync(from("b", 2), &[], story.now), Ready(Ok(b"1".into())));
        story
    }

    fn ask(&mut self, id: &str, instance: Option<&str>, protocol: &str) -> Result<(), Code> {
        let join = Join {
            group: "g",
            member: if self.group.members.contains_key(id) { id } else { "" },
            instance,
            client_id: String::new(),
            session: Duration::from_secs(10),
            rebalance_timeout: Duration::from_secs(30),
            protocol_type: "consumer",
            protocols: vec![(protocol, b"")],
        };
        self.group.join(id, Member::new(&join, String::new(), self.now), "consumer", self.now)
    }

    fn join(&mut self, id: &str) -> bool {
        self.ask(id, None, "range").unwrap();
        self.has_joined(id)
    }

    fn has_joined(&mut self, id: &str) -> bool {
        self.group.poll_join(id, None, self.now).map(Result::unwrap).is_ready()
    }

    fn commit(&mut self, id: &str, generation: i32) -> Result<(), Code> {
        self.group.admit_commit(from(id, generation), self.now)
    }

    fn pass(&mut self, seconds: u32, beating: &[&str]) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.group.tick(self.now);
            for id in beating {
                let _ = self.group.heartbeat(from(id, self.group.generation), self.now);
            }
        }
    }

    fn stored(&self) -> ByPartition {
        let text = self.group.to_roster().unwrap().encode().unwrap();
        roster::entries(&ByPartition::new(), &offset(1), &text, LOG)
    }

    /// The election takes longer than any session.
    fn fail_over(&mut self) {
        self.now += Duration::from_secs(100);
        self.group = Group::from_roster(Roster::load(&self.stored(), LOG).unwrap(), self.now);
    }

    fn members(&self) -> String {
        self.group.members.keys().cloned().collect()
    }
}

#[test]
fn a_silent_member_loses_its_partitions_and_its_right_to_commit() {
    let mut story = Story::with_two_members();
    story.pass(11, &["b"]);
    assert_eq!(story.group.heartbeat(from("b", 2), story.now), Err(Code::RebalanceInProgress));
    assert_eq!(story.commit("b", 2), Ok(()));
    assert_eq!(story.commit("a", 2), Err(Code::UnknownMemberId));
    assert!(story.join("b"));
    assert_eq!(story.group.leader, "b");
    assert_eq!(story.commit("b", 2), Err(Code::IllegalGeneration));
}

#[test]
fn nobody_resets_the_offsets_of_a_group_with_members() {
    let mut story = Story::with_two_members();
    assert_eq!(story.commit("", -1), Err(Code::UnknownMemberId));
    ["a", "b"].iter().for_each(|id| story.group.leave(id, story.now).unwrap());
    assert_eq!(story.commit("", -1), Ok(()));
}

#[test]
fn a_member_that_only_sends_heartbeats_holds_up_neither_phase() {
    let mut story = Story::with_two_members();
    assert!(!story.join("b"));
    story.pass(31, &["a", "b"]);
    assert!(story.has_joined("b"));
    assert_eq!(story.members(), "b");
    story.pass(31, &["b"]);
    assert_eq!(story.members(), "");
}

#[test]
fn a_newcomer_that_leaves_before_its_answer_is_forgotten_soon() {
    let mut story = Story::with_two_members();
    assert!(!story.join("c"));
    story.pass(3, &[]);
    assert_eq!(story.members(), "ab");
}

#[test]
fn a_member_without_a_common_protocol_disturbs_nobody() {
    let mut story = Story::with_two_members();
    assert_eq!(story.ask("c", None, "sticky"), Err(Code::InconsistentGroupProtocol));
    assert_eq!(story.group.heartbeat(from("a", 2), story.now), Ok(()));
}

#[test]
fn a_static_member_fences_its_former_self() {
    let mut story = Story::with_two_members();
    ["c", "d"].iter().for_each(|id| story.ask(id, Some("pod"), "range").unwrap());
    assert_eq!(story.members(), "abd");
    assert_eq!(story.group.poll_join("c", Some("pod"), story.now), Ready(Err(Code::FencedInstanceId)));
}

#[test]
fn members_keep_their_generation_and_partitions_for_a_whole_session_after_a_failover() {
    let mut story = Story::with_two_members();
    story.fail_over();
    story.pass(10, &[]);
    assert_eq!(story.group.poll_sync(from("b", 2), &[], story.now), Ready(Ok(b"1".into())));
    assert_eq!(story.commit("b", 2), Ok(()));
    assert_eq!(story.commit("a", 1), Err(Code::IllegalGeneration));
    assert_eq!(story.commit("", -1), Err(Code::UnknownMemberId));
    story.pass(1, &[]);
    assert_eq!(story.members(), "b");
}

#[test]
fn a_rebalance_continues_through_a_failover_in_each_phase() {
    let mut story = Story::with_two_members();
    assert!(!story.join("c") && !story.join("a"));
    story.fail_over();

    // The newcomer has not learnt its id, and comes back as another. It waits until both owners have given up their partitions.
    story.pass(3, &[]);
    assert!(!story.join("d") && !story.join("b"));
    assert_eq!(story.commit("a", 2), Ok(()));
    assert!(story.join("a"));
    story.fail_over();

    assert_eq!(story.commit("b", 2), Err(Code::IllegalGeneration));
    assert_eq!(story.group.poll_sync(from("d", 3), &[], story.now), Pending);
    story.pass(3, &[]);
    assert!(story.group.poll_sync(from("a", 3), &[("d", &[0, 255])], story.now).is_ready());
    story.fail_over();
    assert_eq!(story.group.poll_sync(from("d", 3), &[], story.now), Ready(Ok(vec![0, 255])));
}

#[test]
fn each_removal_within_a_rebalance_is_stored_but_not_each_join() {
    let mut story = Story::with_two_members();
    story.ask("c", Some("pod"), "range").unwrap();
    let revision = story.group.revision;
    assert!(!story.join("b"));
    assert_eq!(story.group.revision, revision);
    story.ask("d", Some("pod"), "range").unwrap();
    story.group.leave("b", story.now).unwrap();
    assert_eq!(story.group.revision, revision + 2);
    story.fail_over();
    let former_self = Membership { instance: Some("pod"), ..from("c", 2) };
    assert_eq!(story.group.admit_commit(former_self, story.now), Err(Code::FencedInstanceId));
    assert_eq!(story.commit("b", 2), Err(Code::UnknownMemberId));
}

#[test]
fn a_roster_is_outdated_after_a_restore_or_a_commit_of_an_older_release() {
    let mut stored = Story::with_two_members().stored();
    let entries = roster::entries(&stored, &offset(2), roster::text_in(&stored), LOG);
    assert_eq!(roster::text_in(&entries), "", "a commit does not repeat the roster");
    stored.extend(entries);
    assert!(Roster::load(&stored, LOG).is_some());
    assert!(Roster::load(&stored, LOG + 1).is_none());
    stored.extend(offset(3));
    assert!(Roster::load(&stored, LOG).is_none());
}

#[test]
fn a_roster_that_is_too_large_erases_the_stored_one() {
    let mut story = Story::with_two_members();
    let mut stored = story.stored();
    story.group.members.get_mut("a").unwrap().assignment = vec![0; 1 << 20];
    assert!(story.group.to_roster().unwrap().encode().is_none());
    stored.extend(roster::entries(&stored, &ByPartition::new(), "", LOG));
    assert!(Roster::load(&stored, LOG).is_none());
}
