//! Decides which replicas are independent witnesses after a difference has been found. This is invariant 4 of the [audit](super).
//!
//! A witness does not count if it may have got its state from the damaged replica. That is so in two cases:
//!
//! - The witness has received a snapshot that covers the disputed record. It has then not applied this record itself.
//! - The witness has received a leader's snapshot since the difference was found. That snapshot may hold damage that showed only later.
//!
//! A snapshot that the witness has written itself does no harm. The witness stores what it has received, and the disputing replica
//! stores its dispute. So a restart forgets nothing. A snapshot that a leader has fetched counts as received when the node starts from it,
//! or from its own snapshot of the same record.

use std::collections::BTreeMap;

use super::inquiry::WARNING_TIME;
use super::{Audited, Auditor, State, alarm_subject};
use crate::format::identity::RaftId;
use crate::ports::metadata_store::{Dispute, Metadata};
use crate::ports::runtime::{self, lock};
use crate::ports::transport::Testimony;

/// What a replica knew when it found its first difference.
#[derive(Clone)]
pub(super) struct FirstDifference {
    /// The log index of the difference.
    index: u64,
    /// See [`Dispute::harmless_until`].
    harmless_until: BTreeMap<RaftId, u64>,
}

impl State {
    /// Remembers the first difference, with those answers to its first poll that have the digest. Later calls have no effect.
    pub(super) fn note_difference<'a>(
        &mut self,
        index: u64,
        answers: impl Iterator<Item = (RaftId, &'a Testimony)>,
    ) {
        self.first_difference.get_or_insert_with(|| {
            let earlier = self.cursors.iter().map(|(id, cursor)| (*id, cursor.harmless_until));
            let harmless_until =
                earlier.chain(answers.map(|(id, testimony)| (id, testimony.received_at))).collect();
            FirstDifference { index, harmless_until }
        });
    }

    /// Whether `witness` may have got its state from a replica that differs from the replica `own`.
    pub(super) fn may_be_copy(&self, own: RaftId, witness: RaftId, testimony: &Testimony) -> bool {
        let may_be_copy = |first: &FirstDifference| {
            testimony.received_at >= first.index
                || testimony.received_at > first.harmless_until.get(&witness).copied().unwrap_or(0)
        };
        // A replica that independent witnesses have outvoted is damaged. So it needs no protection from copies.
        !self.findings.iter().any(|finding| finding.divergence.outvoted.contains(&own.node))
            && self.first_difference.as_ref().is_some_and(may_be_copy)
    }
}

impl Auditor {
    /// Stores that this replica differs from `other`, and that no majority has decided. Only the first such difference counts.
    pub(super) async fn store_dispute(&self, audited: &Audited, other: RaftId, index: u64) {
        if self.stored_dispute(audited).is_none() {
            let (group, incarnation, build) = (audited.group, audited.id.incarnation, audited.build);
            let first = lock(&audited.state).first_difference.clone();
            let harmless_until = first.map(|first| first.harmless_until).unwrap_or_default();
            let dispute = Dispute { incarnation, build, other, index, harmless_until };
            self.store(move |metadata| _ = metadata.disputes.insert(group, dispute)).await;
        }
    }

    /// Removes the stored dispute if `is_settled` returns true for the other replica.
    pub(super) async fn end_dispute(&self, audited: &Audited, is_settled: impl Fn(RaftId) -> bool) {
        if let Some(Dispute { other, .. }) =
            self.stored_dispute(audited).filter(|dispute| is_settled(dispute.other))
        {
            let group = audited.group;
            audited.replica.telemetry().end_alarm(&earlier_run_subject(other));
            self.store(move |metadata| _ = metadata.disputes.remove(&group)).await;
        }
    }

    /// Restores the dispute of an earlier run. Forgets differences with replicas that have left the group.
    pub(super) async fn review_disputes(&self, audited: &Audited) {
        let is_gone = |other: RaftId| {
            let members = audited.consensus.membership().members;
            !members.is_empty() && !members.contains_key(&other)
        };
        self.end_dispute(audited, is_gone).await;
        let (stored, telemetry) = (self.stored_dispute(audited), audited.replica.telemetry());
        let state = &mut *lock(&audited.state);
        for finding in state.findings.extract_if(.., |finding| is_gone(finding.comparison.to)) {
            telemetry.end_alarm(&alarm_subject(finding.comparison.to));
        }
        match stored {
            Some(Dispute { other, index, harmless_until, .. }) if state.first_difference.is_none() => {
                state.first_difference = Some(FirstDifference { index, harmless_until });
                let text = format!(
                    "before this restart, node {} differed from node {} at log index {index}, and no majority has decided: \
                     make the sound node the leader, and then replace the damaged one",
                    audited.id.node, other.node
                );
                telemetry.raise_alarm(&earlier_run_subject(other), text, WARNING_TIME);
            }
            None if state.findings.is_empty() => state.first_difference = None,
            _ => {}
        }
    }

    /// A dispute ends with a new build, because that is the cure for an `apply` that is not deterministic.
    fn stored_dispute(&self, audited: &Audited) -> Option<Dispute> {
        let own = (audited.id.incarnation, audited.build);
        self.metadata
            .get()
            .disputes
            .get(&audited.group)
            .filter(|dispute| (dispute.incarnation, dispute.build) == own)
            .cloned()
    }

    /// Changes the metadata. A slow disk must not hold up the audit, so the write may continue after this call.
    pub(super) async fn store(&self, change: impl FnOnce(&mut Metadata) + Send + 'static) {
        if let Ok(Err(error)) = runtime::timeout(self.election, self.metadata.change(change)).await {
            crate::throttled!(error, %error, "cannot store a result of the audit, so a restart of this node would forget it");
        }
    }
}

fn earlier_run_subject(other: RaftId) -> String {
    format!("earlier dispute with {other}")
}
