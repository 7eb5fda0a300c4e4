//! The Kafka port, on virtual time: what real clients cannot show.

mod compaction;
mod failover;
mod memory;

use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird::Client;
use lovebird::limits::Limits;
use lovebird::security::{Action, Caller, Denied};
use lovebird::settings::Config;
use lovebird::tables::{Change, Table, TableClient};
use lovebird::topics::{Retention, Topic};
use lovebird_kafka::{Offsets, Port, commands, events};
use lovebird_tests::in_memory::{ALL, Sum};
use lovebird_tests::kafka::Consumer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use crate::groups::support::{Cluster, Groups};

type Lines = Topic<String>;

const NAME: &str = "lines";

const OFFSET_OUT_OF_RANGE: i16 = 1;
const CORRUPT_MESSAGE: i16 = 2;
const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const OFFSET_METADATA_TOO_LARGE: i16 = 12;
const INVALID_COMMIT_OFFSET_SIZE: i16 = 28;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

fn nodes(size: u64, groups: u32) -> Cluster {
    Cluster::new(size, Sum::for_node).with_config(Config::default()).with_topic::<String>(
        NAME,
        groups,
        Retention::forever(),
    )
}

fn lines() -> Port {
    Port::new().topic(commands::<Lines>(NAME))
}

fn connect(cluster: &Cluster, node: u64, port: Port) -> Consumer {
    let stream = port.in_memory(cluster.node(node), Caller::default());
    Consumer { stream, topic: NAME, wait_ms: 0, bytes_min: 1, bytes_max: i32::MAX }
}

async fn append(cluster: &Cluster, group: u32, lines: &[&str]) {
    let client: Client<Lines> = cluster.groups(NAME).await.group(group);
    let all = lines.iter().map(|line| client.propose((*line).to_owned()));
    try_join_all(all).await.unwrap();
}

/// The number of bytes and of seconds until the port closes the connection.
async fn until_closed(mut consumer: Consumer) -> (usize, u64) {
    let begun = Instant::now();
    (consumer.stream.read_to_end(&mut Vec::new()).await.unwrap(), begun.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_ends_with_enough_bytes_or_at_its_deadline() {
    let cluster = nodes(1, 2).in_place().await;
    let mut consumer = Consumer { wait_ms: 5000, bytes_min: 500, ..connect(&cluster, 1, lines()) };
    let begun = Instant::now();
    let (fetched, ()) = tokio::join!(consumer.fetch_all(&[1, 1]), async {
        for line in ["short", &"long".repeat(200)] {
            sleep(Duration::from_secs(1)).await;
            append(&cluster, 1, &[line]).await;
        }
    });
    assert_eq!((&*fetched[1].offsets, fetched[1].end, begun.elapsed().as_secs()), (&[1, 2][..], 3, 2));
    assert_eq!((consumer.fetch(1).await.bytes, begun.elapsed().as_secs()), (0, 7));
    let codes = Vec::from_iter(consumer.fetch_all(&[1, 4, 1]).await.iter().map(|part| part.code));
    assert_eq!(
        (codes, begun.elapsed().as_secs()),
        (vec![0, OFFSET_OUT_OF_RANGE, UNKNOWN_TOPIC_OR_PARTITION], 7)
    );
}

#[tokio::test(start_paused = true)]
async fn only_a_search_for_the_coordinator_ends_a_long_poll_early() {
    const FIND_COORDINATOR: u8 = 10;
    const METADATA: u8 = 3;
    let cluster = nodes(1, 1).in_place().await;
    for (key, body, seconds) in [(FIND_COORDINATOR, b"\0\x02id", 1), (METADATA, &[0; 4], 5)] {
        let mut consumer = Consumer { wait_ms: 5000, ..connect(&cluster, 1, lines()) };
        let begun = Instant::now();
        timeout(Duration::from_secs(1), consumer.fetch(1)).await.unwrap_err();
        consumer.send(key, 0, body).await;
        for _ in 0..2 {
            let mut response = vec![0; consumer.stream.read_u32().await.unwrap() as usize];
            consumer.stream.read_exact(&mut response).await.unwrap();
            assert_eq!(begun.elapsed().as_secs(), seconds);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn all_messages_arrive_within_the_size_limit_with_any_budget() {
    for held_bytes in [1, Limits::default().held_bytes] {
        let options = Config { limits: Limits::default().with_held_bytes(held_bytes), ..Config::default() };
        let cluster = nodes(1, 3).with_config(options).in_place().await;
        let large = "x".repeat(100_000);
        for group in 0..3 {
            for lines in [&["small"; 100][..], &[&large], &["small"; 100]] {
                // The budget does not limit a node's own client.
                let client: Client<Lines> = cluster.node(1).groups(NAME).await.unwrap().group(group);
                try_join_all(lines.iter().map(|line| client.propose((*line).to_owned()))).await.unwrap();
            }
        }
        let (mut consumer, mut next) = (Consumer { bytes_max: 500, ..connect(&cluster, 1, lines()) }, [1; 3]);
        while next != [202; 3] {
            let fetched = consumer.fetch_all(&next).await;
            let offsets = Vec::from_iter(fetched.iter().flat_map(|part| part.offsets.clone()));
            assert!(
                (1..=500).contains(&fetched.iter().map(|part| part.bytes).sum::<usize>()) || offsets == [101],
                "{offsets:?}"
            );
            for (next, part) in next.iter_mut().zip(fetched) {
                let from = *next;
                *next = part.next.unwrap_or(from);
                assert_eq!(part.offsets, Vec::from_iter(from..*next));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_is_cut_off_names_no_old_high_watermark() {
    let cluster = nodes(3, 1).in_place().await;
    let leader = cluster.group_leader(NAME, 0).await;
    let mut consumers = ALL.map(|node| (node, connect(&cluster, node, lines())));
    for (end, cut_off) in [(1, cluster.others(leader)[0]), (2, leader)] {
        for (_, consumer) in &mut consumers {
            assert_eq!(consumer.fetch(end).await.end, end);
        }
        cluster.isolate(cut_off);
        append(&cluster, 0, &["new"]).await;
        for (node, consumer) in &mut consumers {
            let fetched = consumer.fetch(end).await;
            let expected = if *node == cut_off { (NOT_LEADER_OR_FOLLOWER, -1) } else { (0, end + 1) };
            assert_eq!((fetched.code, fetched.end), expected);
        }
        cluster.rejoin(cut_off);
        sleep(Duration::from_secs(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_without_json_is_an_error_at_its_offset() {
    let cluster = nodes(1, 1).in_place().await;
    append(&cluster, 0, &["a", "no char", "b"]).await;
    let mut consumer = connect(&cluster, 1, Port::new().topic(commands::<Topic<char>>(NAME)));
    assert_eq!(consumer.fetch(0).await.offsets, [1]);
    assert_eq!(consumer.fetch(2).await.code, CORRUPT_MESSAGE);
    assert_eq!(consumer.fetch(3).await.offsets, [3]);
}

#[tokio::test(start_paused = true)]
async fn the_changes_of_a_table_are_a_topic_until_it_is_deleted() {
    type Rows = Table<String, u64>;
    let cluster = nodes(1, 1).with_groups("rows", 1, |_| Rows::default()).in_place().await;
    let table = TableClient::from(cluster.groups::<Rows>("rows").await);
    assert!(table.compare_and_set("a", Some(&0), Some(&5)).await.is_ok());
    table.put("a", &1).await.unwrap();
    table.delete("a").await.unwrap();
    let port =
        Port::new().topic(events::<Rows, Change<String, u64>>("rows").key(|change| change.key.clone()));
    let mut consumer = Consumer { topic: "rows.events", ..connect(&cluster, 1, port) };
    let fetched = consumer.fetch(0).await;
    assert_eq!(fetched.values, [r#"{"key":"a","value":1}"#, r#"{"key":"a","value":null}"#]);
    assert_eq!((consumer.seek(0).await, fetched.next), (fetched.offsets[0], Some(fetched.end)));
    cluster.operator().delete_groups("rows").await.unwrap();
    assert_eq!(consumer.fetch(fetched.end).await.code, UNKNOWN_TOPIC_OR_PARTITION);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_full_store_of_offsets_gives_up_only_old_ones() {
    let mut cluster = nodes(1, 16).with_groups(Offsets::NAME, 1, |_| Offsets::default()).in_place().await;
    let (mut consumer, metadata, mut count) = (connect(&cluster, 1, lines()), "m".repeat(4097), 0);
    assert_eq!(consumer.commit("long", 1, 1, &metadata).await, OFFSET_METADATA_TOO_LARGE);
    while count < 1000 && consumer.commit(&count.to_string(), 16, 1, &metadata[1..]).await == 0 {
        count += 1;
    }
    assert_eq!(count, 488);
    cluster.node(1).endpoint().take_snapshot(cluster.directory().names[Offsets::NAME].first).await.unwrap();
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.until_in_place().await;
    let mut consumer = connect(&cluster, 1, lines());
    assert_eq!(consumer.commit("new", 16, 1, &metadata[1..]).await, INVALID_COMMIT_OFFSET_SIZE);
    cluster.advance_time(Duration::from_hours(8 * 24)).await;
    for id in ["0", "new"] {
        assert_eq!(consumer.commit(id, 16, 2, &metadata[1..]).await, 0);
    }
    for (id, offset) in [("0", 2), ("1", -1), ("2", 1), ("new", 2)] {
        assert_eq!(consumer.committed(id).await, offset, "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_rules_of_the_program_guard_reads_and_commits() {
    let cluster = nodes(1, 1).in_place().await;
    let rules =
        |_: &Caller, action: &Action| (*action != Action::Subscribe).then_some(()).ok_or(Denied::new("no"));
    let mut consumer = connect(&cluster, 1, lines().authorize(rules));
    assert_eq!(
        [consumer.fetch(1).await.code, consumer.commit("id", 1, 1, "").await],
        [TOPIC_AUTHORIZATION_FAILED; 2]
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn invalid_slow_and_idle_callers_lose_their_connection() {
    let cluster = nodes(1, 1).in_place().await;
    for (bytes, seconds) in [(&b"GET / HTTP/1.1"[..], 0), (&[0; 4], 0), (&[0, 0, 1, 0, 0], 30)] {
        let mut consumer = connect(&cluster, 1, lines());
        consumer.stream.write_all(bytes).await.unwrap();
        assert_eq!(until_closed(consumer).await, (0, seconds));
    }
    let mut consumer = connect(&cluster, 1, lines());
    consumer.send(3, 1, &i32::MAX.to_be_bytes()).await;
    assert_eq!(until_closed(consumer).await, (0, 0));
    assert!(matches!(until_closed(connect(&cluster, 1, lines().connections(1))).await, (0, 10..=11)));

    // This caller never reads its response.
    let mut consumer = Consumer { wait_ms: 5000, ..connect(&cluster, 1, lines()) };
    timeout(Duration::from_secs(1), consumer.fetch(1)).await.unwrap_err();
    append(&cluster, 0, &[&"x".repeat(200_000)]).await;
    sleep(Duration::from_secs(31)).await;
    assert!(matches!(until_closed(consumer).await, (1..200_000, 0)));
}
