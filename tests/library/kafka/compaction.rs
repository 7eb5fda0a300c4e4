//! A table as a compacted topic.

use lovebird::tables::Step;
use lovebird_kafka::table;

use super::*;

type Rows = Table<String, String>;

async fn with_table() -> (Cluster, TableClient<String, String>) {
    let options = Config { snapshot_records: 20, keep_records: 0, ..Config::default() };
    let cluster =
        Cluster::new(1, Sum::for_node).with_config(options).with_groups(NAME, 1, |_| Rows::default());
    let cluster = cluster.with_groups(Offsets::NAME, 1, |_| Offsets::default()).started().await;
    let rows = TableClient::from(cluster.groups::<Rows>(NAME).await);
    (cluster, rows)
}

#[tokio::test(start_paused = true)]
async fn a_new_reader_gets_all_rows_at_their_offsets_and_then_tombstones() {
    let (cluster, rows) = with_table().await;
    let mut expected = Vec::new();
    for number in 1..=150 {
        let value = format!("{number:010000}");
        rows.apply(Step::new().put(&format!("a{number}"), &value).put(&format!("b{number}"), &value))
            .await
            .unwrap();
        expected.extend([0, 1].map(|event| (number * 10_000 + event, format!("{value:?}"))));
    }
    sleep(Duration::from_secs(60)).await;
    rows.delete("a1").await.unwrap();
    expected.remove(0);
    expected.push((1_510_000, String::new()));
    let plain = Port::new().topic(events::<Rows, Change<String, String>>(NAME).named(NAME));
    assert_eq!(connect(&cluster, 1, plain).fetch(0).await.code, OFFSET_OUT_OF_RANGE, "the log is purged");

    let reconnect =
        || Consumer { bytes_max: 95_000, ..connect(&cluster, 1, Port::new().topic(table::<Rows>(NAME))) };
    let mut consumer = reconnect();
    let mut offset = consumer.seek(-2).await;
    let mut found = Vec::new();
    for fetch in 1..100 {
        if fetch % 15 == 0 {
            consumer = reconnect();
        }
        let fetched = consumer.fetch(offset).await;
        assert_eq!(fetched.code, 0);
        offset = fetched.next.unwrap_or(offset);
        found.extend(fetched.offsets.into_iter().zip(fetched.values));
    }
    assert!(found == expected, "{:?}", Vec::from_iter(found.iter().map(|(offset, _)| offset)));
}

#[tokio::test(start_paused = true)]
async fn with_one_offset_for_each_record_offsets_count_records_and_no_event_is_skipped() {
    let (cluster, rows) = with_table().await;
    for key in ["a", "b", "c"] {
        rows.put(key, &String::new()).await.unwrap();
    }
    rows.apply(Step::new().delete("a").delete("b")).await.unwrap();
    assert_eq!(
        connect(&cluster, 1, Port::new().topic(table::<Rows>(NAME))).commit("g", 1, 20_001, "").await,
        0
    );
    let mut dense = connect(&cluster, 1, Port::new().topic(table::<Rows>(NAME).offsets_per_record(1)));
    assert_eq!(dense.committed("g").await, 2);
    let fetched = dense.fetch(2).await;
    assert_eq!((fetched.offsets, fetched.end), (vec![2, 3], 5));
    assert_eq!(dense.fetch(4).await.code, CORRUPT_MESSAGE);
}
