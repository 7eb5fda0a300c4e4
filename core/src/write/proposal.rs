//! A proposal is a group of records that one sender sent together. A node combines queued proposals into batches.
//!
//! A proposal leaves the node's queue only once. The node refuses a queued proposal if the proposal's deadline has passed, if its sender
//! has left, if the group is overloaded, or if the node has stopped. A leader sends all other proposals to consensus, and a follower sends them to the leader. If a proposal then fails, the
//! node does not queue it again, because later proposals may have overtaken it. Instead, the client sends the proposal again in the right
//! order.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;

use crate::format::link::LinkId;
use crate::format::record::{Number, records_in};
use crate::monitoring::InFlightCommands;
use crate::ports::budget::{Account, Reservation};
use crate::ports::limits::ITEM_BYTES;
use crate::ports::queue::{Queue, Queued, too_late};
use crate::ports::runtime::Instant;
use crate::ports::runtime::lock;
use crate::ports::transport::outcome::{Pieces, not_committed, unknown};
use crate::ports::transport::{Outcome, ProposalKind, ProposeReply};

/// Size at which a batch is full, in bytes. A proposal that is larger than this size forms a batch of its own.
const BATCH_BYTES_MAX: usize = 1 << 20;

pub(crate) const SHUTTING_DOWN: &str = "the node is being shut down: use another node";

pub(crate) const TERM_ENDED: &str = "the term of this leader's task has ended";

/// Records that one sender sent together.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) kind: ProposalKind,
    pub(crate) batch: Bytes,
    pub(crate) count: u32,
    pub(crate) codec: u8,
    /// See [`ProposeRequest::is_divisible`](crate::ports::transport::ProposeRequest::is_divisible).
    pub(crate) is_divisible: bool,
    pub(crate) deadline: Instant,
    /// Set for the records of a leader's task. They enter the log only while this node leads in this term.
    /// The task counts the references, to learn when all its proposals are decided.
    pub(crate) only_in_term: Option<Arc<u64>>,
    pub(crate) sender: Sender,
}

impl Queued for Proposal {
    type Callers = ();

    const FULL: &str = "the node's queue of proposals is full; try again later";

    fn bytes(&self) -> usize {
        self.batch.len()
    }

    fn weight(&self) -> usize {
        // Many small records take more time than a few large records. So the weight is the size of the records, plus a fixed number for
        // each record.
        self.batch.len() + self.count as usize * ITEM_BYTES
    }

    fn number(&self) -> usize {
        self.count as usize
    }

    fn deadline(&self) -> Instant {
        self.deadline
    }

    fn can_batch_with(&self, first: &Self) -> bool {
        self.codec == first.codec && self.kind == first.kind && self.is_of_link() == first.is_of_link()
    }

    fn take_out(&self, (): &mut ()) -> bool {
        self.sender.replies.as_ref().is_some_and(|replies| !replies.is_closed())
    }

    fn refuse(self, _: &Queue<Self>, reason: &str) {
        self.finish(not_committed(reason));
    }

    fn expire(self, _: &Queue<Self>) {
        self.finish(too_late());
    }
}

impl Proposal {
    pub(super) fn finish(mut self, outcome: Outcome) {
        self.sender.reply(outcome);
    }

    fn numbers(&self) -> impl Iterator<Item = Number> {
        records_in(&self.batch).flatten().map(|record| record.number)
    }

    fn is_of_link(&self) -> bool {
        self.numbers().next().and_then(LinkId::of).is_some()
    }

    /// Whether a busy leader may take only the first of these records.
    pub(super) fn may_be_divided(&self) -> bool {
        let mut numbers = self.numbers();
        numbers
            .next()
            .zip(numbers.next())
            .is_some_and(|(first, second)| may_end_between(first, second, self.is_divisible))
    }

    /// Whether a busy leader may refuse this proposal. Openings cost nothing. A leader's task and a link send one thing after the other,
    /// and would starve if they had to compete with a crowd.
    pub(super) fn may_be_put_off(&self) -> bool {
        self.kind == ProposalKind::Commands && self.only_in_term.is_none() && !self.is_of_link()
    }
}

/// Whether an entry may end between two records with these numbers, in the middle of a proposal. Records without a session may be one
/// call's batch, which is committed as a whole, unless their sender says otherwise. The items under one key share their number. They stay together, and so do a link's records.
#[inline]
pub(super) fn may_end_between(earlier: Number, later: Number, is_divisible: bool) -> bool {
    if later.session == 0 { is_divisible } else { later != earlier && LinkId::of(later).is_none() }
}

/// The sender of a proposal. Each sender gets exactly one reply. If a `Sender` is dropped without a reply, the outcome is `Unknown`. This
/// happens when the node's tasks end.
#[derive(Debug)]
pub(crate) struct Sender {
    /// The id of the proposal in its stream.
    id: u64,
    replies: Option<mpsc::UnboundedSender<ProposeReply>>,
    /// The memory that the proposal holds until the sender gets a reply. After that, [`UnreadReplies`] counts the memory of the reply.
    held: Option<(Reservation, Arc<UnreadReplies>, InFlightCommands)>,
}

impl Sender {
    pub(crate) fn new(id: u64, replies: mpsc::UnboundedSender<ProposeReply>) -> Self {
        Sender { id, replies: Some(replies), held: None }
    }

    /// Sets the memory that the proposal holds, and the counters for the stream's unread replies and for commands in flight.
    pub(crate) fn holding(
        mut self,
        held: Reservation,
        unread: Arc<UnreadReplies>,
        commands: InFlightCommands,
    ) -> Self {
        self.held = Some((held, unread, commands));
        self
    }

    fn reply(&mut self, outcome: Outcome) {
        if let Some(replies) = self.replies.take() {
            let outcome = match self.held.take() {
                Some((held, unread, commands)) => {
                    if matches!(outcome, Outcome::Committed { .. } | Outcome::Parts(_)) {
                        commands.answered();
                    }
                    // Releases the memory of the request, and reserves memory for the reply.
                    let freed = held.bytes();
                    drop(held);
                    unread.add(outcome, freed)
                }
                None => outcome,
            };
            // An error means that the sender no longer waits.
            let _ = replies.send(ProposeReply { id: self.id, outcome });
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.reply(unknown("the node stopped while the command was in flight"));
    }
}

/// The memory of one stream's unread replies.
#[derive(Debug)]
pub(crate) struct UnreadReplies(Mutex<Reservation>);

impl UnreadReplies {
    pub(crate) fn on(account: &Account) -> Arc<Self> {
        Arc::new(UnreadReplies(Mutex::new(account.hold_unchecked(0))))
    }

    /// Counts the memory of a reply. If too little memory is left, the sender gets the outcome `Unknown` instead. The sender can ask again
    /// after it has read other replies.
    fn add(&self, outcome: Outcome, freed: usize) -> Outcome {
        let (mut unread, bytes) = (lock(&self.0), reply_bytes(&outcome));
        // The bytes that its request has `freed` belong to the reply, even if the sender's share has shrunk meanwhile.
        if bytes <= freed {
            unread.grow_unchecked(bytes);
            return outcome;
        }
        // If the sender has read all earlier replies, a retry would not find more room.
        if unread.grow(bytes) || (unread.bytes() == 0 && unread.grow_beyond_share(bytes)) {
            return outcome;
        }
        crate::sometimes!("a node holds no more replies for a sender that does not read them");
        unknown("the node holds too many unread replies for this client")
    }

    /// Called when the sender has read `bytes` bytes of replies.
    pub(crate) fn read(&self, bytes: usize) {
        lock(&self.0).shrink(bytes);
    }
}

/// Returns the size of the replies in an outcome, in bytes. The size does not include error texts, because they are short.
pub(crate) fn reply_bytes(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Committed { replies, .. } => replies.len(),
        Outcome::Parts(parts) => parts.iter().map(|part| ITEM_BYTES + reply_bytes(&part.outcome)).sum(),
        _ => 0,
    }
}

/// Proposals that a node has combined, to send them together. The proposals of a batch share one buffer of records and get one outcome.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    proposals: Vec<Proposal>,
    /// All records, one after the other.
    pub(crate) batch: Bytes,
    /// Number of records.
    pub(crate) count: u32,
    /// The most commands that should enter the log. A single proposal gets some leeway, because dividing it costs its client a round trip.
    pub(crate) records_max: u32,
    /// Whether all proposals are divisible.
    pub(crate) is_divisible: bool,
    /// The codec of the records.
    pub(crate) codec: u8,
    /// Whether the records are commands or session openings.
    pub(crate) kind: ProposalKind,
}

impl Batch {
    /// Takes queued proposals, up to a full batch or `records_max` records. Only a single proposal exceeds these. Returns `None` if the queue is empty.
    ///
    /// `term` is that of the entry which the batch becomes, or `None` if the batch is forwarded.
    pub(crate) fn take(queue: &Queue<Proposal>, term: Option<u64>, records_max: u32) -> Option<Batch> {
        let mut proposals = queue.take(BATCH_BYTES_MAX, records_max as usize);

        // This refusal is not final, because it says nothing about an earlier attempt. A later leader may still commit that.
        let is_outdated =
            |it: &mut Proposal| it.only_in_term.as_deref().is_some_and(|own| Some(*own) != term);
        for outdated in proposals.extract_if(.., is_outdated) {
            outdated.finish(not_committed(TERM_ENDED));
        }

        let first = proposals.first()?;
        let (codec, kind) = (first.codec, first.kind);
        let count = proposals.iter().map(|p| p.count).sum();
        let records = if proposals.len() == 1 {
            first.batch.clone()
        } else {
            let mut records = BytesMut::with_capacity(proposals.iter().map(|p| p.batch.len()).sum());
            for proposal in &proposals {
                records.extend_from_slice(&proposal.batch);
            }
            records.freeze()
        };
        Some(Batch {
            is_divisible: proposals.iter().all(|p| p.is_divisible),
            proposals,
            batch: records,
            count,
            records_max: records_max.saturating_mul(2),
            codec,
            kind,
        })
    }

    /// Returns the longest remaining timeout among the senders of this batch. If the batch had the shortest timeout instead, the leader
    /// could refuse the whole batch because of one sender.
    pub(crate) fn time_left(&self) -> Duration {
        let now = Instant::now();
        self.proposals.iter().map(|p| now.until(p.deadline)).max().unwrap_or_default()
    }

    /// Whether all senders of this batch have timed out.
    pub(crate) fn has_expired(&self) -> bool {
        let now = Instant::now();
        self.proposals.iter().all(|p| p.deadline <= now)
    }

    /// Sends each sender the outcome of its own proposal.
    pub(crate) fn finish(self, outcome: Outcome) {
        let mut pieces = Pieces::new(outcome, self.count);
        for proposal in self.proposals {
            let outcome = pieces.take(proposal.count);
            proposal.finish(outcome);
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::format::record::push_record;
    use crate::format::reply::push_reply;
    use crate::ports::transport::Part;

    const MINUTE: Duration = Duration::from_secs(60);

    type Replies = mpsc::UnboundedReceiver<ProposeReply>;

    fn proposal(payload: &[u8], timeout: Duration) -> (Proposal, Replies) {
        let mut batch = BytesMut::new();
        push_record(&mut batch, Number::NONE, payload);
        let (replies, outcomes) = mpsc::unbounded_channel();
        let proposal = Proposal {
            only_in_term: None,
            kind: ProposalKind::Commands,
            batch: batch.freeze(),
            count: 1,
            codec: 1,
            is_divisible: false,
            deadline: Instant::now() + timeout,
            sender: Sender::new(7, replies),
        };
        (proposal, outcomes)
    }

    fn outcome(mut replies: Replies) -> Option<Outcome> {
        replies.try_recv().ok().map(|reply| reply.outcome)
    }

    #[test]
    fn queued_proposals_form_one_batch_and_each_caller_gets_its_own_reply() {
        let queue = Queue::default();
        let (a, at_a) = proposal(b"a", MINUTE);
        let (b, at_b) = proposal(b"bb", MINUTE);
        queue.push(a);
        queue.push(b);
        let batch = Batch::take(&queue, None, u32::MAX).unwrap();
        assert_eq!(batch.count, 2);
        assert!(Batch::take(&queue, None, u32::MAX).is_none());
        let mut replies = BytesMut::new();
        push_reply(&mut replies, Ok(b"first"));
        push_reply(&mut replies, Ok(b"second"));
        batch.finish(Outcome::Committed { first_index: 17, replies: replies.freeze() });
        let Some(Outcome::Committed { first_index: 17, replies }) = outcome(at_a) else { panic!("no reply") };
        assert_eq!(&replies[5..], b"first");
        let Some(Outcome::Committed { first_index: 18, replies }) = outcome(at_b) else { panic!("no reply") };
        assert_eq!(&replies[5..], b"second");
    }

    #[test]
    fn an_outcome_in_parts_is_split_among_the_callers() {
        let queue = Queue::default();
        let (mut a, at_a) = proposal(b"a", MINUTE);
        a.count = 2;
        let (b, at_b) = proposal(b"b", MINUTE);
        queue.push(a);
        queue.push(b);
        let mut replies = BytesMut::new();
        push_reply(&mut replies, Ok(b"second"));
        push_reply(&mut replies, Ok(b"third"));
        let gone = Part { count: 1, outcome: Outcome::ReplyGone { index: 3 } };
        let new =
            Part { count: 2, outcome: Outcome::Committed { first_index: 9, replies: replies.freeze() } };
        Batch::take(&queue, None, u32::MAX).unwrap().finish(Outcome::Parts(vec![gone.clone(), new]));
        let Some(Outcome::Parts(parts)) = outcome(at_a) else { panic!("not in parts") };
        assert_eq!(parts[0], gone);
        assert!(matches!(parts[1], Part { count: 1, outcome: Outcome::Committed { first_index: 9, .. } }));
        let Some(Outcome::Committed { first_index: 10, replies }) = outcome(at_b) else { panic!("no reply") };
        assert_eq!(&replies[5..], b"third");
    }

    #[test]
    fn openings_and_commands_do_not_share_a_batch() {
        let queue = Queue::default();
        let (command, _at_command) = proposal(b"a", MINUTE);
        queue.push(command);
        let (mut opening, _at_opening) = proposal(b"o", MINUTE);
        opening.kind = ProposalKind::Openings;
        queue.push(opening);
        assert_eq!(Batch::take(&queue, None, u32::MAX).unwrap().kind, ProposalKind::Commands);
        assert_eq!(Batch::take(&queue, None, u32::MAX).unwrap().kind, ProposalKind::Openings);
    }

    #[test]
    fn a_command_past_its_deadline_is_not_committed_and_not_taken() {
        let queue = Queue::default();
        let (a, at_a) = proposal(b"a", Duration::ZERO);
        queue.push(a);
        assert!(Batch::take(&queue, None, u32::MAX).is_none());
        assert!(matches!(outcome(at_a), Some(Outcome::NotCommitted { .. })));
        let (b, at_b) = proposal(b"b", Duration::ZERO);
        queue.push(b);
        queue.expire();
        assert!(matches!(outcome(at_b), Some(Outcome::NotCommitted { .. })));
    }

    #[test]
    fn a_batch_has_no_proposal_whose_sender_has_left_and_no_more_records_than_asked() {
        let queue = Queue::default();
        let mut waiting = Vec::new();
        for (count, has_left) in [(5, false), (1, true), (2, false), (1, false), (1, false)] {
            let (proposal, replies) = proposal(b"a", MINUTE);
            queue.push(Proposal { count, ..proposal });
            waiting.extend((!has_left).then_some(replies));
        }
        let counts = std::iter::from_fn(|| Batch::take(&queue, None, 3)).map(|batch| batch.count);
        assert_eq!(Vec::from_iter(counts), [5, 3, 1]);
    }

    #[test]
    fn a_proposal_dropped_without_a_reply_has_an_unknown_outcome() {
        let queue = Queue::default();
        let (a, at_a) = proposal(b"a", MINUTE);
        queue.push(a);
        drop(Batch::take(&queue, None, u32::MAX));
        assert!(matches!(outcome(at_a), Some(Outcome::Unknown { .. })));
    }

    #[test]
    fn a_full_queue_refuses_at_once() {
        let queue = Queue::default();
        let large = vec![0; 8 << 20];
        for _ in 0..7 {
            queue.push(proposal(&large, MINUTE).0);
        }
        let (last, at_last) = proposal(&large, MINUTE);
        queue.push(last);
        assert!(matches!(outcome(at_last), Some(Outcome::NotCommitted { .. })));
    }

    #[test]
    fn a_closed_queue_refuses_waiting_and_new_proposals() {
        let queue = Queue::default();
        let (a, at_a) = proposal(b"a", MINUTE);
        queue.push(a);
        queue.close("gone");
        assert!(matches!(outcome(at_a), Some(Outcome::NotCommitted { .. })));
        let (b, at_b) = proposal(b"b", MINUTE);
        queue.push(b);
        assert!(matches!(outcome(at_b), Some(Outcome::NotCommitted { .. })));
    }
}
