//! The proposer task. Each group has one proposer, and only the proposer sends proposals to consensus.
//!
//! While another node leads, the proposer forwards proposals to that node. While there is no leader, proposals wait until their deadlines.
//! While this node leads, the proposer follows the rules of the fence ([`crate::format::fence`]):
//!
//! 1. The proposer creates a new token and proposes the barrier.
//! 2. The proposer waits until *this node* has applied the barrier. While applying the barrier, the replica copies the state for the
//!    leader. The proposer continues with this copy ([`LeaderState`]), and continues log time ([`crate::raft::log_time::rules`]).
//! 3. The proposer combines all queued proposals that may enter the log into one entry. The entry gets the token and the next position. The
//!    proposer does not wait for the result of an entry before it makes the next entry.
//! 4. The proposer drops the working state after a failure, a change of leadership, or a panic of a primary's service. Then the proposer
//!    starts again with a new token.
//!
//! The proposer also writes version entries, and the wakes for the service's timers ([`wakes`]).
//!
//! The proposer sends one entry after the other and never cancels a send. So the log has the entries in the order of their positions.
//!
//! If consensus refuses an entry before appending it, the entry has no effect. If an entry is committed but not valid, the entry also has
//! no effect. In both cases, the clients get the outcome "not committed", and send their commands again in order. If an entry was appended
//! and its result was lost, the outcome is "unknown". A duplicate gets the reply that the replica has stored. Before the proposer sends
//! this reply, it waits until all its earlier entries are applied.

mod begin_leadership;
mod leader;
mod room;
mod wakes;

use std::cell::LazyCell;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use crate::format::fence::Token;
use crate::format::identity::{ClusterId, GroupId, RaftId};
use crate::format::record::{Number, records_in};
use crate::format::reply::{MESSAGE_REPLY_BYTES_MAX, leading_replies, split_replies};
use crate::history::backups::Backups;
use crate::members::hand_over::ProposalPause;
use crate::members::version_upgrade::VersionUpgrade;
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::ports::queue::Queue;
use crate::ports::runtime;
use crate::ports::transport::outcome::{joined, not_committed, unknown};
use crate::ports::transport::{Outcome, Part, ProposeOpen, Role};
use crate::raft::{Consensus, Leadership, LeadershipWatch, ProposeFailure};
use crate::replica::AppliedEntry;
use crate::replica::Replica;
use crate::session::Kept;
use crate::write::door::Door;
use crate::write::forwarder::{End, forward_queued};
use crate::write::leader_state::{Decision, Plan};
use crate::write::planner::Planner;
use crate::write::proposal::Proposal;

/// Interval at which proposals are checked for timeouts.
const TICK: Duration = Duration::from_millis(20);

/// Pause before a barrier is proposed again, or before commands are forwarded again after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// If the `clone` of a primary's service has panicked, the primary tries again after this pause.
const CLONE_PAUSE: Duration = Duration::from_millis(200);

/// Timeout for opening a stream to the leader.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

const REPLIES_TOO_LONG: &str = "the replies are too long for one message";

/// Creates unique tokens. Their counter begins at a random number, because a repair or a restore can turn any stored count back.
pub(crate) struct Tokens {
    id: RaftId,
    next: AtomicU64,
}

impl Tokens {
    pub(crate) fn new(id: RaftId) -> Self {
        Tokens { id, next: AtomicU64::new(runtime::random_u64()) }
    }

    fn create(&self) -> Token {
        let counter = self.next.fetch_add(1, Ordering::Relaxed);
        Token { node: self.id.node, incarnation: self.id.incarnation, counter }
    }
}

pub(crate) struct Proposer {
    pub(crate) origin: ClusterId,
    pub(crate) group: GroupId,
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    pub(crate) planner: Arc<Planner>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) queue: Arc<Queue<Proposal>>,
    pub(crate) pause: Arc<ProposalPause>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) tokens: Tokens,
    pub(crate) upgrade: Arc<VersionUpgrade>,
    /// `None` in a group without a name.
    pub(crate) door: Option<Arc<Door>>,
}

impl Proposer {
    /// Proposes or forwards commands until consensus has stopped.
    pub(crate) async fn run(self) {
        let mut watch = self.consensus.watch();
        loop {
            let now = watch.now();
            match now {
                Leadership { role: Role::Leader, term, .. } => self.lead(term, &mut watch).await,
                Leadership { leader: Some(leader), .. } if leader != self.peers.local() => {
                    self.forward(leader, now, &mut watch).await;
                }
                _ => self.wait_for_leader(&mut watch).await,
            }
            self.queue.expire();
            if watch.has_ended() || self.consensus.fatal().is_some() {
                return;
            }
        }
    }

    /// Waits until the leadership changes, or until queued proposals may have expired.
    async fn wait_for_leader(&self, watch: &mut LeadershipWatch) {
        let may_expire = async {
            self.queue.wait().await;
            self.consensus.wake();
            runtime::sleep(TICK).await;
        };
        tokio::select! {
            biased;
            _ = watch.changed() => {}
            () = may_expire => {}
        }
    }

    /// Waits for `future`, but only as long as this node leads in `term`. Returns `None` if the leadership ends first.
    async fn while_leading<T>(
        &self,
        term: u64,
        watch: &mut LeadershipWatch,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let mut future = pin!(future);
        loop {
            tokio::select! {
                biased;
                output = &mut future => return Some(output),
                alive = watch.changed() => {
                    if !alive || !leads(watch.now(), term) {
                        return None;
                    }
                }
                () = runtime::sleep(TICK) => {
                    self.queue.expire();
                }
            }
        }
    }

    /// Forwards proposals to the leader, until the leadership changes.
    async fn forward(&self, leader: RaftId, now: Leadership, watch: &mut LeadershipWatch) {
        let membership = self.consensus.membership();
        if !membership.members.contains_key(&leader) {
            return self.wait_for_leader(watch).await;
        }
        let endpoint = self.peers.endpoint_of(leader, &membership);
        let incarnation = leader.incarnation;
        let open = ProposeOpen { group: self.group, forwarded: true, incarnation, ..ProposeOpen::default() };
        // Waits for a proposal before opening a stream to the leader.
        tokio::select! {
            biased;
            _ = watch.changed() => return,
            () = self.queue.wait() => {}
        }
        let changed = async {
            while watch.changed().await {
                if watch.now() != now {
                    return;
                }
            }
        };
        let link = self.peers.pace.link(leader.node);
        // Only a replica that is awake doubts its leader.
        let wake = || self.consensus.wake();
        match forward_queued(&endpoint, open, &self.queue, link.patience.sleep(OPEN_TIMEOUT), changed, wake)
            .await
        {
            End::Interrupted => {}
            End::Broken(error) => {
                tracing::debug!(leader = leader.node, %error, "cannot forward commands to the leader");
                self.peers.report_failure(leader);
                runtime::sleep(RETRY_INTERVAL).await;
            }
            End::Refused => runtime::sleep(RETRY_INTERVAL).await,
        }
    }
}

fn leads(now: Leadership, term: u64) -> bool {
    now.role == Role::Leader && now.term == term
}

/// Returns the outcome of a command that is already in the log. The client has sent this command again.
fn outcome_of_duplicate(number: Number, replica: &Replica, room: &mut usize) -> Outcome {
    match replica.kept(number) {
        Kept::Reply(index, replies) if replies.len() > MESSAGE_REPLY_BYTES_MAX => {
            Outcome::ReplyGone { index }
        }
        Kept::Reply(_, replies) if replies.len() > *room => unknown(REPLIES_TOO_LONG),
        Kept::Reply(index, replies) => {
            crate::sometimes!("a retry is answered with the reply that was kept");
            *room -= replies.len();
            Outcome::Committed { first_index: index, replies }
        }
        Kept::Index(index) => {
            crate::sometimes!("a retry is told that the reply is gone");
            Outcome::ReplyGone { index }
        }
        // No result is stored for this command. There are three possible reasons: the command is not applied yet, the session no longer has
        // the result, or the session has expired. The next retry will show which of these reasons is true.
        Kept::Nothing => {
            crate::sometimes!("a retry finds no stored result");
            unknown("the result of the first attempt is not known yet; try again")
        }
    }
}

/// Tells the callers of a batch their outcomes. Returns `false` if the leader must start again with a new barrier.
fn finish(plan: Plan, outcome: Option<Result<AppliedEntry, ProposeFailure>>, replica: &Replica) -> bool {
    let applied = match outcome {
        None => None,
        Some(Ok(applied)) if applied.first_index.is_some() => {
            crate::sometimes!("a leader has applied an entry, and has not answered yet");
            Some(applied)
        }
        Some(Ok(_)) => {
            crate::sometimes!("a leader's entry is committed but invalid");
            let reason = "the leader changed, and the command had no effect";
            plan.batch.finish(not_committed(reason));
            return false;
        }
        Some(Err(ProposeFailure::Refused(_) | ProposeFailure::NotYet)) => {
            crate::sometimes!("a leader's entry is refused before it is appended");
            plan.batch.finish(not_committed("the node is no longer the leader"));
            return false;
        }
        Some(Err(ProposeFailure::Discarded(reason))) => {
            crate::sometimes!("a leader's entry is discarded, and its outcome is unknown");
            plan.batch.finish(match planted::is(Bug::RefuseDiscarded) {
                true => not_committed(&reason),
                false => unknown(reason),
            });
            return false;
        }
        Some(Err(ProposeFailure::Stopped)) => {
            plan.batch.finish(unknown("the node stopped while the command was in flight"));
            return false;
        }
    };
    let (mut next, mut replies) =
        applied.map_or((0, Bytes::new()), |applied| (applied.first_index.unwrap_or(0), applied.replies));
    let mut parts = Vec::with_capacity(plan.decisions.len());
    let mut room = MESSAGE_REPLY_BYTES_MAX;
    // Tells for each record whether it belongs to a session. The values are needed only if the replies do not fit into the message.
    let has_session: LazyCell<Vec<bool>, _> = LazyCell::new(|| {
        let records = records_in(&plan.batch.batch).filter_map(Result::ok);
        records.map(|record| record.number.session != 0).collect()
    });
    let mut position = 0;
    for decision in plan.decisions {
        let first = position;
        position += if let Decision::Enter(count) = decision { count as usize } else { 1 };
        match decision {
            Decision::Enter(count) => {
                let can_ask_again = |record: u32| has_session.get(first + record as usize) == Some(&true);
                parts.extend(outcomes_of_records(next, &mut replies, count, &mut room, can_ask_again));
                next += u64::from(count);
            }
            Decision::Duplicate(number) => {
                let outcome = outcome_of_duplicate(number, replica, &mut room);
                parts.push(Part { count: 1, outcome });
            }
            Decision::Refused(outcome) => parts.push(Part { count: 1, outcome }),
        }
    }
    plan.batch.finish(joined(parts));
    true
}

/// Returns the outcomes of the next `count` records. The first of these records was committed at log index `first_index`. The replies to
/// the last records may be missing in `replies`. `can_ask_again(n)` tells whether a session keeps the reply to the nth of these records,
/// counted from 0.
fn outcomes_of_records(
    first_index: u64,
    replies: &mut Bytes,
    count: u32,
    room: &mut usize,
    can_ask_again: impl Fn(u32) -> bool,
) -> Vec<Part> {
    let mut parts = Vec::new();
    let sent = leading_replies(replies, count, *room);
    if let Some(replies) = split_replies(replies, sent)
        && sent > 0
    {
        *room -= replies.len();
        parts.push(Part { count: sent, outcome: Outcome::Committed { first_index, replies } });
    }
    if sent == count {
        return parts;
    }
    crate::sometimes!("the replies to a batch exceed one message");
    if split_replies(replies, count - sent).is_none() {
        // `replies` does not contain the replies to all of these records. So the replies to all later records are missing, too.
        replies.clear();
    }
    for record in sent..count {
        let index = first_index + u64::from(record);
        match parts.last_mut() {
            _ if !can_ask_again(record) => {
                parts.push(Part { count: 1, outcome: Outcome::ReplyGone { index } });
            }
            Some(Part { count, outcome: Outcome::Unknown { .. } }) => *count += 1,
            _ => parts.push(Part { count: 1, outcome: unknown(REPLIES_TOO_LONG) }),
        }
    }
    parts
}
