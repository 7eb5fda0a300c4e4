//! Tests the messages of operators: round trips, and missing or unknown values.

use std::collections::BTreeSet;

use super::*;

pub(super) fn version() -> impl Strategy<Value = MembershipVersion> {
    any::<(u64, u64)>().prop_map(|(term, number)| MembershipVersion { term, raft_index: number })
}

fn following() -> impl Strategy<Value = FollowerProgress> {
    let sending = any::<(u64, u64)>().prop_map(|(sent, length)| SnapshotProgress { sent, length });
    (any::<(u64, Option<u64>)>(), option::of(sending))
        .prop_map(|((held, silent_ms), snapshot)| FollowerProgress { held, silent_ms, snapshot })
}

pub(super) fn member() -> impl Strategy<Value = Member> {
    let standing = prop_oneof![
        Just(Standing::Voter),
        Just(Standing::Joining),
        Just(Standing::Leaving),
        Just(Standing::Learner)
    ];
    (any::<(u64, u64, String)>(), standing, option::of(following())).prop_map(
        |((id, incarnation, address), standing, following)| Member {
            id,
            incarnation,
            address,
            standing,
            following,
        },
    )
}

pub(super) fn cluster_info() -> impl Strategy<Value = ClusterInfo> {
    (any::<(u64, u64, String, BTreeSet<u64>)>(), model()).prop_map(
        |((id, key, name, initial_members), model)| ClusterInfo {
            id: ClusterId(id),
            key,
            name,
            initial_members,
            model,
        },
    )
}

fn change() -> impl Strategy<Value = Change> {
    // Operators can ask only for these two roles.
    let standing = prop_oneof![Just(Standing::Voter), Just(Standing::Learner)];
    prop_oneof![
        (any::<(u64, String)>(), standing).prop_map(|((node, address), standing)| Change::Add {
            node,
            address,
            standing
        }),
        any::<u64>().prop_map(|node| Change::Promote { node }),
        any::<u64>().prop_map(|node| Change::Remove { node }),
        any::<(u64, u64, String)>().prop_map(|(old, node, address)| Change::Replace { old, node, address }),
        any::<(u64, String)>().prop_map(|(node, address)| Change::Move { node, address }),
        any::<BTreeSet<u64>>().prop_map(|nodes| Change::Voters { nodes }),
        any::<Option<u32>>()
            .prop_map(|hold| hold.map_or(Change::Release, |version| Change::Hold { version })),
    ]
}

fn change_request() -> impl Strategy<Value = ChangeRequest> {
    (any::<(u32, bool, u64)>(), change(), option::of(version())).prop_map(
        |((group, forwarded, incarnation), change, expected)| ChangeRequest {
            group,
            change,
            expected,
            forwarded,
            incarnation,
        },
    )
}

fn change_reply() -> impl Strategy<Value = ChangeReply> {
    prop_oneof![
        (any::<(u64, u64, Option<u64>)>(), following()).prop_map(
            |((node, last, remaining_ms), following)| {
                ChangeReply::CatchingUp { node, following, last, remaining_ms, groups_left: last as u32 }
            }
        ),
        version().prop_map(|version| ChangeReply::Done { version }),
        any::<(String, bool)>().prop_map(|(reason, retry)| ChangeReply::Refused { reason, retry }),
    ]
}

fn hand_over_request() -> impl Strategy<Value = HandOverRequest> {
    any::<(u32, Option<u64>, bool, u64)>().prop_map(|(group, to, forwarded, incarnation)| HandOverRequest {
        group,
        to,
        forwarded,
        incarnation,
    })
}

fn hand_over_reply() -> impl Strategy<Value = HandOverReply> {
    prop_oneof![
        any::<u64>().prop_map(|leader| HandOverReply::Done { leader }),
        any::<(String, bool)>().prop_map(|(reason, retry)| HandOverReply::Refused { reason, retry }),
    ]
}

fn export_piece() -> impl Strategy<Value = ExportPiece> {
    (any::<(u64, u64)>(), bytes()).prop_map(|((index, length), bytes)| ExportPiece { index, length, bytes })
}

round_trips! {
    members: member();
    clusters: cluster_info();
    changes: change_request();
    change_replies: change_reply();
    hand_overs: hand_over_request();
    hand_over_replies: hand_over_reply();
    requests_for_snapshots: any::<u32>();
    indexes_of_snapshots: any::<u64>();
    requests_for_exports: any::<u32>();
    pieces_of_exports: export_piece();
}

proptest! {
    #[test]
    fn arbitrary_bytes_are_a_message_or_malformed(bytes in bytes()) {
        check_no_panic::<Member>(&bytes)?;
        check_no_panic::<ClusterInfo>(&bytes)?;
        check_no_panic::<ChangeRequest>(&bytes)?;
        check_no_panic::<ChangeReply>(&bytes)?;
        check_no_panic::<HandOverRequest>(&bytes)?;
        check_no_panic::<HandOverReply>(&bytes)?;
        check_no_panic::<u64>(&bytes)?;
        check_no_panic::<ExportPiece>(&bytes)?;
    }
}

#[test]
fn a_change_without_a_kind_is_malformed() {
    let read = |proto| ChangeRequest::from_proto(proto).unwrap_err().to_string();
    assert_eq!(read(proto::ChangeRequest::default()), "malformed: missing change");
    let change = Some(proto::Change { kind: None });
    let text = read(proto::ChangeRequest { change, ..Default::default() });
    assert_eq!(text, "malformed: missing kind of change");
}

#[test]
fn replies_without_a_kind_are_malformed() {
    let text = "malformed: missing kind";
    assert_eq!(ChangeReply::from_proto(proto::ChangeReply::default()).unwrap_err().to_string(), text);
    assert_eq!(HandOverReply::from_proto(proto::HandOverReply { kind: None }).unwrap_err().to_string(), text);
    let kind = Some(proto::change_reply::Kind::CatchingUp(proto::CatchingUp::default()));
    let error = ChangeReply::from_proto(proto::ChangeReply { kind, in_doubt: false }).unwrap_err();
    assert_eq!(error.to_string(), "malformed: missing progress of the node");
}

#[test]
fn unknown_enum_values_are_malformed() {
    for standing in [5, -1] {
        let text = format!("malformed: unknown standing {standing}");
        let member = proto::Member { standing, ..Default::default() };
        assert_eq!(Member::from_proto(member.clone()).unwrap_err().to_string(), text);
        let role = proto::Role::Leader.into();
        let status = proto::StatusReply { role, members: vec![member], ..Default::default() };
        assert_eq!(Status::from_proto(status).unwrap_err().to_string(), text);
        assert_eq!(add(standing).unwrap_err().to_string(), text);
    }
    let cluster = ClusterInfo::from_proto(proto::ClusterInfo { model: 2, ..Default::default() });
    assert_eq!(cluster.unwrap_err().to_string(), "malformed: unknown model 2");
}

/// Creates a change that adds a node with this standing.
fn add(standing: i32) -> TransportResult<Change> {
    let add = proto::AddMember { node: 4, address: String::new(), standing };
    Change::from_proto(proto::Change { kind: Some(proto::change::Kind::Add(add)) })
}

#[test]
fn an_added_node_must_be_a_voter_or_a_learner() {
    assert!(matches!(add(1), Ok(Change::Add { standing: Standing::Voter, .. })));
    assert!(matches!(add(4), Ok(Change::Add { standing: Standing::Learner, .. })));
    for standing in [0, 2, 3] {
        let text = add(standing).unwrap_err().to_string();
        let expected = format!("malformed: cannot add a node with standing {standing}");
        assert!(text.starts_with(&expected), "{text}");
    }
}

#[test]
fn status_of_an_older_node_gets_defaults() {
    let member = proto::Member { id: 3, address: "node-3:7000".to_owned(), ..Default::default() };
    let role = proto::Role::Follower.into();
    let status = proto::StatusReply { role, members: vec![member], ..Default::default() };
    let status = Status::from_proto(status).unwrap();
    let expected = Member {
        id: 3,
        incarnation: 0,
        address: "node-3:7000".to_owned(),
        standing: Standing::Voter,
        following: None,
    };
    assert_eq!((status.members, status.version), (vec![expected], None));
    let (id, model) = (ClusterId(0), Model::StateMachine);
    assert_eq!(
        status.cluster,
        ClusterInfo { id, key: 0, name: String::new(), initial_members: BTreeSet::new(), model }
    );
}
