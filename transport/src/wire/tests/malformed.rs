//! Messages with missing or unknown values, and messages from older nodes, which have fewer fields.

use super::*;

#[test]
fn a_missing_required_field_is_named() {
    let lacking =
        |proto: proto::VoteRequest| <(Route, VoteRequest)>::from_proto(proto).unwrap_err().to_string();
    let vote = proto::Vote { term: 1, node: Some(proto::RaftId::default()), committed: false };
    assert_eq!(lacking(proto::VoteRequest::default()), "malformed: missing candidate's vote");
    let text = lacking(proto::VoteRequest { vote: Some(vote), ..Default::default() });
    assert_eq!(text, "malformed: missing route");
}

#[test]
fn unknown_enum_values_are_malformed() {
    let codec = ProposeRequest::from_proto(proto::ProposeRequest { codec: 256, ..Default::default() });
    assert_eq!(codec.unwrap_err().to_string(), "malformed: unknown codec 256");
    for model in [2, -1] {
        let text = format!("malformed: unknown model {model}");
        let from = Some(proto::RaftId::default());
        let hello = Hello::from_proto(proto::HelloRequest { from, model, ..Default::default() });
        assert_eq!(hello.unwrap_err().to_string(), text);
        let reply = HelloReply::from_proto(proto::HelloReply { id: from, model, ..Default::default() });
        assert_eq!(reply.unwrap_err().to_string(), text);
    }
    for kind in [2, -1] {
        let request = ProposeRequest::from_proto(proto::ProposeRequest { kind, ..Default::default() });
        let text = format!("malformed: unknown proposal kind {kind}");
        assert_eq!(request.unwrap_err().to_string(), text);
    }
    for if_purged in [2, -1] {
        let request =
            SubscribeRequest::from_proto(proto::SubscribeRequest { if_purged, ..Default::default() });
        let text = format!("malformed: unknown option for purged records {if_purged}");
        assert_eq!(request.unwrap_err().to_string(), text);
    }
    for read in [0, 4, -1] {
        let query = QueryPart::from_proto(proto::QueryPart { read, count: 1, ..Default::default() });
        assert_eq!(query.unwrap_err().to_string(), format!("malformed: unknown read kind {read}"));
    }
    for role in [0, 5, -1] {
        let status = Status::from_proto(proto::StatusReply { role, ..Default::default() });
        assert_eq!(status.unwrap_err().to_string(), format!("malformed: unknown role {role}"));
    }
}

#[test]
fn fields_that_older_nodes_omit_get_defaults() {
    let node = Some(proto::RaftId::default());
    let hello = Hello::from_proto(proto::HelloRequest { from: node, ..Default::default() });
    let hello = hello.unwrap();
    assert_eq!((hello.model, hello.members_at), (Model::StateMachine, None));
    let reply = HelloReply::from_proto(proto::HelloReply { id: node, ..Default::default() });
    let reply = reply.unwrap();
    assert_eq!((reply.model, reply.removed), (Model::StateMachine, false));
    let request = ProposeRequest::from_proto(proto::ProposeRequest::default());
    assert_eq!(request.unwrap().kind, ProposalKind::Commands);
    let route = proto::Route { from: node, to: node, ..Default::default() };
    let proto = proto::ReadIndexRequest { route: Some(route), ..Default::default() };
    assert_eq!(<(Route, Confirm)>::from_proto(proto).unwrap().1, Confirm::Quorum);
}

#[test]
fn empty_and_nested_parts_are_malformed() {
    let read = |part| {
        let parts = proto::Parts { parts: vec![part] };
        let outcome = Some(proto::propose_reply::Outcome::Parts(parts));
        ProposeReply::from_proto(proto::ProposeReply { id: 1, outcome })
    };
    let expired = Some(proto::part::Outcome::Expired(proto::Expired {}));
    let part = Part { count: 1, outcome: Outcome::Expired };
    let reply = read(proto::Part { count: 1, outcome: expired.clone() });
    assert_eq!(reply, Ok(ProposeReply { id: 1, outcome: Outcome::Parts(vec![part.clone()]) }));

    let none = read(proto::Part { count: 0, outcome: expired });
    assert_eq!(none.unwrap_err().to_string(), "malformed: a part of the outcome has no records");

    // The test encodes a reply with parts, and decodes these bytes as a part. A part cannot contain parts, so the decoder finds no outcome.
    let whole = ProposeReply { id: 1, outcome: Outcome::Parts(vec![part]) };
    let nested = read(decode(encode(&whole.into_proto())).unwrap());
    assert_eq!(nested.unwrap_err().to_string(), "malformed: missing part's outcome");
}

#[test]
fn a_named_call_with_large_arguments_is_malformed() {
    let bytes_max = crate::limits::OPERATOR_MESSAGE_BYTES_MAX;
    let call = |bytes| proto::CallRequest { name: "any".to_owned(), arguments: vec![0; bytes].into() };
    assert!(<(String, Bytes)>::from_proto(call(bytes_max)).is_ok());
    assert!(matches!(<(String, Bytes)>::from_proto(call(bytes_max + 1)), Err(TransportError::Malformed(_))));
}
