//! Tests how one of several surviving directories is chosen, and which data loss is reported.

use std::path::PathBuf;
use std::sync::Arc;

use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::entry::{Entry, EntryKind};
use lovebird_core::format::identity::{ClusterId, Membership};
use lovebird_core::format::versions::VersionEntry;
use lovebird_core::ports::metadata_store::{Metadata, MetadataStore, Run};
use lovebird_core::service::Model;
use lovebird_storage::rescue::{CompareError, Survey, compare, survey};
use lovebird_storage::{Disk, MemoryDisk, MetadataFile};

use super::support::*;

/// Returns the survey of a node whose log has these `entries`. The node knows that the entries up to `committed` are committed.
fn survey_of(node: u64, entries: Vec<Entry>, committed: u64) -> Survey {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let path = PathBuf::from(format!("/data/{node}"));
    let committed = entries.iter().map(Entry::id).find(|id| id.raft_index == committed);
    create_directory(&disk, &path, node, entries, committed);
    survey(&*disk, &path).unwrap()
}

#[test]
fn log_with_the_highest_last_term_wins_and_then_the_longest_log() {
    let short = survey_of(1, history(20), 10);
    let long = survey_of(2, history(30), 10);
    let late = survey_of(3, [history(19), vec![barrier(2, 20)]].concat(), 10);
    let chosen = |surveys: &[&Survey]| {
        let surveys: Vec<Survey> = surveys.iter().map(|survey| (*survey).clone()).collect();
        let comparison = compare(&surveys).unwrap();
        assert_eq!(comparison.node, surveys[comparison.chosen].identity.id);
        assert_eq!(comparison.directory, surveys[comparison.chosen].directory);
        comparison.node
    };
    assert_eq!(chosen(&[&short, &long]), raft_id(2));
    assert_eq!(chosen(&[&long, &short]), raft_id(2));
    assert_eq!(chosen(&[&long, &late]), raft_id(3), "a later term must win against a longer log");
    assert_eq!(chosen(&[&late, &short, &long]), raft_id(3));
    let equal = survey_of(3, history(30), 10);
    assert_eq!(chosen(&[&long, &equal]), raft_id(2));
    assert_eq!(chosen(&[&equal, &long]), raft_id(3), "the first of two equal logs must win");
}

#[test]
fn single_survivor_of_three_may_lack_acknowledged_records() {
    let comparison = compare(&[survey_of(2, history(30), 25)]).unwrap();
    assert!(!comparison.is_majority);
    assert_eq!(comparison.voters_present, [raft_id(2)].into());
    assert_eq!(comparison.voters_missing, [raft_id(1), raft_id(3)].into());
    assert_eq!(comparison.lost_from(), Some(25));
    assert_eq!(comparison.in_doubt(), Some(25..=29));
    assert_eq!(
        comparison.to_string(),
        "continue from /data/2, the directory of 2#22. Its log is the most up to date. It ends at entry 1:30 and log index 29. \
         Only 1 of 3 voters are here, which is no majority: acknowledged records from log index 25 on may be lost. \
         Records 25 to 29 may never have been acknowledged, and are kept"
    );
}

#[test]
fn surviving_majority_needs_no_rescue() {
    let comparison = compare(&[survey_of(2, history(30), 29), survey_of(3, history(28), 10)]).unwrap();
    assert!(comparison.is_majority);
    assert_eq!(comparison.lost_from(), None);
    assert!(
        comparison.to_string().contains("no rescue is needed: start them, and replace the others."),
        "{comparison}"
    );
    assert!(comparison.to_string().ends_with("Record 29 may never have been acknowledged, and is kept"));
    let everybody = [1, 2, 3].map(|node| survey_of(node, history(30), 29));
    assert!(compare(&everybody).unwrap().to_string().contains("is needed: start them. The log of"));
    let all = compare(&[survey_of(2, history(30), 30), survey_of(3, history(28), 10)]).unwrap();
    assert_eq!(all.in_doubt(), None);
    assert!(all.to_string().ends_with("All records of the chosen log were committed"), "{all}");
}

#[test]
fn records_that_any_survivor_knows_as_committed_are_not_in_doubt() {
    let comparison = compare(&[survey_of(2, history(30), 5), survey_of(3, history(28), 27)]).unwrap();
    assert_eq!((comparison.node, comparison.in_doubt()), (raft_id(2), Some(27..=29)));
}

#[test]
fn learners_do_not_count_for_a_majority() {
    let voters = |voters: &[u64], learners: &[u64]| {
        let mut entries = history(20);
        entries.push(membership(1, 21, &members(voters, learners)));
        [survey_of(2, entries.clone(), 5), survey_of(3, entries, 5)]
    };
    assert!(compare(&voters(&[2, 3, 4], &[1])).unwrap().is_majority);
    let comparison = compare(&voters(&[1, 3, 4], &[2])).unwrap();
    assert!(!comparison.is_majority);
    assert_eq!(comparison.voters_present, [raft_id(3)].into());
    assert!(
        !compare(&voters(&[1, 2, 3, 4], &[])).unwrap().is_majority,
        "two of four voters are not a majority"
    );
}

#[test]
fn a_joint_configuration_needs_a_majority_of_both_sets() {
    let joint = |second: &[u64]| {
        let second = second.iter().map(|node| raft_id(*node)).collect();
        let all = members(&[1, 2, 3, 4, 5], &[]);
        let voters = vec![[1, 2, 3].map(raft_id).into(), second];
        let mut entries = history(20);
        entries.push(membership(1, 21, &Membership { voters, ..all }));
        [survey_of(2, entries.clone(), 5), survey_of(3, entries, 5)]
    };
    assert!(!compare(&joint(&[3, 4, 5])).unwrap().is_majority);
    assert!(compare(&joint(&[2, 3, 4])).unwrap().is_majority);
}

#[test]
fn another_incarnation_of_a_voter_does_not_count() {
    let mut other = survey_of(3, history(30), 5);
    other.identity.id.incarnation += 1;
    assert!(!compare(&[survey_of(2, history(30), 5), other]).unwrap().is_majority);
}

#[test]
fn damaged_directory_is_neither_chosen_nor_counted() {
    let mut damaged = survey_of(3, history(30), 19);
    damaged.problems.push("it is damaged".to_owned());
    let comparison = compare(&[damaged.clone(), survey_of(2, history(20), 5)]).unwrap();
    assert_eq!((comparison.chosen, comparison.node), (1, raft_id(2)));
    assert_eq!(comparison.in_doubt(), Some(5..=19), "the commit points of a damaged directory may be wrong");
    assert_eq!(comparison.voters_missing, [raft_id(1), raft_id(3)].into());
    assert_eq!(compare(&[damaged]), Err(CompareError::Nothing));
    assert_eq!(compare(&[]), Err(CompareError::Nothing));
}

#[test]
fn unknown_membership_gives_no_majority() {
    let mut found = survey_of(2, history(20), 5);
    found.membership = Membership::default();
    assert!(!compare(&[found]).unwrap().is_majority);
}

#[test]
fn directories_that_do_not_belong_together_are_not_compared() {
    let (one, other) = (survey_of(2, history(20), 5), survey_of(3, history(20), 5));
    let mut cluster = other.clone();
    cluster.identity.cluster = ClusterId(7);
    let mut model = other.clone();
    model.identity.model = Model::PrimaryBackup;
    let mut copy = one.clone();
    copy.directory = "/backup/2".into();
    let mut begun = other;
    begun.unfinished = Some(NEW);
    for (other, words) in [
        (cluster, format!("belongs to the cluster 0000000000000007, and /data/2 to the cluster {}", old())),
        (model, "in the primary-backup model, and /data/2 in the state-machine model".to_owned()),
        (copy, "/backup/2 and /data/2 are both the directory of 2#22".to_owned()),
        (begun, "/data/3 has an unfinished rescue, as the new cluster 00000000feedbeef".to_owned()),
    ] {
        let error = compare(&[one.clone(), other]).unwrap_err().to_string();
        assert!(error.contains(&words), "{error}");
    }
}

#[test]
fn older_copy_or_diverged_node_does_not_count_as_a_voter() {
    let with_metadata = |node, metadata: Metadata| {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let path = PathBuf::from(format!("/data/{node}"));
        create_directory(&disk, &path, node, history(20), None);
        MetadataFile::new(disk.clone(), &path).save(&metadata).unwrap();
        survey(&*disk, &path).unwrap()
    };
    let [first, second] = [1, 2].map(|number| Run { number, token: 70 + number });
    let witness = with_metadata(1, Metadata { peers: [(raft_id(2), second)].into(), ..Metadata::default() });
    let beside_witness = |runs: &[Run], is_old_copy| {
        let metadata = Metadata { runs: runs.to_vec(), is_old_copy, ..Metadata::default() };
        compare(&[witness.clone(), with_metadata(2, metadata)]).unwrap()
    };
    assert_eq!(beside_witness(&[first, second], false).lost_from(), None);
    for copy in
        [beside_witness(&[first], false), beside_witness(&[], false), beside_witness(&[first, second], true)]
    {
        assert_eq!(copy.lost_from(), Some(1));
        assert!(copy.to_string().contains("2#22 is not counted"), "{copy}");
    }
    // A node whose first group has diverged cannot start. A node with another diverged group can.
    for (group, is_majority) in [(0, false), (7, true)] {
        let with_replica = |incarnation| {
            let (diverged, replicas) = ([(group, (22, 9))].into(), [(7, incarnation)].into());
            let metadata = Metadata { runs: vec![first, second], diverged, replicas, ..Metadata::default() };
            let mut survey = with_metadata(2, Metadata::default());
            survey.metadata = Some(metadata);
            compare(&[survey, witness.clone()]).unwrap()
        };
        assert_eq!(with_replica(23).diverged.is_empty(), group == 7, "a new replica has not diverged");
        let comparison = with_replica(22);
        assert_eq!((comparison.is_majority, comparison.chosen), (is_majority, 1));
        assert!(comparison.to_string().contains("The audit has stopped a replica of 2#22"), "{comparison}");
    }
}

#[test]
fn directory_of_another_cluster_with_the_same_name_is_not_compared() {
    let with_key = |node, cluster_key, committed| {
        let body = Bincode::encode(&VersionEntry { cluster_key, ..VersionEntry::default() }).unwrap();
        let mut version = Entry::new(EntryKind::Version, body.into());
        let header = &mut version.header;
        (header.term, header.raft_index, header.fence) = (1, 2, command(1, 2, 1).header.fence);
        survey_of(node, [history(1), vec![version]].concat(), committed)
    };
    assert!(matches!(compare(&[with_key(1, 7, 2), with_key(2, 8, 2)]), Err(CompareError::Namesakes { .. })));
    compare(&[with_key(1, 7, 2), with_key(2, 7, 2)]).unwrap();
    // A later leader may have replaced an uncommitted key.
    compare(&[with_key(1, 7, 2), with_key(2, 8, 1)]).unwrap();
}
