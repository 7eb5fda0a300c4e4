//! Checks a cluster with many groups. Each further group has a checker of its own, so all invariants hold for each group. Such a checker
//! passes its events and violations to the checker of group 0, which describes the whole run.

use std::sync::Arc;

use lovebird_core::format::directory::{DIRECTORY_GROUP, Directory};
use lovebird_core::format::identity::GroupId;

use super::{Checker, Invariant, Retention, State};
use crate::service::ProposalId;

/// Each group numbers its operations from its id times this number. So the numbers are unique in the whole run.
const OPERATIONS_PER_GROUP: u64 = 1_000_000;

impl State {
    /// Checks that a client has sent a command to this group.
    pub(super) fn check_own_record(&mut self, node: u64, index: u64, name: ProposalId) {
        let has_neighbours = self.whole_run.is_some() || !self.further.is_empty();
        if has_neighbours && !self.commands.contains_key(&name) {
            let message = format!(
                "node {node} applied {name} at log index {index}, but no client has sent it to this group"
            );
            self.report(Invariant::OwnRecords, vec![node], message);
        }
    }
}

impl Checker {
    /// Creates the checker of a further group. Call this on the checker of group 0, after [`Checker::start`].
    pub(crate) fn add_group(&self, group: GroupId) {
        let mut state = self.state();
        let further =
            Checker { group, ..Checker::new(state.formatters, state.initial_digest, Retention::Stats) };
        let mut own = further.state();
        (own.start, own.operations) = (state.start, u64::from(group) * OPERATIONS_PER_GROUP);
        own.whole_run = Some((group, Arc::downgrade(&self.state)));
        drop(own);
        state.further.insert(group, further);
    }

    /// The group that this checker checks.
    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    /// The checker of a group. Call this on the checker of group 0.
    ///
    /// # Panics
    /// Panics if the run has no such group.
    pub(crate) fn of_group(&self, group: GroupId) -> Checker {
        if group == 0 {
            return self.clone();
        }
        let further = self.state().further.get(&group).cloned();
        further.unwrap_or_else(|| panic!("the plan uses group {group}, but has no such group"))
    }

    /// The checkers of all further groups, including the directory.
    pub(crate) fn further(&self) -> Vec<Checker> {
        self.state().further.values().cloned().collect()
    }

    /// Checks that all nodes have the same directory at the same index. Call this on the checker of group 0.
    pub(crate) fn on_directory(&self, node: u64, directory: Directory) {
        let checker = self.of_group(DIRECTORY_GROUP);
        let mut state = checker.state();
        let Some(first) = state.directories.get(&directory.index) else {
            state.directories.insert(directory.index, directory);
            return;
        };
        if *first != directory {
            let message = format!(
                "node {node} has another directory than an earlier replica.\nnode {node}: {directory:?}\nearlier: {first:?}"
            );
            if state.diverged.insert(node) {
                state.report(Invariant::EqualStates, vec![node], message);
            }
        }
    }
}
