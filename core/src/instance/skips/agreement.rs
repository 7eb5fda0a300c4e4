//! Makes the calls with which the members agree on a skip.

use std::io;

use super::REPLY_TIMEOUT;
use super::case::{Authority, Case, Finding, Hindrance, Source, Testimonies};
use crate::format::entry::EntryKind;
use crate::format::identity::{Membership, RaftId};
use crate::format::link::LinkId;
use crate::format::record::records_in;
use crate::format::skip::{RecordId, Verdict};
use crate::format::versions::SURVIVAL_VERSION;
use crate::instance::Instance;
use crate::ports::runtime::{self, join_all};
use crate::ports::transport::calls;
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::skips::{Demand, Inquiry, Testimony};
use crate::replica::guard::Gate;

impl Instance {
    /// Runs `work` on a thread that may wait for the disk. It also gets the log index of the last record in the store.
    pub(crate) async fn at_gate<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Gate, u64) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let replica = self.replica.clone();
        let result = runtime::blocking(move || {
            work(replica.gate(), replica.store().map_or(0, |store| store.head().last.index))
        })
        .await;
        result.inspect_err(|error| crate::throttled!(error, %error, "cannot write to the folder `skips`"))
    }

    /// Skips the record before which this replica waits, at an operator's request.
    pub(crate) async fn skip(&self, index: u64, accepts_risk: bool) -> Result<(), Refusal> {
        let case = self.case_at(index).await;
        let failed = self.replica.gate().failed_records();
        let Some(case) = case else {
            let node = self.identity.id.node;
            return match failed.last() {
                _ if failed.iter().any(|record| record.index == index && record.is_skipped) => Ok(()),
                _ if self.replica.gate().has_forgotten(index) => Err(Refusal::permanent(format!(
                    "record {index} was applied or skipped long ago, and no log has it any more"
                ))),
                _ if index <= self.replica.reached() => {
                    Err(Refusal::permanent(Hindrance::Passed(node).to_string()))
                }
                Some(other) if !other.is_skipped => Err(Refusal::temporary(format!(
                    "node {node} waits before record {} instead",
                    other.index
                ))),
                _ => Err(Refusal::temporary(format!("record {index} has not failed on node {node}"))),
            };
        };
        let authority = if accepts_risk { Authority::OperatorAtRisk } else { Authority::Operator };
        self.agree(&case, authority).await.map_err(|hindrance| Refusal::permanent(hindrance.to_string()))
    }

    /// Describes the record `index`, if the replica waits before it.
    pub(super) async fn case_at(&self, index: u64) -> Option<Case> {
        self.replica.gate().stall().filter(|stall| stall.index == index)?;
        let position = self.replica.position();
        let raft_index = position.last?.raft_index + 1;
        let log = self.log.clone();
        let entry = runtime::blocking(move || log.read(raft_index..raft_index + 1, 0)).await.ok()?.pop()?;
        // The replica may have moved on between the two looks.
        if entry.header.raft_index != raft_index || entry.header.first_index == 0 {
            return None;
        }
        let record =
            records_in(&entry.body).nth(index.checked_sub(entry.header.first_index)? as usize)?.ok()?;
        let versions = position.version_entry.versions;
        let source = match entry.header.kind {
            // The leader writes nothing after a wake until it is applied. So no outcome of a primary depends on it.
            EntryKind::Wake if record.payload.is_empty() && versions.allow_single_timers() => Source::Client,
            EntryKind::Wake => Source::Timer,
            EntryKind::Outcomes => Source::Primary,
            _ if LinkId::of(record.number).is_some() => Source::Link,
            _ => Source::Client,
        };
        Some(Case {
            record: RecordId::of(&entry.header, index),
            raft_index,
            source,
            has_taken_effect: self.replica.gate().is_settled(index),
            allows_skips: versions.library >= SURVIVAL_VERSION,
            members_then: position.membership,
            members_now: self.consensus.membership(),
        })
    }

    /// Makes one attempt to skip a record.
    pub(super) async fn agree(&self, case: &Case, authority: Authority) -> Result<(), Hindrance> {
        // A promise keeps even a corrected build from running the record. So nobody promises unless all are able to.
        let mut finding = case.judge(&self.inquire(case, Demand::Nothing).await, authority)?;
        if let Finding::Skippable(_) = finding {
            finding = case.judge_promises(&self.inquire(case, authority.demand()).await, authority)?;
        }
        let record = case.record;
        let (Finding::Skipped(verdict) | Finding::Skippable(verdict)) = finding.clone();
        match self.at_gate(move |gate, stored| gate.take_verdict(record, verdict, stored)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(Hindrance::Undecided),
            Err(_) => return Err(Hindrance::Disk),
        }
        if let Finding::Skippable(verdict) = finding {
            crate::sometimes!("the members agree to skip a record");
            let others = case.members_now.members.keys().filter(|id| **id != self.identity.id);
            let telling: Vec<_> =
                others.map(|id| self.tell(*id, &case.members_now, record, verdict.clone())).collect();
            join_all(telling).await;
        }
        Ok(())
    }

    async fn inquire(&self, case: &Case, demand: Demand) -> Testimonies {
        let inquiry = Inquiry { record: case.record, raft_index: case.raft_index, demand };
        let asking = case.witnesses().into_iter().map(|id| async move {
            if id == self.identity.id {
                return Some((id, self.testify(inquiry).await?));
            }
            let members = if case.members_now.members.contains_key(&id) {
                &case.members_now
            } else {
                &case.members_then
            };
            let member = self.peers.endpoint_of(id, members);
            let call = calls::testify(&*member, self.peers.route(id), inquiry);
            let answer = self.peers.in_time(id, REPLY_TIMEOUT, call).await.ok().and_then(Result::ok);
            if answer.is_none() {
                self.peers.report_failure(id);
            }
            // The state of a suspect is about to be replaced. So what it has applied does not bind the others.
            let is_void = |said: &Testimony| *said == Testimony::Passed && self.replica.gate().suspects(id);
            Some((id, answer.filter(|said| !is_void(said))?))
        });
        join_all(asking).await.into_iter().flatten().collect()
    }

    /// This replica's own testimony. It has none until its peers have confirmed that its directory is no older copy.
    pub(crate) async fn testify(&self, inquiry: Inquiry) -> Option<Testimony> {
        self.formation.takes_part().then_some(())?;
        let mut testimony = self.at_gate(move |gate, stored| gate.testify(inquiry, stored)).await.ok()??;
        // A failure on a state that has diverged says nothing about the record.
        if let Testimony::Open { failure, .. } = &mut testimony
            && self.replica.is_suspended()
        {
            *failure = None;
        }
        Some(testimony)
    }

    /// Returns whether the member has confirmed the verdict.
    pub(super) async fn tell(
        &self,
        id: RaftId,
        members: &Membership,
        record: RecordId,
        verdict: Verdict,
    ) -> bool {
        let member = self.peers.endpoint_of(id, members);
        let call = calls::take_verdict(&*member, self.peers.route(id), record, verdict);
        matches!(self.peers.in_time(id, REPLY_TIMEOUT, call).await, Ok(Ok(())))
    }
}
