//! Decides whether the disks of a group have room for more commands. The leader and a majority need it.

use super::Proposer;
use crate::format::directory::DIRECTORY_GROUP;
use crate::format::identity::{NodeId, RaftId};
use crate::peers::shortage::Shortage;
use crate::ports::extension::Holder;
use crate::ports::runtime::lock;
use crate::ports::transport::ProposalKind;
use crate::ports::transport::refusal::{Code, Refusal};

/// The largest batch of commands that counts as small.
const SMALL_BATCH_BYTES: usize = 4 << 10;

/// What the leader does with a batch.
pub(super) enum Verdict {
    Propose,
    /// New commands are not committed, for this reason.
    Refuse(Refusal),
    /// Only the leader lacks room. The clients try again, and then find another leader.
    AwaitHandOver,
}

impl Proposer {
    /// The verdict on a batch of this size.
    pub(super) async fn room_for(&self, kind: ProposalKind, bytes: usize) -> Verdict {
        // A client may need a session to learn the outcome of an earlier command.
        let may_use_reserve = kind == ProposalKind::Openings
            || self.door.as_ref().is_some_and(|door| door.frees_room())
            || (self.peers.small_commands_use_reserve && bytes <= SMALL_BATCH_BYTES);
        let tolerated = if may_use_reserve { Shortage::OnlyReserve } else { Shortage::None };
        self.judge(self.peers.shortages.admit(bytes as u64, tolerated).await, tolerated)
    }

    /// Whether this node and a majority have at least their reserve left. Timers may use it, because they often delete data.
    pub(super) fn has_reserve(&self) -> bool {
        matches!(self.judge(self.peers.shortages.own(), Shortage::OnlyReserve), Verdict::Propose)
    }

    fn judge(&self, own: Shortage, tolerated: Shortage) -> Verdict {
        let shortages = &self.peers.shortages;
        // The directory deletes names and moves groups, which frees room.
        if self.group == DIRECTORY_GROUP || (own == Shortage::None && !shortages.exist()) {
            return Verdict::Propose;
        }
        let membership = self.consensus.membership();
        let local = self.peers.local();
        let shortage_of = |id: RaftId| if id == local { own } else { shortages.of(id.node) };
        let short = membership.members.keys().filter(|id| shortage_of(**id) > tolerated);
        let short: Vec<NodeId> = short.map(|id| id.node).collect();
        let majority_within = |worst: Shortage| {
            membership.is_majority(|id| shortage_of(id) <= worst && (id == local || self.answers(id)))
        };
        if short.is_empty() || (own <= tolerated && majority_within(tolerated)) {
            return Verdict::Propose;
        }
        let may_lead = |id: RaftId| id != local && shortages.may_lead(id.node) && self.answers(id);
        if shortages.own() > Shortage::None && membership.is_majority(may_lead) {
            return Verdict::AwaitHandOver;
        }
        let remedy = match shortages.lacks_inodes() {
            true => "too few inodes are free, so an operator must remove some files",
            false if own <= Shortage::OnlyReserve && majority_within(Shortage::OnlyReserve) => {
                "an operator must free some space, or allow commands that delete data with `lovebird use-reserve`"
            }
            false => "an operator must free some space",
        };
        let mut reason = format!("the disks of the nodes {short:?} have no room for commands: {remedy}");
        let mut kinds: Vec<&str> = lock(&shortages.holders).iter().map(Holder::kind).collect();
        kinds.dedup();
        if !kinds.is_empty() {
            reason += &format!(". The log is held by {}, as `lovebird status` shows", kinds.join(" and "));
        }
        Verdict::Refuse(Refusal::temporary(reason).with_code(Code::LimitReached))
    }

    fn answers(&self, id: RaftId) -> bool {
        // The silence of a follower says nothing in a group that has just slept, or has a new leader.
        self.peers.seems_up(id) && !self.consensus.is_suspect(id)
    }
}
