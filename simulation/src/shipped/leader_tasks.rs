//! Runs the leaders' tasks of a workload on the nodes, as a program does with `NodeBuilder::on_leader`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird::check::Rng;
use lovebird::check::engine::{Family, LeaderTask};
use lovebird_core::client::Committed;
use lovebird_core::error::ProposeError;
use lovebird_core::node::Leader;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;
use lovebird_feeds::FIRST;
use lovebird_feeds::runner::Plan;

use super::caller::insist;
use super::lives::Lives;
use super::recording::{Fate, RecordedGroup, Sent};
use super::untyped::{Encoded, Proposed, Untyped};
use crate::check::Invariant;

/// The longest time between a task's read and its command. Faults meet most tasks there.
const PLANNING_MS_MAX: u64 = 300;

pub(super) fn add_to(plan: &mut Plan, family: &Family, is_previous: bool, read: Read, lives: &Arc<Lives>) {
    for task in family.leader_tasks.clone() {
        let name = family.name.clone();
        let lives = lives.clone();
        plan.add_leader_task(name.clone(), move |turn| {
            let leader = turn.leader();
            let position = lives.present().position(&name, leader.shard());
            Running {
                task: task.clone(),
                leader,
                node: turn.node().clone(),
                lives: lives.clone(),
                position,
                is_previous,
                read,
            }
            .run()
        });
    }
}

/// One task in one term.
struct Running {
    task: LeaderTask,
    leader: Leader<Untyped>,
    node: NodeAccess,
    lives: Arc<Lives>,
    /// The position of its group in the recording.
    position: usize,
    is_previous: bool,
    read: Read,
}

impl Running {
    fn is_working(&self) -> bool {
        self.lives.leaders_work.load(Ordering::Relaxed) && self.lives.present().ids.get().is_some()
    }

    async fn run(self) {
        let mut rng = Rng::new(runtime::random_u64(), 0);
        loop {
            let planned = self.plan(Rng::new(rng.any(), 0)).await;
            runtime::sleep(Duration::from_millis(rng.between(1, PLANNING_MS_MAX))).await;
            if let Some(proposal) = planned.filter(|_| self.is_working()) {
                let is_known = self.propose(proposal).await;
                // A second plan could be overtaken by this one.
                if !is_known {
                    return;
                }
            }
        }
    }

    async fn plan(&self, mut rng: Rng) -> Option<Vec<u8>> {
        if !self.is_working() {
            return None;
        }
        let task = self.task.clone();
        let recording = self.lives.present();
        let group = &recording.groups[self.position];
        let seen = group.history().seen;
        let planned =
            self.leader.read_any(self.read, move |state, context| task.plan(state, context, &mut rng));
        let planned = planned.await.ok()?;
        let index = planned.position.index();
        if index < seen && !recording.has_ended() {
            let what = format!("The task of the leader of {} has read record {index}", group.label());
            let message = format!("{what} ({:?}), but a client had seen record {seen}.", self.read);
            recording.checker.violation(Invariant::Linearizable, message);
        }
        group.history().see(index);
        planned.answer.inspect_err(|finding| recording.report(finding)).ok()?
    }

    /// Sends a proposal, and records it for the verdict. Returns whether its outcome is known.
    async fn propose(&self, proposal: Vec<u8>) -> bool {
        let recording = self.lives.present();
        let group = &recording.groups[self.position];
        let number = group.history().sent.len();
        let seen_before = group.history().seen;
        let is_previous = self.is_previous;
        self.lives.causes.on_proposal(group, &proposal);
        group.history().sent.push(Sent {
            id: self.lives.next_id(),
            proposal: proposal.clone().into(),
            session: None,
            has_key: false,
            fence: self.task.is_fenced.then(|| self.leader.term()),
            seen_before,
            is_previous,
            fate: Fate::Unknown,
        });
        let fate = match self.send(group, Proposed { bytes: Encoded(proposal), unstated_version: 1 }).await {
            _ if recording.has_ended() => return false,
            Some(Ok(Committed { index, reply })) => {
                self.lives.checker.tally("commands of leaders");
                group.history().see(index);
                Fate::Acknowledged { index, reply: reply.0.into() }
            }
            None | Some(Err(ProposeError::NotCommitted { .. })) => Fate::NotCommitted,
            Some(Err(_)) => return false,
        };
        group.history().sent[number].fate = fate;
        true
    }

    /// Returns `None` if the node has no client for the group.
    async fn send(
        &self,
        group: &RecordedGroup,
        proposal: Proposed,
    ) -> Option<Result<Committed<Encoded>, ProposeError>> {
        if self.task.is_fenced {
            return Some(self.leader.propose(proposal).await);
        }
        let client = match group.group.name.as_str() {
            FIRST => self.node.client(),
            name => self.node.groups(name).await.ok()?.group(self.leader.shard()),
        };
        Some(insist(&client, proposal).await)
    }
}
