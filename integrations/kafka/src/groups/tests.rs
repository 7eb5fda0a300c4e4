use std::task::Poll::{Pending, Ready};
use std::time::Duration;

use tokio::time::Instant;

use super::group::{Group, Member};
use crate::wire::Code;
use crate::wire::groups::{Join, Membership};

struct Story {
    group: Group,
    now: Instant,
}

fn from(member: &str, generation: i32) -> Membership<'_> {
    Membership { group: "g", generation, member, instance: None }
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
