//! Format 17 adds entries with many wakes, skipped wakes, the wake that sets a timer aside, and the two forms of ready-made timers.
//!
//! Each of the fixture's two nodes, in memory and in SQLite, has granted a lease, and has then run two equal *rounds*. In a round, twenty
//! alarms are due at once, and one of them fails. The backup has the first round. The directory has that one in its snapshot, and the
//! second one in its log.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lovebird::{Client, OnDisk, Read};
use lovebird_sqlite::SqliteStore;
use lovebird_tests::in_memory::LONG;
use lovebird_tests::real_node::{RealNode, save};

use super::data::{pack, segments, unpack_with_segments};
use crate::reshapes::site::becomes;
use crate::timers::desk::{Answer, CURSED, Command, Form, InMemory, InStore, MENDED};

type InSqlite = OnDisk<InStore<SqliteStore>>;

/// The wall clock of the fixture's nodes, in the year 2096. So log time stands still until the fixture is opened.
const BEGINNING_NS: u64 = 4_000_000_000_000_000_000;

/// The key of the lease.
const SEAT: u32 = 100;

fn fixture(form: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-17").join(form).join(name)
}

fn number(form: &str, name: &str) -> u64 {
    fs::read_to_string(fixture(form, name)).unwrap().parse().unwrap()
}

async fn ask<S: Form>(client: &Client<S>, key: u32) -> Answer {
    client.query(key, Read::Linearizable).await.unwrap().answer
}

async fn assert_whole<S: Form>(mut machine: RealNode<S>, form: &str) -> RealNode<S> {
    let client = machine.start().await.client().with_timeout(LONG);
    let token = number(form, "token.txt");
    assert_eq!(
        ask(&client, SEAT).await,
        Answer { has_alarm: false, token: Some(token), failed: vec![CURSED] }
    );
    for key in 0..20 {
        assert_eq!(ask(&client, key).await.has_alarm, key == CURSED);
    }
    assert!(machine.node().access().trouble_kinds().contains(&"failed_timers"));

    assert!(client.propose(Command::Lease(SEAT + 1, Duration::MAX)).await.unwrap().reply > Some(token));
    client.propose(Command::Set(MENDED, MENDED + 1, Duration::MAX)).await.unwrap();
    assert_eq!(client.propose(Command::Retry(CURSED)).await.unwrap().reply, Some(0));
    becomes(Answer::default(), async || ask(&client, CURSED).await).await;
    machine.stop().await;
    machine
}

async fn open<S: Form>(form: &str) {
    let machine = RealNode::new("timers", S::new);
    unpack_with_segments(&fixture(form, "data"), &machine.data(), number(form, "segment-bytes.txt"));
    assert!(!assert_whole(machine, form).await.has_replaced_data());

    let machine = RealNode::new("timers", S::new);
    machine.import(&[fixture(form, "group-0.snapshot")]);
    assert_whole(machine, form).await;
}

#[tokio::test]
async fn the_timers_in_memory_continue() {
    open::<InMemory>("memory").await;
}

#[tokio::test]
async fn the_timers_in_sqlite_continue() {
    open::<InSqlite>("sqlite").await;
}

async fn run_round<S: Form>(client: &Client<S>) {
    client.propose(Command::Set(0, 20, Duration::ZERO)).await.unwrap();
    becomes(Answer { failed: vec![CURSED], ..Answer::default() }, async || ask(client, 19).await).await;
}

async fn create<S: Form>(form: &str) {
    assert!(!fixture(form, "").exists(), "the fixture exists");
    let mut machine = RealNode::new("timers", S::new);
    machine.set_wall_clock(|| BEGINNING_NS);
    let client = machine.start().await.client().with_timeout(LONG);
    let token = client.propose(Command::Lease(SEAT, Duration::from_hours(24))).await.unwrap().reply.unwrap();
    run_round(&client).await;
    machine.operator().take_snapshot().await.unwrap();
    let backup = machine.path("backup.snapshot");
    save(machine.operator().export().await.unwrap(), &backup).await;
    run_round(&client).await;
    machine.stop().await;

    pack(&machine.data(), &fixture(form, "data"));
    fs::copy(backup, fixture(form, "group-0.snapshot")).unwrap();
    let bytes = segments(&machine.data()).last().unwrap().metadata().unwrap().len();
    fs::write(fixture(form, "segment-bytes.txt"), bytes.to_string()).unwrap();
    fs::write(fixture(form, "token.txt"), token.to_string()).unwrap();
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    create::<InMemory>("memory").await;
    create::<InSqlite>("sqlite").await;
}
