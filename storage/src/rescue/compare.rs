//! Compares the survivors of a cluster. Chooses the survivor for the rescue, and says which data may be lost. This module uses only the
//! surveys, not the disks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{ClusterId, GroupId, RaftId};
use lovebird_core::service::Model;
use thiserror::Error;

use super::compare_groups::{self, GroupComparison, Standing, describe};
use super::survey::Survey;

/// The chosen survivor, and the data that may be lost. Displayed as text, this value tells the operator what to do. The entries, log
/// indexes and voters in the fields belong to group 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// Position of the chosen survey in the input. The first survey has position 0.
    pub chosen: usize,
    /// Directory of the chosen survivor.
    pub directory: PathBuf,
    /// Id and incarnation of the chosen survivor.
    pub node: RaftId,
    /// Last entry of the chosen log.
    pub last: EntryId,
    /// Log index of the last record in the chosen log. 0 if there are no records.
    pub last_index: u64,
    /// The highest committed log index that any undamaged survivor knows.
    pub committed_index: u64,
    /// Voters whose directory was surveyed and is undamaged. The newest membership of any survivor says which nodes are voters.
    pub voters_present: BTreeSet<RaftId>,
    /// All other voters of that membership.
    pub voters_missing: BTreeSet<RaftId>,
    /// Nodes that do not count as present. The directory of such a node is an older copy, or its metadata file is damaged.
    pub not_counted: BTreeSet<RaftId>,
    /// Nodes with a replica that the audit has stopped. If that replica belongs to group 0 or to the directory, the node needs a repair, and
    /// does not count as present.
    pub diverged: BTreeSet<RaftId>,
    /// Whether `voters_present` are a majority. If they are, no acknowledged data is lost. These voters can elect a leader, so no rescue is
    /// necessary.
    pub is_majority: bool,
    /// The further groups that at least one usable survivor holds. A group that no survivor holds is lost, and is not listed.
    pub groups: BTreeMap<GroupId, GroupComparison>,
}

/// Whether the audit has stopped a replica of a group up to `last_group`. Ignores replicas that the node no longer holds.
fn has_diverged(survey: &Survey, last_group: GroupId) -> bool {
    let Some(metadata) = &survey.metadata else { return false };
    metadata.diverged.range(..=last_group).any(|(group, (incarnation, _))| {
        *group <= DIRECTORY_GROUP || metadata.replicas.get(group) == Some(incarnation)
    })
}

impl Comparison {
    /// Log indexes of the uncertain records at the end of the chosen log. Nobody knows whether these records were acknowledged. A rescue
    /// keeps them.
    pub fn in_doubt(&self) -> Option<RangeInclusive<u64>> {
        let range = self.committed_index + 1..=self.last_index;
        (!range.is_empty()).then_some(range)
    }

    /// The first log index at which an acknowledged record may be lost. `None` if no acknowledged record is lost.
    pub fn lost_from(&self) -> Option<u64> {
        (!self.is_majority).then_some(self.first_uncertain_index())
    }

    /// A later leader may have acknowledged other records at the log indexes of the uncertain records.
    fn first_uncertain_index(&self) -> u64 {
        self.committed_index.min(self.last_index) + 1
    }
}

/// Reason why surveys cannot be compared.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CompareError {
    /// No directory can be rescued.
    #[error(
        "none of these directories can be rescued: repair one, or start a new cluster from an exported snapshot"
    )]
    Nothing,
    /// Two directories belong to different clusters.
    #[error(
        "{} belongs to the cluster {cluster}, and {} to the cluster {other_cluster}: compare survivors of one cluster",
        directory.display(),
        other.display()
    )]
    Clusters {
        /// Path of the first directory.
        directory: PathBuf,
        /// Cluster of the first directory.
        cluster: ClusterId,
        /// Path of the other directory.
        other: PathBuf,
        /// The cluster of the other directory.
        other_cluster: ClusterId,
    },
    /// Two directories belong to different clusters that have the same name and the same initial members.
    #[error(
        "{} and {} belong to two different clusters with the same name: leave out the one from the other cluster",
        directory.display(),
        other.display()
    )]
    Namesakes {
        /// Path of the first directory.
        directory: PathBuf,
        /// Path of the other directory.
        other: PathBuf,
    },
    /// Two directories belong to services with different models. All nodes of a cluster have the same model, so one of the directories is
    /// from another cluster.
    #[error(
        "{} holds the log of a service in the {model} model, and {} in the {other_model} model: leave out the one from \
         another cluster",
        directory.display(),
        other.display()
    )]
    Models {
        /// Path of the first directory.
        directory: PathBuf,
        /// Model of the first directory.
        model: Model,
        /// Path of the other directory.
        other: PathBuf,
        /// The model of the other directory.
        other_model: Model,
    },
    /// One directory is a copy of another.
    #[error(
        "{} and {} are both the directory of {node}, so one is a copy: leave out the older one",
        directory.display(),
        other.display()
    )]
    Copies {
        /// Path of the first directory.
        directory: PathBuf,
        /// Path of the other directory.
        other: PathBuf,
        /// The node and the incarnation of both directories.
        node: RaftId,
    },
    /// One of the directories has an unfinished rescue. So the operator has already chosen this directory.
    #[error(
        "{} has an unfinished rescue, as the new cluster {cluster}: run that rescue again",
        directory.display()
    )]
    Unfinished {
        /// Path of the directory.
        directory: PathBuf,
        /// The new cluster id in this directory.
        cluster: ClusterId,
    },
}

/// Chooses the survey that lacks the fewest records, counted over group 0 and the groups of all names. Among equals, prefers the greatest
/// last entry in group 0: compares the terms first, and then the raft indexes. Then prefers the survivor that holds the most further groups,
/// and then the one that is behind in the fewest. Ignores directories that cannot be rescued.
///
/// # Errors
/// - If the surveys belong to different clusters or models.
/// - If one directory is a copy of another.
/// - If no directory can be rescued.
/// - If a rescue of one directory is unfinished.
pub fn compare(surveys: &[Survey]) -> Result<Comparison, CompareError> {
    check(surveys)?;
    let sound = surveys.iter().enumerate().filter(|(_, survey)| survey.is_usable());
    let ids = |may_vote: bool| {
        let selected = sound.clone().filter(|(_, survey)| is_current(survey, surveys) == may_vote);
        selected.map(|(_, survey)| survey.identity.id).collect::<BTreeSet<RaftId>>()
    };
    let diverged_up_to = |last_group: GroupId| -> BTreeSet<RaftId> {
        let selected = sound.clone().filter(|(_, survey)| has_diverged(survey, last_group));
        selected.map(|(_, survey)| survey.identity.id).collect()
    };
    let (here, not_counted) = (&ids(true) - &diverged_up_to(DIRECTORY_GROUP), ids(false));
    let diverged = diverged_up_to(GroupId::MAX);
    let groups = compare_groups::compare(surveys, &here);
    let newest = |at| groups.values().filter(|group| group.standing(at) == Standing::Newest).count();
    let ended = sound.clone().filter_map(|(at, survey)| Some((at, survey, survey.last?)));
    // If several surveys are equally good, choose the first of them. `max_by_key` would return the last of them, so the iterator is
    // reversed.
    let has_not_diverged = |survey: &Survey| !diverged.contains(&survey.identity.id);
    let rank = |(at, survey, last): &(usize, &Survey, EntryId)| {
        (*last, survey.groups.len(), newest(*at), has_not_diverged(survey))
    };
    let Some(latest) = ended.clone().rev().max_by_key(rank) else { return Err(CompareError::Nothing) };
    let (membership, last_index) = (&latest.1.membership, latest.1.last_index);
    let is_majority = membership.is_majority(|id| here.contains(&id));
    // Group 0 may be idle. Its longest log then belongs to the node that ran last, which may hold nothing else.
    let lacking = |survey: &Survey| {
        last_index.saturating_sub(survey.last_index) + compare_groups::lacking(survey, &groups, surveys)
    };
    let fullest = ended.rev().max_by_key(|candidate| (Reverse(lacking(candidate.1)), rank(candidate)));
    let (chosen, best, last) = fullest.filter(|_| !is_majority).unwrap_or(latest);
    // A damaged survivor may report an entry that no usable log contains, so ignore damaged survivors.
    let committed_index = sound.clone().map(|(_, survey)| survey.committed_index).max().unwrap_or(0);
    let voters: BTreeSet<RaftId> = membership.voters.iter().flatten().copied().collect();
    Ok(Comparison {
        chosen,
        directory: best.directory.clone(),
        node: best.identity.id,
        last,
        last_index: best.last_index,
        committed_index,
        voters_present: voters.intersection(&here).copied().collect(),
        voters_missing: voters.difference(&here).copied().collect(),
        not_counted,
        diverged,
        is_majority,
        groups,
    })
}

/// Whether the directory's metadata is readable, and no survey shows that the directory is an older copy.
fn is_current(survey: &Survey, all: &[Survey]) -> bool {
    let Some(own) = &survey.metadata else { return false };
    let mut witnesses = all.iter().filter_map(|other| other.metadata.as_ref());
    // A directory without runs is from release 0.1. If a peer has seen a run, the node has been upgraded since.
    let id = survey.identity.id;
    !own.is_old_copy
        && !witnesses.any(|witness| {
            witness.is_older_copy(id, &own.runs) || (own.runs.is_empty() && witness.peers.contains_key(&id))
        })
}

fn check(surveys: &[Survey]) -> Result<(), CompareError> {
    for (at, survey) in surveys.iter().enumerate() {
        let directory = survey.directory.clone();
        if let Some(cluster) = survey.unfinished {
            return Err(CompareError::Unfinished { directory, cluster });
        }
        for before in &surveys[..at] {
            let other = before.directory.clone();
            let (ours, theirs) = (&survey.identity, &before.identity);
            if ours.cluster != theirs.cluster {
                let (cluster, other_cluster) = (ours.cluster, theirs.cluster);
                return Err(CompareError::Clusters { directory, cluster, other, other_cluster });
            }
            if survey.cluster_key.zip(before.cluster_key).is_some_and(|(ours, theirs)| ours != theirs) {
                return Err(CompareError::Namesakes { directory, other });
            }
            if ours.model != theirs.model {
                let (model, other_model) = (ours.model, theirs.model);
                return Err(CompareError::Models { directory, model, other, other_model });
            }
            if ours.id == theirs.id {
                return Err(CompareError::Copies { directory, other, node: ours.id });
            }
        }
    }
    Ok(())
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.describe_first_group(f)?;
        if self.groups.is_empty() {
            return Ok(());
        }
        write!(
            f,
            ". This applies to group 0. The survivors hold {} further groups, and any others are lost",
            self.groups.len()
        )?;
        let sentence = "These groups have no majority here, so acknowledged records may be lost";
        describe(f, &self.groups, sentence, |group| !group.is_majority)?;
        for (standing, sentence) in [
            (
                Standing::Behind,
                "In these groups, a rescue of the chosen node loses entries that another survivor has",
            ),
            (
                Standing::Missing,
                "The chosen node does not hold these groups, so a rescue loses them completely",
            ),
        ] {
            describe(f, &self.groups, sentence, |group| group.standing(self.chosen) == standing)?;
        }
        Ok(())
    }
}

impl Comparison {
    fn describe_first_group(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Comparison { node, last, last_index, .. } = self;
        let (here, missing) = (self.voters_present.len(), self.voters_missing.len());
        let (all, directory) = (here + missing, self.directory.display());
        if self.is_majority {
            let rest = if missing > 0 { ", and replace the others" } else { "" };
            write!(
                f,
                "{here} of {all} voters are here, which is a majority. So no acknowledged data is lost and no \
                 rescue is needed: start them{rest}. The log of {node} in {directory} is the most up to date. It ends at entry \
                 {last} and log index {last_index}"
            )?;
        } else {
            let merit = match self.groups.is_empty() {
                true => "Its log is the most up to date. It",
                false => "It lacks the fewest records of all groups. Its log",
            };
            write!(
                f,
                "continue from {directory}, the directory of {node}. {merit} ends at entry {last} and log index \
                 {last_index}. Only {here} of {all} voters are here, which is no majority: acknowledged records from log index {} on \
                 may be lost",
                self.first_uncertain_index()
            )?;
        }
        for node in &self.not_counted {
            write!(
                f,
                ". {node} is not counted: its directory is an older copy, or its metadata file is damaged"
            )?;
        }
        for node in &self.diverged {
            write!(
                f,
                ". The audit has stopped a replica of {node}: its state may be wrong, and a rescue does not repair it. \
                 To let that replica serve anyway, use `Audit::Warn`"
            )?;
        }
        let Some(range) = self.in_doubt() else {
            return write!(f, ". All records of the chosen log were committed");
        };
        let (first, last) = range.into_inner();
        match first == last {
            true => write!(f, ". Record {first} may never have been acknowledged, and is kept"),
            false => {
                write!(f, ". Records {first} to {last} may never have been acknowledged, and are kept")
            }
        }
    }
}
