//! The interface for storing a node's metadata: facts that are not in its log.
//!
//! The log holds raft's entries and raft's vote. [`Metadata`] holds facts about this node's data directory and its peers. The metadata is
//! small, and changes only when nodes start, when a cluster forms, or when groups move.
//!
//! # Runs: how a cluster detects an older copy of a data directory
//!
//! A data directory that was restored from a copy lacks the node's newer votes and entries. If the node used that directory in the cluster,
//! the cluster could lose acknowledged writes. So each start of a node is a [`Run`] with a random token. The directory lists its runs, and
//! every peer remembers the last run that it saw. When a node starts, it shows its list to the peers. If the list lacks the run that a peer
//! remembers, the directory is an older copy, and the node refuses to start.

use std::collections::BTreeMap;
use std::io;

use super::skip_files::SkipFiles;
use crate::format::identity::{GroupId, RaftId};

/// Maximum number of runs that a directory lists.
///
/// While a peer is away, a node may be started more than `RUNS_KEPT` times. Then the list no longer contains the run that the peer
/// remembers. The peer then accepts the node without checking for an older copy.
const RUNS_KEPT: usize = 256;

/// One start of a node from its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// Counts the runs of the directory, from 1.
    pub number: u64,
    /// A random number. If a directory is copied, the next run of the original and the next run of the copy have different tokens.
    pub token: u64,
}

/// A founder's claim to form the cluster ([`crate::formation`]). The founder sends it to the other initial members. The highest claim
/// wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Claim {
    /// At least 1. To outbid another founder, the founder takes a higher number.
    pub number: u64,
    /// The founder's incarnation.
    pub incarnation: u64,
}

/// A difference between a replica of this node and another replica, which no majority has decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dispute {
    /// The incarnation of this node's replica.
    pub incarnation: u64,
    /// Identifies the program of both replicas.
    pub build: u64,
    /// The other replica.
    pub other: RaftId,
    /// The log index of the difference.
    pub index: u64,
    /// For each replica, its [`Metadata::received`] note from before the difference was found. A higher note means a newer copy.
    pub harmless_until: BTreeMap<RaftId, u64>,
}

/// The facts that a node stores beside its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The last runs of this directory, oldest first.
    pub runs: Vec<Run>,
    /// Whether this directory was found to be an older copy. If so, no node starts from it again.
    pub is_old_copy: bool,
    /// For each member, the last run that this node has seen.
    pub peers: BTreeMap<RaftId, Run>,
    /// The key of the cluster that this node was told to join ([`crate::format::versions::VersionEntry::cluster_key`]). 0 if the node was
    /// not told a key.
    pub cluster_key: u64,
    /// The founder's claim that this node has accepted. Until the node's log has an entry, the node follows only the founder with this
    /// claim.
    pub claim: Option<Claim>,
    /// The groups of [names](crate::format::directory) that this node holds, each with the incarnation of its replica. A node lists a
    /// group here before it writes to the group's log, and removes it here before it erases the group.
    pub replicas: BTreeMap<GroupId, u64>,
    /// The [index](crate::format::directory::Directory::index) of the directory from which the node has taken `replicas`. The node
    /// ignores older states of the directory. It is 1 if the node has only heard that the cluster has a directory.
    pub directory_index: u64,
    /// The groups whose replica the audit has stopped, each with the incarnation of that replica and the log index of the difference.
    pub diverged: BTreeMap<GroupId, (u64, u64)>,
    /// For each group, the first difference that the audit of release 0.2.0 could not decide. Later releases only pass it on.
    pub disputes: BTreeMap<GroupId, Dispute>,
    /// For each group, the incarnation of this node's replica, and the log index up to which its state may come from another replica.
    pub received: BTreeMap<GroupId, (u64, u64)>,
    /// For each group, the incarnation of this node's replica, and the log index of the last snapshot that it has fetched as leader.
    /// A start from that snapshot moves the note to `received`.
    pub fetched: BTreeMap<GroupId, (u64, u64)>,
}

impl Metadata {
    /// Adds a run to the list.
    pub(crate) fn begin_run(&mut self, token: u64) -> Run {
        let run = Run { number: self.runs.last().map_or(1, |last| last.number + 1), token };
        self.runs.push(run);
        let surplus = self.runs.len().saturating_sub(RUNS_KEPT);
        self.runs.drain(..surplus);
        run
    }

    /// Whether `peer` runs on an older copy of its data directory. `runs` is the list of runs in the peer's current directory. In an older
    /// copy, this list lacks the run that this node saw last.
    pub fn is_older_copy(&self, peer: RaftId, runs: &[Run]) -> bool {
        let (Some(seen), Some(oldest)) = (self.peers.get(&peer), runs.first()) else { return false };
        seen.number >= oldest.number && !runs.contains(seen)
    }
}

/// The records that a registered subscriber still needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Need {
    /// The log index of the next one.
    pub next: u64,
    /// Whether it follows replies and events. Then it also needs a snapshot before that record.
    pub with_outputs: bool,
}

/// The registered subscribers of each group, by name.
pub type Registrations = BTreeMap<(GroupId, String), Need>;

/// Stores a node's [`Metadata`], and its [`Registrations`].
pub trait MetadataStore: Send + Sync + 'static {
    /// Loads the last saved metadata. Returns the default if nothing was saved. Called when a node starts. May wait for the disk.
    ///
    /// # Errors
    /// Returns an error if the metadata cannot be read or is damaged. The node then does not start.
    fn load(&self) -> io::Result<Metadata>;

    /// Replaces the saved metadata in one step. Returns when the new metadata is durable. Never called twice at the same time. May wait for
    /// the disk. A store may keep `disputes`, `received` and `fetched` in a second file, if it saves these three in one step. A node
    /// never changes them together with other fields.
    ///
    /// # Errors
    /// Returns an error if the new metadata is possibly not durable. The store then holds either the earlier or the new metadata.
    fn save(&self, metadata: &Metadata) -> io::Result<()>;

    /// Like [`MetadataStore::load`], for the registered subscribers. After an error, the node starts without them.
    fn load_registrations(&self) -> io::Result<Registrations>;

    /// Like [`MetadataStore::save`], for the registered subscribers.
    fn save_registrations(&self, registrations: &Registrations) -> io::Result<()>;

    /// Whether [`MetadataStore::declare_real`] has been called. `false` if the store cannot tell.
    fn is_declared_real(&self) -> bool {
        false
    }

    /// Stores durably that the cluster is no [trial](crate::format::fork) any more.
    ///
    /// # Errors
    /// Returns an error if that is possibly not durable.
    fn declare_real(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The files about skipped records. A node without them cannot park a replica.
    #[doc(hidden)]
    fn skip_files(&self) -> Option<Box<dyn SkipFiles>> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: RaftId = RaftId { node: 2, incarnation: 7 };

    fn directory(starts: u64) -> Metadata {
        let mut directory = Metadata::default();
        for start in 0..starts {
            directory.begin_run(1000 + start);
        }
        directory
    }

    fn having_seen(run: Run) -> Metadata {
        Metadata { peers: BTreeMap::from([(PEER, run)]), ..Metadata::default() }
    }

    #[test]
    fn directory_that_lacks_the_last_run_is_an_older_copy() {
        let mut original = directory(5);
        let mut copy = original.clone();
        let witness = having_seen(original.begin_run(1));
        assert!(!witness.is_older_copy(PEER, &original.runs));
        assert!(witness.is_older_copy(PEER, &copy.runs), "the copy ends before the run that was seen");
        copy.begin_run(2);
        assert!(witness.is_older_copy(PEER, &copy.runs), "the copy has another run with the same number");
        copy.begin_run(3);
        assert!(witness.is_older_copy(PEER, &copy.runs));
    }

    #[test]
    fn directory_is_accepted_if_no_remembered_run_contradicts_it() {
        let listed = directory(5).runs;
        assert!(!Metadata::default().is_older_copy(PEER, &listed), "this peer was never seen");
        assert!(!having_seen(listed[4]).is_older_copy(PEER, &[]), "an old build lists no runs");
    }

    #[test]
    fn peer_that_was_away_for_long_accepts_a_list_without_its_run() {
        let witness = having_seen(directory(1).runs[0]);
        assert!(!witness.is_older_copy(PEER, &directory(RUNS_KEPT as u64).runs));
        let later = directory(RUNS_KEPT as u64 + 1);
        assert_eq!((later.runs.len(), later.runs[0].number), (RUNS_KEPT, 2));
        assert!(!witness.is_older_copy(PEER, &later.runs));
    }
}
