//! Compares the further groups of the survivors. A rescue continues with one survivor, so it loses what only the others have.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use lovebird_core::collections::CollectMap;
use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{GroupId, RaftId};

use super::survey::Survey;

/// Maximum number of groups that a sentence lists.
const LISTED_GROUPS_MAX: usize = 10;

/// One further group on all survivors that can be rescued. A *position* is the position of a survey in the input of
/// [`compare`](super::compare()).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupComparison {
    /// The survivors that hold the group: the position of each, and its last entry.
    pub holders: BTreeMap<usize, EntryId>,
    /// Position of the first survivor with the greatest last entry.
    pub best: usize,
    /// Whether the holders are a majority of the group's voters. If they are, the group can continue without a rescue.
    pub is_majority: bool,
}

impl GroupComparison {
    /// Says what the survivor at `position` has of this group.
    pub fn standing(&self, position: usize) -> Standing {
        match self.holders.get(&position) {
            None => Standing::Missing,
            Some(last) if Some(last) < self.holders.get(&self.best) => Standing::Behind,
            Some(_) => Standing::Newest,
        }
    }
}

/// What one survivor has of a group, compared with the other survivors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// No survivor has a more recent log. Only the lost nodes may have had more.
    Newest,
    /// Another survivor has a more recent log. A rescue of this survivor may lose acknowledged records that the other one has.
    Behind,
    /// The survivor does not hold the group. A rescue of this survivor loses the whole group.
    Missing,
}

/// Compares each group that a usable survivor holds. `voting` contains the nodes that count for a majority.
pub(super) fn compare(surveys: &[Survey], voting: &BTreeSet<RaftId>) -> BTreeMap<GroupId, GroupComparison> {
    let sound = || surveys.iter().enumerate().filter(|(_, survey)| survey.is_usable());
    let groups: BTreeSet<GroupId> = sound().flat_map(|(_, survey)| survey.groups.keys().copied()).collect();
    let compare_group = |group: GroupId| {
        let holders: BTreeMap<usize, EntryId> =
            sound().filter_map(|(at, survey)| Some((at, survey.groups.get(&group)?.last?))).collect_map();
        let (&best, _) = holders.iter().rev().max_by_key(|(_, last)| **last)?;
        let is_here = |id| {
            let holds =
                |survey: &Survey| voting.contains(&survey.identity.id) && survey.groups[&group].replica == id;
            holders.keys().any(|at| holds(&surveys[*at]))
        };
        let is_majority = surveys[best].groups[&group].membership.is_majority(is_here);
        Some((group, GroupComparison { holders, best, is_majority }))
    };
    groups.into_iter().filter_map(compare_group).collect_map()
}

/// Counts the records of named groups that another survivor has, and this one lacks.
pub(super) fn lacking(survey: &Survey, groups: &BTreeMap<GroupId, GroupComparison>, all: &[Survey]) -> u64 {
    let held = |survey: &Survey, id| survey.groups.get(id).map_or(0, |group| group.last_index);
    groups
        .range(DIRECTORY_GROUP + 1..)
        .map(|(id, group)| held(&all[group.best], id).saturating_sub(held(survey, id)))
        .sum()
}

/// Writes a sentence about the selected groups, unless there are none.
pub(super) fn describe(
    f: &mut fmt::Formatter<'_>,
    groups: &BTreeMap<GroupId, GroupComparison>,
    sentence: &str,
    select: impl Fn(&GroupComparison) -> bool,
) -> fmt::Result {
    let ids: Vec<String> =
        groups.iter().filter(|(_, group)| select(group)).map(|(id, _)| id.to_string()).collect();
    match ids.len() {
        0 => Ok(()),
        1..=LISTED_GROUPS_MAX => write!(f, ". {sentence}: {}", ids.join(", ")),
        all => write!(
            f,
            ". {sentence}: {} and {} more",
            ids[..LISTED_GROUPS_MAX].join(", "),
            all - LISTED_GROUPS_MAX
        ),
    }
}
