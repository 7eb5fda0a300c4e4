//! Release 0.2.3 has written this data directory, backup and archive, with a mirror of PostgreSQL and two loads.
//!
//! `relay.rs` is the program, and `fixtures/writer/write_source.py` says what has happened in PostgreSQL.

use lovebird::NodeBuilder;
use lovebird::sources::{KeyedChange, connect};
use lovebird::tables::{Table, TableClient};
use lovebird_postgres::TablePosition;
use lovebird_tests::harness::WAIT_TIMEOUT;
use lovebird_tests::services::shop::until_feed;
use serde::{Deserialize, Serialize};

use super::with_source::{Opened, Written, positions};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Account {
    id: i32,
    balance: i32,
    note: String,
}

type Accounts = Table<i32, Account>;

const WRITTEN: Written = Written { release: "0.2.3", cluster: "relay" };

/// Starts a node on `data`. It must have all rows, the position of the mirror, and the cursors of the loads.
async fn assert_whole(Opened { data, address }: Opened) {
    let (connector, mut positions) = positions::<KeyedChange<i32, Account, TablePosition>>();
    let source = connect("import", connector).into_mirror::<Accounts>("accounts");
    let program = NodeBuilder::only_groups().groups("accounts", 2, |_| Accounts::default()).source(source);
    let builder = program.cluster(WRITTEN.cluster).id(1).member(1, &address).listen(&address);
    let node = builder.data_dir(data.path()).start().await.unwrap();

    // Without its columns and its files, the mirror could not tell whether the table has changed meanwhile.
    let position = WRITTEN.assert_continues(&mut positions).await;
    let columns = position["columns"].as_str().unwrap();
    assert!([" id;", " balance;", " note;"].iter().all(|name| columns.contains(name)), "{columns}");
    assert_eq!(position["files"].as_object().map(|files| files.len()), Some(1), "{position}");

    let table =
        TableClient::from(node.groups::<Accounts>("accounts").await.unwrap().with_timeout(WAIT_TIMEOUT));
    let rows: Vec<Account> = table.range(..).all().await.unwrap().into_iter().map(|row| row.value).collect();
    let long = "long".repeat(600);
    let expected = [(1, 10, "first"), (2, 21, &long), (4, 40, "last")];
    assert_eq!(rows, expected.map(|(id, balance, note)| Account { id, balance, note: note.to_owned() }));

    for load in ["copy", "history"] {
        for shard in 0..2 {
            until_feed(&node.operator(), load, shard, |at| at.cursor > 0 && !at.is_lost).await;
        }
    }
    node.shutdown().await;
}

#[tokio::test]
async fn the_data_directory_keeps_its_mirror_and_its_loads() {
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
