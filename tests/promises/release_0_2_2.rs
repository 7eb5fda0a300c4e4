//! Release 0.2.2 has written this data directory, backup and archive, while it followed a table of PostgreSQL.
//!
//! The position of their source has the random suffix of its slot. Without it, a later release would not find the slot.
//! `fixtures/writer/write_source.py` says what else is in them.

use lovebird::NodeBuilder;
use lovebird::sources::{RowChange, connect};
use lovebird::tables::{Table, TableClient};
use lovebird_tests::harness::WAIT_TIMEOUT;

use super::with_source::{Opened, Written, positions};

type Owners = Table<String, u64>;

const WRITTEN: Written = Written { release: "0.2.2", cluster: "owners" };

/// Starts a node on `data`. It must have all rows, and its source must continue with the slot that PostgreSQL had.
async fn assert_whole(Opened { data, address }: Opened) {
    let (connector, mut positions) = positions::<RowChange<(String, u64)>>();
    let source = connect("import", connector).into_table::<Owners>("owners", |row| row);
    let program = NodeBuilder::only_groups().groups("owners", 2, |_| Owners::default()).source(source);
    let builder = program.cluster(WRITTEN.cluster).id(1).member(1, &address).listen(&address);
    let node = builder.data_dir(data.path()).start().await.unwrap();
    WRITTEN.assert_continues(&mut positions).await;

    let owners = TableClient::from(node.groups::<Owners>("owners").await.unwrap().with_timeout(WAIT_TIMEOUT));
    for (page, owner) in [("home", Some(1)), ("news", Some(4)), ("shop", None), ("help", Some(5))] {
        assert_eq!(owners.row(page).await.unwrap().map(|row| row.value), owner, "{page}");
    }
    node.shutdown().await;
}

#[tokio::test]
async fn the_data_directory_keeps_the_suffix_of_its_slot() {
    assert_whole(WRITTEN.data_directory()).await;
}

#[tokio::test]
async fn the_backup_is_restored() {
    assert_whole(WRITTEN.restored_backup()).await;
}

#[tokio::test]
async fn the_archive_is_restored() {
    assert_whole(WRITTEN.restored_archive().await).await;
}
