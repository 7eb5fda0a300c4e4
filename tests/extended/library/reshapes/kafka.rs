//! The committed offsets of Kafka's clients.

use std::time::{Duration, Instant};

use lovebird::security::Caller;
use lovebird::services::NoService;
use lovebird::{NodeBuilder, OnDisk};
use lovebird_kafka::{Offsets, Port, events};
use lovebird_tests::in_memory::LONG;
use wallet::{Payment, WALLETS, on_sqlite};

use super::site::*;
use lovebird_tests::kafka::{Consumer, Fetched};

type Disk = OnDisk<on_sqlite::Wallet>;

const OFFSET_OUT_OF_RANGE: i16 = 1;

fn port() -> Port {
    Port::new().topic(events::<Disk, Payment>(WALLETS).named("payments"))
}

fn program(count: u32) -> NodeBuilder<NoService> {
    wallets(on_disk, count).groups(Offsets::NAME, 1, |_| Offsets::default())
}

/// Its responses are small, so that each run needs several fetches.
fn consumer(site: &Site<NoService>) -> Consumer {
    let stream = port().in_memory(&site.node, Caller::default());
    Consumer { stream, topic: "payments", wait_ms: 0, bytes_min: 1, bytes_max: 200 }
}

/// Fetches until each partition is at its end or has an error. One response need not have all that the logs have.
async fn read_to_end(reader: &mut Consumer, mut offsets: Vec<i64>) -> Vec<Fetched> {
    let deadline = Instant::now() + LONG;
    let mut all = Vec::from_iter(offsets.iter().map(|_| Fetched::default()));
    loop {
        let mut is_done = true;
        for (number, part) in reader.fetch_all(&offsets).await.into_iter().enumerate() {
            offsets[number] = part.next.unwrap_or(offsets[number]);
            is_done &= part.code != 0 || offsets[number] == part.end;
            all[number].code = part.code;
            all[number].offsets.extend(part.offsets);
            all[number].values.extend(part.values);
        }
        if is_done {
            return all;
        }
        assert!(Instant::now() < deadline, "the consumer stays at {offsets:?}, with {all:?}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_consumer_continues_in_all_new_partitions_or_learns_that_it_has_missed_messages() {
    let site = Site::new(program(1), 2).await;
    let old = site.groups::<Disk>(WALLETS).await;
    done(&old, deposit("ada", 100)).await;
    done(&old, pay("ada", "nobody", 1, Duration::ZERO)).await;
    let mut reader = consumer(&site);
    let first = reader.seek(-2).await;
    let fetched = read_to_end(&mut reader, vec![first]).await.remove(0);
    assert_eq!(fetched.values.len(), 1, "{fetched:?}");
    assert_eq!(reader.commit("prompt", 1, fetched.offsets[0] + 1, "").await, 0);
    assert_eq!(reader.commit("late", 1, first, "").await, 0);

    let successor = Successor::new(program(2));
    let error = successor.reshape().kafka(port()).run([&site.address]).await.unwrap_err().to_string();
    assert!(
        error.contains("{\"late\"} have not read all") && error.ends_with("takes commands again."),
        "{error}"
    );
    let report = successor.reshape().kafka(port()).skip_kafka_messages().run([&site.address]).await.unwrap();
    assert!(matches!(&report.warnings[..], [warning] if warning.contains("\"late\"")), "{report}");
    site.stop().await;

    let site = successor.start().await;
    let new = site.groups::<Disk>(WALLETS).await;
    let names = ["bob", "cyd", "dan", "eve", "fay", "gus"];
    for name in names {
        done(&new, deposit(name, 100)).await;
        done(&new, pay(name, "ada", 2, Duration::ZERO)).await;
    }
    let mut reader = consumer(&site);
    let offsets = reader.all_committed("prompt", 2).await;
    let fetched = read_to_end(&mut reader, offsets).await;
    assert!(fetched.iter().all(|part| part.code == 0 && !part.values.is_empty()), "{fetched:?}");
    assert_eq!(fetched.iter().map(|part| part.values.len()).sum::<usize>(), names.len());
    let offset = reader.committed("late").await;
    assert_eq!(read_to_end(&mut reader, vec![offset]).await[0].code, OFFSET_OUT_OF_RANGE);
    site.stop().await;
}
