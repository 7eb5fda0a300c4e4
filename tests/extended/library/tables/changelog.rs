//! A client reads the compacted changelog.

use lovebird::Read;
use lovebird::tables::{Changelog, ChangelogError, Query};
use lovebird_core::format::codec::{Bincode, Codec};

use super::*;

async fn catch_up(reader: &mut Changelog<u32, String>) -> Result<Vec<Change<u32, String>>, ChangelogError> {
    let mut changes = Vec::new();
    while !reader.is_caught_up() {
        changes.extend(reader.next().await?);
    }
    Ok(changes)
}

async fn next_changes(reader: &mut Changelog<u32, String>) -> Vec<Change<u32, String>> {
    loop {
        let changes = reader.next().await.unwrap();
        if !changes.is_empty() {
            return changes;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn writes_and_a_kill_in_mid_scan_cause_no_gap_and_no_repeat() {
    let mut cluster = purging::<InMemory>(3).started().await;
    let table = Texts::from(cluster.client());
    fill(&table, 0..36).await;
    purge(&cluster).await;
    let mut reader = table.changes();
    let first = next_changes(&mut reader).await;
    assert_eq!((first.len(), reader.is_caught_up()), (12, false));
    let stored = serde_json::to_string(&reader.bookmark()).unwrap();
    disturb(&table).await;
    cluster.kill(cluster.leader().await).await;
    for reader in [&mut reader, &mut table.changes_after(serde_json::from_str(&stored).unwrap())] {
        assert_eq!(brief(first.iter().chain(&catch_up(reader).await.unwrap())), disturbed());
    }
    table.delete(&0).await.unwrap();
    assert_eq!(catch_up(&mut table.changes_after(reader.bookmark())).await.unwrap(), [Change::new(0, None)]);
    assert_eq!(next_changes(&mut reader).await, [Change::new(0, None)]);
}

#[tokio::test(start_paused = true)]
async fn a_reader_of_a_new_and_empty_table_gets_the_first_write() {
    let cluster = purging::<InMemory>(3).started().await;
    let table = Texts::from(cluster.client());
    let mut reader = table.changes();
    assert_eq!(catch_up(&mut reader).await.unwrap(), []);
    table.put(&1, &"a".into()).await.unwrap();
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(brief(&next_changes(&mut reader).await), [(1, Some(1))]);
}

#[tokio::test(start_paused = true)]
async fn a_bookmark_covers_all_groups_and_fits_no_other_table() {
    let cluster = purging::<InMemory>(1).with_groups("a", 3, |_| InSqlite::default());
    let cluster = cluster.with_groups("b", 3, |_| InMemory::default()).started().await;
    let table = Texts::from(cluster.groups::<InSqlite>("a").await);
    let (mut bookmark, mut copy) = Default::default();
    for round in 0..3 {
        for key in round..round + 10 {
            table.put(&key, &round.to_string()).await.unwrap();
        }
        let mut reader = table.changes_after(bookmark);
        let changes = catch_up(&mut reader).await.unwrap();
        assert_eq!(changes.len(), 10);
        changes.into_iter().for_each(|change| apply(&mut copy, change));
        assert_eq!(copy, rows_of(&table).await);
        bookmark = reader.bookmark();
    }
    for other in [Texts::from(cluster.client()), cluster.groups::<InMemory>("b").await.into()] {
        assert_eq!(other.changes_after(bookmark.clone()).next().await, Err(ChangelogError::OtherLog));
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_whose_log_is_purged_skips_nothing() {
    let mut cluster = purging::<InMemory>(1).started().await;
    let table = Texts::from(cluster.client());
    fill(&table, 0..15).await;
    let mut reader = table.changes();
    next_changes(&mut reader).await;
    table.delete(&0).await.unwrap();
    purge(&cluster).await;
    lovebird_tests::in_memory::restart_all(&mut cluster).await;
    for _ in 0..2 {
        assert_eq!(catch_up(&mut reader).await.err(), Some(ChangelogError::Purged));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn keys_that_were_written_100_times_take_the_same_bytes() {
    let cluster = Cluster::start(1, InMemory::default).await;
    let (client, mut sizes) = (cluster.client(), Vec::new());
    let table = Texts::from(client.clone());
    for times in [1, 99] {
        for write in 0..4 * times {
            table.put(&(write % 4), &"a".into()).await.unwrap();
        }
        assert_eq!(catch_up(&mut table.changes()).await.unwrap().len(), 4);
        let piece = client.query(Query::changed(0, u64::MAX), Read::Linearizable).await.unwrap().answer;
        sizes.push(Bincode::encode(&piece).unwrap().len());
    }
    assert_eq!(sizes[0], sizes[1]);
}
