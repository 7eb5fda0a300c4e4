//! Opens what `fixtures/writer/write_source.py` has let a release write, while it followed a table of PostgreSQL.

use std::fs;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird::services::Model;
use lovebird::sources::{Changes, Connector, SourceError};
use lovebird_backup::{Folder, Until, find, timelines};
use lovebird_core::format::identity::ClusterId;
use lovebird_postgres::TablePosition;
use lovebird_storage::rescue::{Import, import_groups};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use lovebird_tests::harness::{WAIT_TIMEOUT, ports};
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::data::{unpack, unpack_with_segments};

/// The fixtures of one release.
pub struct Written {
    pub release: &'static str,
    pub cluster: &'static str,
}

/// The data directory of node 1, which is the only member.
pub struct Opened {
    pub data: TempDir,
    pub address: String,
}

impl Written {
    fn path(&self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures").join(self.release).join(name)
    }

    pub fn data_directory(&self) -> Opened {
        let data = tempfile::tempdir().unwrap();
        let bytes = fs::read_to_string(self.path("segment-bytes.txt")).unwrap().parse().unwrap();
        unpack_with_segments(&self.path("data"), data.path(), bytes);
        Opened { data, address: ports::free_address() }
    }

    pub fn restored_backup(&self) -> Opened {
        let files = fs::read_dir(self.path("backup")).unwrap().map(|entry| entry.unwrap().path());
        let mut snapshots: Vec<_> =
            files.filter(|file| file.extension() == Some("snapshot".as_ref())).collect();
        snapshots.sort();
        self.restore(&snapshots)
    }

    /// Checks the archive, and restores its last point.
    pub async fn restored_archive(&self) -> Opened {
        let root = tempfile::tempdir().unwrap();
        let folder = |name| {
            fs::create_dir_all(root.path().join(name)).unwrap();
            Folder::new(Arc::new(RealDisk), root.path().join(name))
        };
        unpack(&self.path("archive"), &root.path().join("archive"));
        let archive = Arc::new(folder("archive"));
        let checked = timelines(archive.clone()).await.unwrap()[0].check(&folder("scratch")).await.unwrap();
        assert_eq!(checked.into_iter().map(|points| points.problem).collect::<Vec<_>>(), [None]);

        let point = find(archive, Until::Last).await.unwrap();
        self.restore(&point.fetch(&folder("fetched")).await.unwrap())
    }

    fn restore(&self, snapshots: &[PathBuf]) -> Opened {
        let new = Import {
            cluster: ClusterId(22),
            cluster_name: self.cluster.to_owned(),
            node: 1,
            incarnation: 22,
            address: ports::free_address(),
            model: Model::StateMachine,
        };
        let data = tempfile::tempdir().unwrap();
        import_groups(&ReadOnlyDisk, snapshots, Arc::new(RealDisk), data.path(), &new).unwrap();
        Opened { data, address: new.address }
    }

    /// The source `import` must continue with the slot that PostgreSQL had. Returns its position.
    pub async fn assert_continues(&self, positions: &mut Received) -> Value {
        let position = tokio::time::timeout(WAIT_TIMEOUT, positions.recv()).await.unwrap().unwrap();
        let position = serde_json::to_value(position.expect("the source has a position")).unwrap();
        let slot = fs::read_to_string(self.path("slot.txt")).unwrap();
        assert_eq!(position["slot_suffix"], slot.strip_prefix("lovebird_import").unwrap());
        assert_eq!(position["stage"], "Following");
        position
    }
}

type Received = mpsc::UnboundedReceiver<Option<TablePosition>>;

/// Reports the positions that the cluster gives to the connector for PostgreSQL.
pub struct Positions<T>(mpsc::UnboundedSender<Option<TablePosition>>, PhantomData<fn() -> T>);

/// A function that creates connectors, and the positions that they get.
pub fn positions<T>() -> (impl Fn() -> Positions<T>, Received) {
    let (sender, received) = mpsc::unbounded_channel();
    (move || Positions(sender.clone(), PhantomData), received)
}

impl<T: Send + 'static> Connector for Positions<T> {
    type Item = T;
    type Position = TablePosition;

    async fn read(
        &mut self,
        after: Option<TablePosition>,
    ) -> Result<Option<Changes<T, TablePosition>>, SourceError> {
        self.0.send(after)?;
        Ok(None)
    }
}
