//! Runs openraft's log suite on any [`LogStore`] and [`SnapshotStore`].

use std::any::Any;
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{OptionalSend, RaftLogReader, RaftSnapshotBuilder, StorageError};

use crate::format::entry::{Entry, EntryId, EntryKind};
use crate::format::fence::FenceState;
use crate::format::identity::{ClusterId, Identity, Membership, RaftId};
use crate::format::versions::VersionEntry;
use crate::monitoring::Telemetry;
use crate::ports::log_store::LogStore;
use crate::ports::snapshot_store::{SnapshotFile, SnapshotId, SnapshotMeta, SnapshotStore};
use crate::raft::{
    LogAdapter, LogEntry, MachineAdapter, SnapshotBuilder, SnapshotHandle, Types, from_log_id,
};
use crate::replica::{Replica, SnapshotPolicy};
use crate::service::Model;
use crate::service::context::Context;
use crate::service::machine::erase;
use crate::service::state_machine::StateMachine;

/// A new, empty storage for one test.
pub struct Storage {
    /// A log without entries.
    pub log: Arc<dyn LogStore>,
    /// A store without snapshots.
    pub snapshots: Arc<dyn SnapshotStore>,
    /// The guard is dropped after the log and the snapshots. For example, the guard can be a temporary directory.
    pub guard: Box<dyn Any + Send + Sync>,
}

/// Runs openraft's log suite and one more test. Calls `build` once for each test. `build` must return an empty storage for group 0.
///
/// # Panics
/// Panics if a test fails.
pub async fn log_suite(build: impl Fn() -> Storage + Send + Sync) {
    nothing_is_sent_from_behind_a_gap(build()).await;
    if let Err(error) = Suite::test_all(Builder(build)).await {
        panic!("openraft's log suite fails: {error}");
    }
}

/// If the next entries for a peer are purged, the leader must not send any entries to this peer. If the leader sent the later entries, the
/// peer's log would have a gap.
async fn nothing_is_sent_from_behind_a_gap(Storage { log, guard, .. }: Storage) {
    let blank = |number| {
        let mut blank = Entry::new(EntryKind::Blank, Bytes::new());
        (blank.header.term, blank.header.raft_index) = (1, number);
        blank
    };
    let purged = blank(4).id();
    if let Err(error) =
        log.append((1..10).map(blank).collect(), Box::new(|_| {})).and_then(|()| log.purge(purged))
    {
        panic!("cannot fill the log: {error}");
    }
    let mut reader = LogAdapter::new(log, 0, Arc::new(Telemetry::new(1, Default::default())));
    let held =
        async |reader: &mut LogAdapter, start, end| match reader.limited_get_log_entries(start, end).await {
            Ok(entries) => {
                entries.into_iter().map(|entry| entry.into_entry().header.raft_index).collect::<Vec<_>>()
            }
            Err(error) => panic!("cannot read entries {start} to {end}: {error}"),
        };
    assert_eq!(held(&mut reader, 5, 8).await, [5, 6, 7]);
    for start in 1..5 {
        assert_eq!(held(&mut reader, start, 8).await, [0; 0], "entry {start} was purged");
    }
    drop(guard);
}

/// Size of the pieces in which a snapshot is transferred. With this small size, even a small snapshot needs several messages.
const TRANSFER_BYTES: usize = 64;

struct Builder<F>(F);

impl<F: Fn() -> Storage + Send + Sync>
    StoreBuilder<Types, LogAdapter, SuiteMachine, Box<dyn Any + Send + Sync>> for Builder<F>
{
    async fn build(
        &self,
    ) -> Result<(Box<dyn Any + Send + Sync>, LogAdapter, SuiteMachine), StorageError<Types>> {
        let Storage { log, snapshots, guard } = (self.0)();
        let policy = SnapshotPolicy {
            delays_snapshots: false,
            waits_for_members: false,
            records: u64::MAX,
            bytes: u64::MAX,
            keep_bytes: u64::MAX,
            catch_up_bytes: u64::MAX,
        };
        let identity = Identity {
            cluster: ClusterId::default(),
            cluster_name: String::new(),
            initial_members: BTreeSet::new(),
            id: RaftId::default(),
            model: Model::StateMachine,
            starts: 0,
        };
        let replica = Replica::new(
            &identity,
            0,
            erase(Nothing),
            policy,
            None,
            Arc::default(),
            crate::replica::Surroundings::of_first_group(&identity),
        );
        let log = LogAdapter::new(log, 0, Arc::new(Telemetry::new(1, Default::default())));
        let adapter = MachineAdapter::new(Arc::new(replica), snapshots.clone(), log.clone());
        Ok((guard, log, SuiteMachine { adapter, snapshots }))
    }
}

/// The suite does three things that consensus never does, and that our normal adapter refuses. This adapter allows them.
///
/// - The suite purges the log of a replica that has never applied anything, and then asks for a snapshot. In production, this would mean
///   that the replica has lost its state. In this test, the adapter returns an empty snapshot.
/// - The suite applies entries with gaps between them. This adapter fills the gaps with blank entries, which change nothing.
/// - The suite installs one store's snapshot into another store. This adapter first transfers the snapshot to the other store, in the same
///   way as between two nodes.
struct SuiteMachine {
    adapter: MachineAdapter,
    snapshots: Arc<dyn SnapshotStore>,
}

struct SuiteBuilder(Option<SnapshotBuilder>);

impl RaftStateMachine<Types> for SuiteMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = SuiteBuilder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>), io::Error> {
        self.adapter.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut last = self.adapter.applied_state().await?.0.map(|id| from_log_id(id).raft_index);
        let mut filled = Vec::new();
        let mut entries = entries;
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let entry = entry.into_entry();
            let EntryId { term, raft_index: number } = entry.id();
            for missing in last.map_or(number, |last| last + 1)..number {
                let mut blank = Entry::new(EntryKind::Blank, Bytes::new());
                (blank.header.term, blank.header.raft_index) = (term, missing);
                filled.push(Ok((LogEntry::new(blank), None)));
            }
            last = Some(number);
            filled.push(Ok((LogEntry::new(entry), responder)));
        }
        self.adapter.apply(futures_util::stream::iter(filled)).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SuiteBuilder> {
        match self.adapter.applied_state().await {
            Ok((None, _)) => Some(SuiteBuilder(None)),
            _ => self
                .adapter
                .try_create_snapshot_builder(force)
                .await
                .map(|builder| SuiteBuilder(Some(builder))),
        }
    }

    async fn get_snapshot_builder(&mut self) -> SuiteBuilder {
        SuiteBuilder(Some(self.adapter.get_snapshot_builder().await))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: SnapshotHandle,
    ) -> Result<(), io::Error> {
        let mut receiver = self.snapshots.receive(snapshot.id())?;
        while receiver.offset() < snapshot.id().length {
            receiver.write(&snapshot.read_raw(receiver.offset(), TRANSFER_BYTES)?)?;
        }
        self.adapter.install_snapshot(meta, receiver.finish()?).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, SnapshotHandle>>, io::Error> {
        self.adapter.get_current_snapshot().await
    }
}

impl RaftSnapshotBuilder<Types> for SuiteBuilder {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, SnapshotHandle>, io::Error> {
        match &mut self.0 {
            Some(builder) => builder.build_snapshot().await,
            None => Ok(SnapshotOf::<Types, SnapshotHandle> {
                meta: SnapshotMetaOf::<Types>::default(),
                snapshot: Arc::new(NoSnapshot(SnapshotMeta {
                    cluster: ClusterId::default(),
                    group: 0,
                    last: (0, 0),
                    numbering: FenceState::default(),
                    membership_at: None,
                    membership: Membership::default(),
                    sessions_bytes: 0,
                    version_entry: VersionEntry::default(),
                })),
            }),
        }
    }
}

/// An empty snapshot. The suite reads only the metadata of the snapshot.
struct NoSnapshot(SnapshotMeta);

impl SnapshotFile for NoSnapshot {
    fn meta(&self) -> &SnapshotMeta {
        &self.0
    }

    fn id(&self) -> SnapshotId {
        SnapshotId { last: self.0.last_entry(), length: 0, checksum: 0 }
    }

    fn content_bytes(&self) -> u64 {
        0
    }

    fn read_raw(&self, _: u64, _: usize) -> io::Result<Bytes> {
        Err(io::Error::other("the suite must not read the empty snapshot"))
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Err(io::Error::other("the suite must not read the empty snapshot"))
    }
}

/// A state machine that does nothing.
struct Nothing;

impl StateMachine for Nothing {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn apply(&mut self, _: &Context, _: ()) {}

    fn query(&self, _: &Context, _: ()) {}

    fn snapshot(&self, _version: u32) {}

    fn restore(&mut self, _version: u32, _: ()) {}
}
