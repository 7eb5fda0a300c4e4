//! The task of each diary's leader. It reads by reference, and proposes fenced commands that name its term.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird_core::client::Committed;
use lovebird_core::client::{Answered, Positioned};
use lovebird_core::error::ProposeError;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::Leader;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use super::service::summary_of;
use super::{Action, Cause, Command, Diaries, InMemory};
use crate::check::Invariant;
use crate::world::true_time;

const PAUSE_MS_MAX: u64 = 800;

/// `first_group` is the id of the first group of the leader's name.
pub(super) async fn run(diaries: Arc<Diaries>, leader: Leader<InMemory>, first_group: GroupId) {
    let group = first_group + leader.shard();
    loop {
        let is_working = || diaries.leaders_work.load(Ordering::Relaxed);
        if is_working() {
            read(&diaries, &leader, group).await;
        }
        runtime::sleep(Duration::from_millis(runtime::random_u64() % PAUSE_MS_MAX)).await;
        if is_working() {
            propose(&diaries, &leader, group).await;
        }
    }
}

async fn read(diaries: &Diaries, leader: &Leader<InMemory>, group: GroupId) {
    let ticket = diaries.lives().ticket(group);
    let read = if diaries.plan.keeps_leases() { Read::Lease } else { Read::Linearizable };
    let Ok(Positioned { answer, position, .. }) = leader.read_any(read, summary_of).await else { return };
    diaries.checker.tally("reads by reference");
    diaries.judge(Invariant::Linearizable, group, |lives| {
        lives
            .on_answer(ticket, ticket.seen_index, &Answered { index: position.index(), answer })
            .map_err(|wrong| format!("a read by reference ({read:?}) {wrong}").into())
    });
}

async fn propose(diaries: &Diaries, leader: &Leader<InMemory>, group: GroupId) {
    let cause = Cause::Client(diaries.lives().next_number());
    let ticket = diaries.lives().on_send(group, cause, true_time());
    match leader
        .propose(Command { cause, action: Action::NeedTerm(leader.term()), text: String::new() })
        .await
    {
        Ok(Committed { index, reply }) => {
            let committed = Committed { index, reply: reply.row };
            diaries.checker.tally("commands of leaders");
            diaries.judge(Invariant::AcknowledgedIsKept, group, |lives| {
                lives.on_reply(ticket, cause, &committed)
            });
        }
        Err(ProposeError::NotCommitted { .. }) => {
            diaries.judge(Invariant::RefusedIsGone, group, |lives| lives.on_refusal(ticket, cause));
        }
        Err(_) => {}
    }
}
