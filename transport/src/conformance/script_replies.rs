//! Answers of the scripted node.

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt};
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{ClusterId, GroupId};
use lovebird_core::format::versions::Versions;
use lovebird_core::ports::snapshot_store::SnapshotId;
use lovebird_core::ports::transport::refusal::Refusal;
use lovebird_core::ports::transport::{
    Answers, Change, ChangeReply, ChangeRequest, ClockReading, ClusterInfo, ExportPiece, FollowerProgress,
    HistoryStatus, IfPurged, Member, MembershipVersion, Outcome, Part, ProposalKind, ProposeRequest,
    QueryOutcome, QueryPart, QueryReply, QueryRequest, Role, SnapshotPiece, SnapshotProgress, Standing,
    Status, SubscribeReply, SubscribeRequest,
};
use lovebird_core::service::Model;

use super::append;

/// Number of messages with log entries that a subscriber receives. The number is so high that no transport can buffer all these messages.
const SUBSCRIPTION_MESSAGES: u64 = 300;

/// Cluster name of the scripted node.
pub(super) const CLUSTER_NAME: &str = "Turteltauben – 鴛鴦";

/// The scripted node gives this reason when it refuses a request.
pub(super) const NOT_LEADER: &str = "this node does not lead – ask 3";

/// Length of the exported snapshot. The snapshot is sent in several pieces, and the last piece is shorter than the others.
pub(super) const EXPORTED_BYTES: usize = (5 << 20) + 3;

/// Returns `Committed` for commands. For a request that opens sessions, returns an outcome with several parts. Each part has a different
/// kind of outcome.
pub(super) fn outcome(request: ProposeRequest) -> Outcome {
    let committed = Outcome::Committed { first_index: request.timeout_ms, replies: request.batch };
    match request.kind {
        ProposalKind::Commands => committed,
        ProposalKind::Openings => {
            let reason = NOT_LEADER.to_owned();
            let outcomes = [
                committed,
                Outcome::NotCommitted(Refusal::temporary(reason.clone())),
                Outcome::Unknown { reason },
                Outcome::Expired,
                Outcome::ReplyGone { index: u64::MAX },
            ];
            let part = |(count, outcome)| Part { count, outcome };
            Outcome::Parts((1..).zip(outcomes).map(part).collect())
        }
    }
}

/// Answers a query request with several replies. The first reply has no answers. Then each part of the request gets its own reply, in
/// reverse order. If the `at_least` of a part is `u64::MAX`, this part fails.
pub(super) fn query_replies(request: QueryRequest, large: Option<usize>) -> Vec<QueryReply> {
    let QueryRequest { id, parts, batch } = request;
    let reply = |answers| QueryReply { id, answers };
    let mut first = 0;
    let mut replies = vec![reply(Vec::new())];
    for QueryPart { at_least, timeout_ms, count, .. } in parts {
        let outcome = match (at_least, large) {
            (u64::MAX, _) => {
                QueryOutcome::Failed { reason: NOT_LEADER.to_owned(), applied: timeout_ms, retry: true }
            }
            (index, None) => QueryOutcome::Answered { index, answers: batch.clone() },
            (index, Some(bytes)) => QueryOutcome::Answered { index, answers: vec![0; bytes].into() },
        };
        replies.insert(1, reply(vec![Answers { first, count, outcome }]));
        first += count;
    }
    replies
}

/// Returns the messages for a subscriber. With [`IfPurged::Tell`], the messages with entries come first, and `Purged` ends the stream. With
/// [`IfPurged::SendState`], the state comes first, and the stream never ends.
pub(super) fn subscription_replies(
    request: SubscribeRequest,
) -> impl Stream<Item = SubscribeReply> + Send + 'static {
    let SubscribeRequest { from, if_purged, .. } = request;
    let piece = |last| SubscribeReply::State { index: from - 1, version: 3, bytes: pattern(99), last };
    let entries = move |raft_index: u64| {
        let request = append(raft_index, pattern(raft_index as usize));
        SubscribeReply::Entries([request.entries, append(raft_index + 1, Bytes::new()).entries].concat())
    };
    let log = (from..from + SUBSCRIPTION_MESSAGES).map(entries).chain([SubscribeReply::Idle]);
    match if_purged {
        IfPurged::Tell => {
            let end = SubscribeReply::Purged { first: u64::MAX };
            stream::iter(log.chain([end])).boxed()
        }
        IfPurged::SendState => {
            let state = [piece(false), piece(true)];
            stream::iter(state.into_iter().chain(log)).chain(stream::pending()).boxed()
        }
    }
}

/// Status of the scripted node.
pub(super) fn status(group: GroupId) -> Status {
    Status {
        history: Some(HistoryStatus { first: 1, snapshots: 2, bytes: 3 }),
        id: 2,
        role: Role::Learner,
        term: group.into(),
        leader: None,
        committed: 5,
        applied: 4,
        snapshot: 2,
        first: 3,
        last: 6,
        members: members(),
        version: Some(MembershipVersion { term: 3, raft_index: 17 }),
        cluster: ClusterInfo {
            id: ClusterId(u64::MAX),
            key: 7,
            name: CLUSTER_NAME.to_owned(),
            initial_members: [1, 2, u64::MAX].into(),
            model: Model::PrimaryBackup,
        },
        versions: Versions { library: 1, service: u32::MAX },
        supported: Some(Versions { library: 2, service: 5 }),
        hold: Some(4),
        clock: Some(ClockReading { wall_ns: 9, log_time_ns: Some(8) }),
    }
}

/// Returns members with all possible roles. Node 2 replaces an older incarnation of itself, so it appears twice.
fn members() -> Vec<Member> {
    let member = |(id, incarnation, standing)| {
        let address = format!("node-{id}:7000");
        let following = (incarnation > 0).then(|| following(incarnation));
        Member { id, incarnation, address, standing, following }
    };
    let each = [
        (1, 0, Standing::Voter),
        (2, 1, Standing::Leaving),
        (2, 2, Standing::Joining),
        (u64::MAX, u64::MAX, Standing::Learner),
    ];
    each.into_iter().map(member).collect()
}

/// Replication progress of a member. An even `held` stands for a member that has replied to the leader and is receiving a snapshot. An odd
/// `held` stands for a member that has never replied.
fn following(held: u64) -> FollowerProgress {
    let has_replied = held.is_multiple_of(2);
    let snapshot = has_replied.then_some(SnapshotProgress { sent: held, length: u64::MAX });
    FollowerProgress { held, silent_ms: has_replied.then_some(0), snapshot }
}

/// Returns the replies to a change. If the request has an `expected` membership, the change finishes. For a removal, the last reply is then
/// a refusal. For every other change, the last reply is a confirmation. Without an `expected` membership, the change waits for a node and
/// never finishes.
pub(super) fn change_replies(request: ChangeRequest) -> impl Stream<Item = ChangeReply> + Send + 'static {
    let waits = |held| ChangeReply::CatchingUp {
        groups_left: 0,
        node: 4,
        following: following(held),
        last: 9,
        remaining_ms: held.checked_sub(5),
    };
    let end = request.expected.map(|version| match request.change {
        Change::Remove { .. } => {
            ChangeReply::Refused { reason: NOT_LEADER.to_owned(), retry: request.forwarded }
        }
        _ => ChangeReply::Done { version },
    });
    let progress = stream::iter((0..10).map(waits));
    match end {
        Some(end) => progress.chain(stream::iter([end])).boxed(),
        None => progress.chain(stream::pending()).boxed(),
    }
}

/// Pieces of the exported snapshot.
pub(super) fn export_pieces() -> Vec<ExportPiece> {
    let whole = pattern(EXPORTED_BYTES);
    let piece =
        |bytes: &[u8]| ExportPiece { index: 7, length: EXPORTED_BYTES as u64, bytes: whole.slice_ref(bytes) };
    whole.chunks(1 << 20).map(piece).collect()
}

/// The id of the snapshot that a leader fetches.
pub(super) fn fetched_id(last: EntryId) -> SnapshotId {
    SnapshotId { last, length: EXPORTED_BYTES as u64, checksum: u32::MAX }
}

/// Pieces of the snapshot that a leader fetches.
pub(super) fn fetched_pieces(last: EntryId) -> Vec<SnapshotPiece> {
    let piece = |piece: ExportPiece| SnapshotPiece { id: fetched_id(last), bytes: piece.bytes };
    export_pieces().into_iter().map(piece).collect()
}

/// Returns bytes that follow a pattern, so that a test notices lost or reordered bytes.
pub(super) fn pattern(bytes: usize) -> Bytes {
    (0..bytes).map(|i| (i % 251) as u8).collect()
}
