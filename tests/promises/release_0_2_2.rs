//! Release 0.2.2 has written this data directory, backup and archive, while it followed a table of PostgreSQL.
//!
//! The position of their source has the random suffix of its slot. Without it, a later release would not find the slot.
//! `fixtures/writer/write_owners.py` says what else is in them.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird::sources::{Changes, Connector, RowChange, SourceError, connect};
use lovebird::tables::{Table, TableClient};
use lovebird::{Model, NodeBuilder};
use lovebird_backup::{Folder, Until, find, timelines};
use lovebird_core::format::identity::ClusterId;
use lovebird_postgres::TablePosition;
use lovebird_storage::rescue::{Import, import_groups};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use lovebird_tests::harness::{WAIT_TIMEOUT, ports};
use tokio::sync::mpsc;

use super::data::unpack;

type Owners = Table<String, u64>;

const CLUSTER: &str = "owners";

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/0.2.2").join(name)
}

/// Reports the positions that the cluster gives to the connector for PostgreSQL.
struct Positions(mpsc::UnboundedSender<Option<TablePosition>>);

impl Connector for Positions {
    type Item = RowChange<(String, u64)>;
    type Position = TablePosition;

    async fn read(
        &mut self,
        after: Option<TablePosition>,
    ) -> Result<Option<Changes<Self::Item, TablePosition>>, SourceError> {
        self.0.send(after)?;
        Ok(None)
    }
}

/// Starts a node on `data`. It must have all rows, and its source must continue with the slot that PostgreSQL had.
async fn assert_whole(data: &Path, address: &str) {
    let (sender, mut positions) = mpsc::unbounded_channel();
    let source =
        connect("import", move || Positions(sender.clone())).into_table::<Owners>("owners", |row| row);
    let program = NodeBuilder::only_groups().groups("owners", 2, |_| Owners::default()).source(source);
    let builder = program.cluster(CLUSTER).id(1).member(1, address).listen(address).data_dir(data);
    let node = builder.start().await.unwrap();

    let position = tokio::time::timeout(WAIT_TIMEOUT, positions.recv()).await.unwrap().unwrap();
    let position = serde_json::to_value(position.expect("the source has a position")).unwrap();
    let slot = fs::read_to_string(fixture("slot.txt")).unwrap();
    assert_eq!(position["slot_suffix"], slot.strip_prefix("lovebird_import").unwrap());
    assert_eq!(position["stage"], "Following");

    let owners = TableClient::from(node.groups::<Owners>("owners").await.unwrap().with_timeout(WAIT_TIMEOUT));
    for (page, owner) in [("home", Some(1)), ("news", Some(4)), ("shop", None), ("help", Some(5))] {
        assert_eq!(owners.row(page).await.unwrap().map(|row| row.value), owner, "{page}");
    }
    node.shutdown().await;
}

async fn assert_restored(snapshots: &[PathBuf]) {
    let new = Import {
        cluster: ClusterId(22),
        cluster_name: CLUSTER.to_owned(),
        node: 1,
        incarnation: 22,
        address: ports::free_address(),
        model: Model::StateMachine,
    };
    let data = tempfile::tempdir().unwrap();
    import_groups(&ReadOnlyDisk, snapshots, Arc::new(RealDisk), data.path(), &new).unwrap();
    assert_whole(data.path(), &new.address).await;
}

#[tokio::test]
async fn the_data_directory_keeps_the_suffix_of_its_slot() {
    let data = tempfile::tempdir().unwrap();
    unpack(&fixture("data"), data.path());
    let bytes = fs::read_to_string(fixture("segment-bytes.txt")).unwrap().parse().unwrap();
    let segment = data.path().join("log/0000000000000001.segment");
    fs::File::options().write(true).open(segment).unwrap().set_len(bytes).unwrap();
    assert_whole(data.path(), &ports::free_address()).await;
}

#[tokio::test]
async fn the_backup_is_restored() {
    let files = fs::read_dir(fixture("backup")).unwrap().map(|entry| entry.unwrap().path());
    let mut snapshots: Vec<_> = files.filter(|file| file.extension() == Some("snapshot".as_ref())).collect();
    snapshots.sort();
    assert_restored(&snapshots).await;
}

#[tokio::test]
async fn the_archive_is_restored() {
    let root = tempfile::tempdir().unwrap();
    let folder = |name| {
        fs::create_dir_all(root.path().join(name)).unwrap();
        Folder::new(Arc::new(RealDisk), root.path().join(name))
    };
    unpack(&fixture("archive"), &root.path().join("archive"));
    let archive = Arc::new(folder("archive"));
    let checked = timelines(archive.clone()).await.unwrap()[0].check(&folder("scratch")).await.unwrap();
    assert_eq!(checked.into_iter().map(|points| points.problem).collect::<Vec<_>>(), [None]);

    let point = find(archive, Until::Last).await.unwrap();
    assert_restored(&point.fetch(&folder("fetched")).await.unwrap()).await;
}
