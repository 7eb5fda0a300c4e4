//! Describes the further groups for `rescue`. The groups appear by id, because only a running node can read their names.

use std::path::Path;
use std::sync::Arc;

use lovebird::shards::GroupId;
use lovebird::shards::directory::DIRECTORY_GROUP;
use lovebird_core::node::groups::read_directory;
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::rescue::{Comparison, GroupComparison, Standing, StoredHistory};
use serde::Serialize;

use crate::render;

/// The groups of one survivor, compared with those of the other survivors.
#[derive(Serialize)]
pub(super) struct Holdings {
    newest: Vec<GroupId>,
    behind: Vec<GroupId>,
    missing: Vec<GroupId>,
}

impl Holdings {
    /// `None` if no survivor has further groups.
    pub(super) fn of(comparison: &Comparison, position: usize) -> Option<Holdings> {
        let [newest, behind, missing] = [Standing::Newest, Standing::Behind, Standing::Missing]
            .map(|standing| select(comparison, |group| group.standing(position) == standing));
        (!comparison.groups.is_empty()).then_some(Holdings { newest, behind, missing })
    }

    /// Lines that continue the description of the survivor's directory.
    pub(super) fn text(&self) -> String {
        let kinds = [("holds", &self.newest), ("behind in", &self.behind), ("lacks", &self.missing)];
        let line = |(verb, groups): (&str, &Vec<GroupId>)| {
            let count = render::count(groups.len() as u64, "group");
            format!("\n  {verb:9}  {count}, by id: {}", render::ranges(groups))
        };
        kinds.into_iter().filter(|(_, groups)| !groups.is_empty()).map(line).collect()
    }
}

/// Leaves out the groups that the survivor in `data` knows to be deleted: they are no loss. Keeps all if its files cannot be read.
pub(super) fn without_deleted(mut groups: Vec<GroupId>, data: &Path) -> Vec<GroupId> {
    if !groups.is_empty()
        && let Ok(stored) = StoredHistory::open(Arc::new(ReadOnlyDisk), data)
        && let Ok(Some(past)) = stored.past(DIRECTORY_GROUP)
        && let Ok(directory) = read_directory(Arc::new(past))
    {
        groups.retain(|group| directory.deleted_name_of(*group).is_none());
    }
    groups
}

/// The further groups in which acknowledged data is lost or may be lost.
#[derive(Serialize)]
pub(super) struct GroupLosses {
    without_majority: Vec<GroupId>,
    /// The groups that no survivor holds. Groups above the highest id of any survivor are missing here, because no survivor shows them.
    on_no_survivor: Vec<GroupId>,
    /// The groups that a rescue of the chosen survivor loses completely.
    lost_in_rescue: Vec<GroupId>,
}

impl GroupLosses {
    /// `None` if no survivor has further groups.
    pub(super) fn of(comparison: &Comparison) -> Option<GroupLosses> {
        let ids = DIRECTORY_GROUP..=*comparison.groups.keys().next_back()?;
        let standing =
            |id: &GroupId| comparison.groups.get(id).map(|group| group.standing(comparison.chosen));
        let lost = ids.filter(|id| standing(id).is_none_or(|is| is == Standing::Missing)).collect();
        let lost = without_deleted(lost, &comparison.directory);
        Some(GroupLosses {
            without_majority: select(comparison, |group| !group.is_majority),
            on_no_survivor: lost.iter().copied().filter(|id| standing(id).is_none()).collect(),
            lost_in_rescue: lost,
        })
    }

    /// Sentences that continue the verdict.
    pub(super) fn advice(&self, comparison: &Comparison) -> String {
        let gone = match self.on_no_survivor.is_empty() {
            true => String::new(),
            false => format!(". No survivor holds these groups: {}", render::ranges(&self.on_no_survivor)),
        };
        match comparison.is_majority {
            true => format!(
                "{gone}. After the start, `lovebird groups` shows which groups cannot continue without the lost nodes, and `lovebird groups revive` \
                 lets them continue from their last replicas"
            ),
            false => gone,
        }
    }
}

fn select(comparison: &Comparison, is_wanted: impl Fn(&GroupComparison) -> bool) -> Vec<GroupId> {
    comparison.groups.iter().filter(|(_, group)| is_wanted(group)).map(|(id, _)| *id).collect()
}
