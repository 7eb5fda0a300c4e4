//! Decides which replicas are independent witnesses after a difference has been found. This is invariant 4 of the [audit](super).
//!
//! A replica that loads a snapshot may get it from a damaged leader. Nobody can tell afterwards whose snapshot it was. So once a replica
//! knows of a difference, it counts only those replicas that have loaded no snapshot since it last knew them to be sound.

use std::collections::BTreeMap;

use super::inquiry::WARNING_TIME;
use super::{Auditor, State, alarm_subject};
use crate::format::identity::RaftId;
use crate::node::handler::Handler;
use crate::ports::metadata_store::{Dispute, Metadata};
use crate::ports::runtime::{self, lock};

/// For each replica, the highest log index at which it may have loaded a snapshot and still counts. 0 for all others.
pub(super) type Witnesses = BTreeMap<RaftId, u64>;

impl State {
    /// Called with the answers to each poll: the log index at which each replica has loaded its last snapshot.
    pub(super) fn note_witnesses(&mut self, answers: impl Iterator<Item = (RaftId, u64)>) {
        self.witnesses.get_or_insert_with(|| {
            let mut witnesses: Witnesses =
                self.cursors.iter().map(|(id, cursor)| (*id, cursor.agreed)).collect();
            for (id, restored_at) in answers {
                let trusted = witnesses.entry(id).or_default();
                *trusted = restored_at.max(*trusted);
            }
            witnesses
        });
    }

    /// Whether `witness` may have got its state from a replica that differs from the replica `own`.
    pub(super) fn may_be_copy(&self, own: RaftId, witness: RaftId, restored_at: u64) -> bool {
        // Once this replica was outvoted, nothing speaks for it any more.
        !self.findings.iter().any(|finding| finding.divergence.outvoted.contains(&own.node))
            && self
                .witnesses
                .as_ref()
                .is_some_and(|all| restored_at > all.get(&witness).copied().unwrap_or(0))
    }
}

impl Auditor {
    /// Stores that this replica differs from `other`, and that no majority has decided. Only the first such difference counts.
    pub(super) async fn store_dispute(&self, handler: &Handler, other: RaftId, index: u64) {
        if self.stored_dispute(handler).is_none() {
            let (group, incarnation, build) =
                (handler.group, handler.identity.id.incarnation, handler.audit.build);
            self.store(move |metadata| {
                _ = metadata.disputes.insert(group, Dispute { incarnation, build, other, index })
            })
            .await;
        }
    }

    /// Takes over the dispute of an earlier run, and forgets the differences from replicas that are no members any more. So replacing the
    /// odd replica ends the warnings.
    pub(super) async fn review_disputes(&self, handler: &Handler) {
        let stored = self.stored_dispute(handler);
        let is_gone = |other: RaftId| {
            let members = handler.consensus.membership().members;
            !members.is_empty() && !members.contains_key(&other)
        };
        let telemetry = handler.replica.telemetry();
        {
            let state = &mut *lock(&handler.audit.state);
            for finding in state.findings.extract_if(.., |finding| is_gone(finding.comparison.to)) {
                telemetry.end_alarm(&alarm_subject(finding.comparison.to));
            }
            match stored.filter(|dispute| !is_gone(dispute.other)) {
                Some(Dispute { other, index, .. }) if state.witnesses.is_none() => {
                    // The replica no longer knows who was sound.
                    state.witnesses = Some(Witnesses::new());
                    let text = format!(
                        "before its start, node {} differed from node {} at log index {index}, and no majority has decided: \
                         find out which one is wrong, and replace it",
                        handler.identity.id.node, other.node
                    );
                    telemetry.raise_alarm(&alarm_subject(other), text, WARNING_TIME);
                }
                None if state.findings.is_empty() => state.witnesses = None,
                _ => {}
            }
        }
        if let Some(Dispute { other, .. }) = stored.filter(|dispute| is_gone(dispute.other)) {
            let group = handler.group;
            telemetry.end_alarm(&alarm_subject(other));
            self.store(move |metadata| _ = metadata.disputes.remove(&group)).await;
        }
    }

    /// A dispute ends with a new build, because that is the cure for an `apply` that is not deterministic.
    fn stored_dispute(&self, handler: &Handler) -> Option<Dispute> {
        let own = (handler.identity.id.incarnation, handler.audit.build);
        self.metadata
            .get()
            .disputes
            .get(&handler.group)
            .copied()
            .filter(|dispute| (dispute.incarnation, dispute.build) == own)
    }

    /// Changes the metadata. A slow disk must not hold up the audit, so the write may continue after this call.
    pub(super) async fn store(&self, change: impl FnOnce(&mut Metadata) + Send + 'static) {
        if let Ok(Err(error)) = runtime::timeout(self.election, self.metadata.change(change)).await {
            crate::throttled!(error, %error, "cannot store a result of the audit, so a restart of this node would forget it");
        }
    }
}
