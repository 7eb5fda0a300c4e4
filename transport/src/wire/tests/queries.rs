//! Tests queries and their answers: round trips, and missing values.

use lovebird_core::format::reply::{Reply, replies};

use super::*;

fn query_part() -> impl Strategy<Value = QueryPart> {
    let confirm = prop_oneof![Just(Some(Confirm::Quorum)), Just(Some(Confirm::Lease)), Just(None)];
    (any::<(u64, u64)>(), confirm, 1..=u32::MAX).prop_map(|((at_least, timeout_ms), confirm, count)| {
        QueryPart { confirm, at_least, timeout_ms, count }
    })
}

pub(super) fn query_request() -> impl Strategy<Value = QueryRequest> {
    (any::<u64>(), prop::collection::vec(query_part(), 0..5), bytes())
        .prop_map(|(id, parts, batch)| QueryRequest { id, parts, batch })
}

fn answers() -> impl Strategy<Value = Answers> {
    let outcome = prop_oneof![
        (any::<u64>(), bytes()).prop_map(|(index, answers)| QueryOutcome::Answered { index, answers }),
        any::<(String, u64, bool)>().prop_map(|(reason, applied, retry)| QueryOutcome::Failed {
            reason,
            applied,
            retry
        }),
    ];
    let panicked = any::<u64>().prop_map(|index| QueryOutcome::Panicked { index });
    let answers = |(first, count, outcome)| Answers { first, count, outcome };
    prop_oneof![
        (any::<u32>(), 1..=u32::MAX, outcome).prop_map(answers),
        (any::<u32>(), 1..=3_u32, panicked).prop_map(answers),
    ]
}

pub(super) fn query_reply() -> impl Strategy<Value = QueryReply> {
    (any::<u64>(), prop::collection::vec(answers(), 0..5))
        .prop_map(|(id, answers)| QueryReply { id, answers })
}

#[test]
fn wire_values_of_reads_are_stable() {
    for (read, confirm) in [(1, Some(Confirm::Quorum)), (2, None), (3, Some(Confirm::Lease))] {
        let query = QueryPart::from_proto(proto::QueryPart { read, count: 1, ..Default::default() });
        assert_eq!(query.unwrap().confirm, confirm);
    }
}

#[test]
fn an_older_client_sees_a_panic_as_a_final_error() {
    let panicked = Answers { first: 4, count: 1, outcome: QueryOutcome::Panicked { index: 9 } };
    let Some(proto::answers::Outcome::Answered(mut answered)) = panicked.into_proto().outcome else {
        panic!("older clients take anything else for a reason to ask another node");
    };
    answered.panicked = false;
    let found: Vec<Reply> = replies(answered.answers).collect();
    assert_eq!(found, [Reply::Undecodable("the state machine panicked on this query".to_owned())]);
}

#[test]
fn empty_query_parts_and_answers_are_malformed() {
    let part = QueryPart::from_proto(proto::QueryPart { read: 1, ..Default::default() });
    assert_eq!(part.unwrap_err().to_string(), "malformed: a part of the request has no queries");
    let outcome = Some(proto::answers::Outcome::Answered(proto::Answered::default()));
    let answers = Answers::from_proto(proto::Answers { outcome, ..Default::default() });
    assert_eq!(answers.unwrap_err().to_string(), "malformed: an answer belongs to no query");
}
