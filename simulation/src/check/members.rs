//! Checks the results that operators get, and the cluster's members at the end.

use lovebird_core::client::operator::OperatorError;
use lovebird_core::ports::transport::{Change, MembershipVersion, Standing, Status};

use super::{Checker, Invariant};

/// A membership change that the cluster has reported as done.
#[derive(Clone, Debug)]
pub(super) struct Done {
    change: Change,
    version: MembershipVersion,
}

impl Done {
    /// Returns `true` if the change has taken effect in the members that `status` lists.
    fn holds(&self, status: &Status) -> bool {
        let is_member = |node: &u64| status.members.iter().any(|member| member.id == *node);
        let votes = |node: &u64| status.voters().contains(node);
        match &self.change {
            Change::Add { node, standing: Standing::Learner, .. } => is_member(node),
            Change::Add { node, .. } | Change::Promote { node } => votes(node),
            Change::Remove { node } => !is_member(node),
            Change::Replace { old, node, .. } => is_member(node) && (old == node || !is_member(old)),
            Change::Move { .. } | Change::Voters { .. } => true,
        }
    }
}

impl Checker {
    /// Records the result that an operator got for a request.
    pub(crate) fn operated_on(
        &self,
        kind: &'static str,
        change: Option<Change>,
        told: Result<Option<MembershipVersion>, OperatorError>,
    ) {
        let mut seen = self.seen();
        let outcome = match &told {
            Ok(_) => "done",
            Err(OperatorError::Refused(_)) => "refused",
            Err(OperatorError::Unavailable(_)) => "unavailable",
        };
        *seen.tally.changes.entry(format!("{kind}: {outcome}")).or_default() += 1;
        let detail = format!("{change:?}: {told:?}");
        seen.note(
            crate::trace::What::Fault { kind: format!("{kind}: {outcome}").into(), nodes: Vec::new() },
            |_| detail,
        );
        if let (Some(change), Ok(Some(version))) = (change, told) {
            seen.done.push(Done { change, version });
        }
    }

    /// Checks the members that the leader reports at the end of the run. If an operator was told that a change is done, this change must
    /// have taken effect.
    pub(crate) fn members_at_rest(&self, status: &Status) {
        let mut seen = self.seen();
        for done in seen.done.clone() {
            let version = status.version;
            let lost = version < Some(done.version) || (version == Some(done.version) && !done.holds(status));
            seen.demand(!lost, Invariant::Members, || {
                format!("{done:?} was reported as done, but the members at the end are {status:?}")
            });
        }
    }
}
