//! A table's changes fill a full-text index in SQLite.

use lovebird::feeds::FIRST;
use lovebird::tables::changes;
use lovebird_sqlite::Sqlite;
use lovebird_sqlite::rusqlite::Connection;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_full_text_view_finds_a_row_right_after_its_write_and_after_a_new_beginning() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("search.db");
    let sink = Sqlite::new(&path, |db, id, change: Change<u32, String>| match change.value {
        Some(text) => db.execute(
            "REPLACE INTO search (rowid, text, part) VALUES (?1, ?2, ?3)",
            (change.key, text, id.group()),
        ),
        None => db.execute("DELETE FROM search WHERE rowid = ?1", [change.key]),
    })
    .schema("CREATE VIRTUAL TABLE IF NOT EXISTS search USING fts5(text, part UNINDEXED)")
    .on_beginning("DELETE FROM search WHERE part = ?1");
    let view = changes::<InMemory>(FIRST).view("search", sink);
    let feed = view.feed();
    let mut cluster = purging::<InMemory>(1).with_feed(move |_| feed.clone()).started().await;
    let table = Texts::from(cluster.client());
    let found_after = async |written| -> Vec<u32> {
        view.wait(0, written).await.unwrap();
        let db = Connection::open(&path).unwrap();
        let mut select = db.prepare("SELECT rowid FROM search('rust') ORDER BY rowid").unwrap();
        select.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    };
    for key in 1..=4 {
        let written = table.put(&key, &"Senior Rust engineer".into()).await.unwrap();
        assert_eq!(found_after(written).await, Vec::from_iter(1..=key));
    }
    assert_eq!(found_after(table.put(&1, &"Baker".into()).await.unwrap()).await, [2, 3, 4]);
    assert_eq!(found_after(table.delete(&2).await.unwrap()).await, [3, 4]);

    let feeds = std::mem::take(&mut cluster.feeds);
    lovebird_tests::in_memory::restart_all(&mut cluster).await;
    let written = table.delete(&3).await.unwrap();
    purge(&cluster).await;
    cluster.feeds = feeds;
    lovebird_tests::in_memory::restart_all(&mut cluster).await;
    assert_eq!(found_after(written).await, [4]);
}
