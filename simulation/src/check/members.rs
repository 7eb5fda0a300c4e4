//! Checks the results that operators get, and the cluster's members at the end.

use lovebird_core::client::operator::OperatorError;
use lovebird_core::ports::transport::{Change, MembershipVersion, Standing, Status};

use super::{Checker, Invariant};

/// A membership change that the cluster has reported as done.
#[derive(Clone, Debug)]
pub(super) struct CompletedChange {
    change: Change,
    version: MembershipVersion,
}

impl CompletedChange {
    /// Returns `true` if the change has taken effect in the members that `status` lists.
    fn holds(&self, status: &Status) -> bool {
        let is_member = |node: &u64| status.members.iter().any(|member| member.id == *node);
        let votes = |node: &u64| status.voters().contains(node);
        match &self.change {
            Change::Add { node, standing: Standing::Learner, .. } => is_member(node),
            Change::Add { node, .. } | Change::Promote { node } => votes(node),
            Change::Remove { node } => !is_member(node),
            Change::Replace { old, node, .. } => is_member(node) && (old == node || !is_member(old)),
            Change::Move { .. } | Change::Voters { .. } | Change::Hold { .. } | Change::Release => true,
        }
    }
}

impl Checker {
    /// Records the result that an operator got for a request.
    pub(crate) fn on_operator_result(
        &self,
        kind: &'static str,
        change: Option<Change>,
        result: Result<Option<MembershipVersion>, OperatorError>,
    ) {
        let mut state = self.state();
        let outcome = match &result {
            Ok(_) => "done",
            Err(OperatorError::Refused(_)) => "refused",
            Err(_) => "unavailable",
        };
        *state.stats.changes.entry(format!("{kind}: {outcome}")).or_default() += 1;
        let detail = format!("{change:?}: {result:?}");
        state.record_event(
            crate::trace::EventKind::Fault { kind: format!("{kind}: {outcome}").into(), nodes: Vec::new() },
            |_| detail,
        );
        match (change, result) {
            (Some(Change::Hold { version }), Ok(_)) => state.on_hold(version),
            (Some(Change::Release), _) => {}
            (Some(change), Ok(Some(version))) => state.done.push(CompletedChange { change, version }),
            _ => {}
        }
    }

    /// Checks the members that the leader reports at the end of the run. If an operator was told that a change is done, this change must
    /// have taken effect.
    pub(crate) fn check_final_members(&self, status: &Status) {
        let mut state = self.state();
        for done in state.done.clone() {
            let version = status.version;
            let lost = version < Some(done.version) || (version == Some(done.version) && !done.holds(status));
            state.require(!lost, Invariant::Members, || {
                format!(
                    "a change of the members was reported as done, but does not hold at the end.\n\
                     change: {done:?}\nmembers: {status:?}"
                )
            });
        }
    }
}
