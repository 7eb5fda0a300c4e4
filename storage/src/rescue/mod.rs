//! Tools for an operator whose cluster cannot continue without help. They work on the disks of stopped nodes.
//!
//! # If the quorum is lost permanently
//!
//! If too many disks are lost, the remaining voters are not a majority and can never elect a leader. A remaining node with an undamaged
//! disk is called a survivor. [`survey`] reports the content of a survivor's directory. If there are several survivors, [`compare`] chooses
//! one of them and says which data may be lost. [`rescue`] then makes the chosen node the only member of the cluster. For this, [`rescue`]
//! appends one entry to the node's log, as if the cluster had removed all other members. The operator then starts the node on this
//! directory as usual, and the node elects itself. After that, the operator adds new nodes with empty directories.
//!
//! If directories are damaged, or if no single one has the best log of each group, [`Join`] builds one directory from all of them.
//!
//! # To start a cluster from a snapshot
//!
//! An exported snapshot is a file with all data that a replica needs. [`import`] creates a data directory from this file. The node of the
//! directory is the only member of a new cluster. The new cluster begins with the state and the sessions of the snapshot. Its first record
//! gets the log index after the snapshot's last record. A backup may also have the entries from each snapshot up to one instant of all groups.
//! The new cluster then begins at that instant.
//!
//! # With many groups
//!
//! A node may hold further groups: the directory of groups (group 1), and the groups that its metadata lists. Other stored groups are
//! leftovers, which these tools ignore. [`Survey::groups`] describes the further groups of a survivor, and [`Comparison::groups`] says
//! where it is behind another survivor. [`rescue`] makes the node the only member of each group that it holds. [`import_groups`] does the
//! same with one snapshot file for each group. All other groups are lost. The tools do not change the content of the directory of groups:
//! the running node does that when it finds the new cluster id.
//!
//! # What is kept, and what may be lost
//!
//! - All entries of the chosen log are kept. Perhaps some of these entries were never acknowledged, but nobody can check this without the
//!   lost nodes. A later leader may have acknowledged other records with the same log indexes. Those records are lost.
//! - Acknowledged data after the end of the chosen log is lost. If the survivors are a majority of the voters, there is no such data.
//!   Choose the survivor with the greatest last entry: compare the terms first, and then the raft indexes. The log of this survivor
//!   contains all acknowledged data that any survivor has. Raft uses the same rule for votes (Ongaro's thesis, section 3.6.1).
//! - Clients may already have read some of the lost data.
//!
//! # Invariants
//!
//! 1. Each rescue and each import creates a different cluster, with a new random id. Nodes of the old cluster and nodes of the new cluster
//!    refuse to connect to each other. If a lost node comes back with its old disk, it is a node of the old cluster.
//! 2. At every moment, even after a crash, the directory is in one of three states: unchanged, finished, or marked as unfinished in its
//!    identity file. No node of any version starts from an unfinished directory. So no node can take part in the old cluster with a log
//!    that a rescue has changed. To finish the work, run the same call again.
//! 3. A rescue changes nothing before it has verified the whole directory. An import creates nothing before it has verified all
//!    snapshot files.
//! 4. A state machine that replays the log after a rescue gets the same inputs as before. Its random numbers depend on the first identity
//!    of the cluster ([`Identity::origin`](lovebird_core::format::identity::Identity::origin)). A rescue does not change this identity. A
//!    node that is added later needs the same random numbers, so it needs the original name and the original initial members of the
//!    cluster. A cluster that starts from a snapshot gets a new first identity.
//!
//! # What is not here
//!
//! These tools do not make decisions for the operator. They do
//! not contact other members, so the operator must know that all other members are stopped or lost. After a rescue, the metadata of old
//! snapshots still has the old cluster's id. A node does not compare this id. But [`import_groups`] refuses a mix of snapshots from before
//! and after a rescue.

// Examining directories.
mod group_survey;
mod survey;
mod compare_groups;
mod compare;
mod stored_past;
mod backup_past;

// Changing and creating directories.
mod single_node;
mod log_batch;
mod force_new_cluster;
mod import;
#[doc(hidden)]
pub mod records;
#[doc(hidden)]
pub mod tail;
mod restored_log;
mod join;

mod error;

use lovebird_core::format::identity::GroupId;

#[doc(hidden)]
pub use backup_past::BackupPast;
pub use compare::{CompareError, Comparison, compare};
pub use compare_groups::{GroupComparison, Standing};
pub use error::RescueError;
#[doc(hidden)]
pub use force_new_cluster::rescue_and_retire;
pub use force_new_cluster::{RescueReport, rescue};
pub use group_survey::{GroupSurvey, SnapshotPoint};
pub use import::{Import, ImportReport, import, import_groups};
#[doc(hidden)]
pub use import::{PreparedImport, check_import, discard_import, prepare_import, verify_groups};
pub use join::{Join, JoinedGroup};
pub use stored_past::{StoredHistory, StoredPast};
pub use survey::{Survey, survey};

/// The group of the first state machine. Its members are the nodes of the cluster.
const FIRST_GROUP: GroupId = 0;
