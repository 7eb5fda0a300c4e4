//! Format 16 adds notes to records, blocks of keys, bound numbers, the aging of keys, and forgotten verdicts.
//!
//! The fixture's node has skipped some commands, and then run two equal *rounds*. The backup has the first round. The directory has that
//! one in its snapshot, and the second one in its log. Each round ends with a jump of the clock beyond the expiry of all keys.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::clients::Key;
use lovebird::{Client, OnceKey, ProposeError, Read};
use lovebird_core::client::BatchKey;
use lovebird_tests::in_memory::LONG;
use lovebird_tests::real_node::{RealNode, save};
use lovebird_tests::services::fragile::{Fragile, POISONS, Weak, assert_skipped};

use super::data::{pack, segments, unpack_with_segments};
use crate::reshapes::site::becomes;

/// The first log time of the fixture, in the year 2096. So log time stands still until the fixture is opened.
const BEGINNING: Duration = Duration::from_secs(4_000_000_000);

/// The jump of the clock at the end of a round.
const JUMP: Duration = Duration::from_hours(24 * 30);

/// The time between the two keys of a round that carry their time. Only the first is then old enough to leave.
const PAUSE: Duration = Duration::from_mins(10);

/// The log indexes of the skipped records.
const SKIPS: Range<u64> = 1..21;

/// The log indexes whose verdicts are not forgotten.
const VERDICTS: Range<u64> = 5..21;

/// The number of commands in a round.
const COMMANDS: u64 = 9;

/// The size of a stored reply, with its header.
const REPLY_BYTES: u64 = 6;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-16").join(name)
}

/// The poison works on these nodes.
fn machine(weak: &[u64]) -> RealNode<Fragile> {
    let weak = Weak::new(weak);
    RealNode::new("keys", move || weak.service(1))
}

fn time_of(round: u32) -> Duration {
    BEGINNING + JUMP * round
}

/// The command at a position of a round, from 1. The commands of all rounds count up from 101, and their replies from 1.
fn command(round: u32, position: u64) -> u64 {
    100 + u64::from(round) * COMMANDS + position
}

fn reply_to(command: u64) -> Result<usize, ProposeError> {
    Ok(command as usize - 100)
}

/// Proposes a command under a UUIDv7 of this time.
async fn propose_at(client: &Client<Fragile>, time: Duration, command: u64) -> Result<usize, ProposeError> {
    let key = OnceKey::plain(format!("{:012x}70008{:015x}", time.as_millis(), 0));
    client.propose_once(&key, command).await.map(|done| done.reply)
}

/// Proposes five commands from `first` on, under the round's plain key, its batch and its numbered key.
async fn propose_keyed(client: &Client<Fragile>, round: u32, first: u64) -> Vec<Result<usize, ProposeError>> {
    let plain = OnceKey::plain(format!("plain-{round}"));
    let batch = BatchKey::new(&format!("batch-{round}"), None, &first.to_le_bytes(), true);
    let numbered = Key { name: "producer".to_owned(), number: u64::from(round) + 1 };
    let mut outcomes = vec![client.propose_once(&plain, first).await];
    outcomes
        .extend(client.propose_in_batch(&batch, vec![(0, first + 1), (2, first + 2), (5, first + 3)]).await);
    outcomes.push(client.propose_as(&numbered, first + 4).await);
    outcomes.into_iter().map(|outcome| outcome.map(|done| done.reply)).collect()
}

async fn propose_poison(client: &Client<Fragile>, index: u64) {
    let key = OnceKey::plain(format!("bad-{index}"));
    assert_skipped(&client.propose_once(&key, POISONS + index).await.unwrap_err());
}

/// The log indexes of the skips that the node knows.
async fn verdicts(machine: &RealNode<Fragile>) -> Vec<u64> {
    let (_, records) = machine.operator().failed_records().await.remove(0);
    records.unwrap().iter().map(|record| record.index).collect()
}

async fn session_reply_bytes(machine: &RealNode<Fragile>) -> u64 {
    machine.operator().key_usage().await.unwrap().session_reply_bytes
}

async fn assert_whole(mut machine: RealNode<Fragile>, rounds: u32) {
    let client = machine.start().await.client().with_timeout(LONG);
    for round in 0..rounds {
        let early = propose_at(&client, time_of(round), command(round, 1)).await;
        assert_eq!(early, Err(ProposeError::KeyTooOld), "round {round}");
        // The second key of a round leaves in the next one.
        let late = propose_at(&client, time_of(round) + PAUSE, command(round, 2)).await;
        let expected =
            if round + 1 < rounds { Err(ProposeError::KeyTooOld) } else { reply_to(command(round, 2)) };
        assert_eq!(late, expected, "round {round}");

        let first = command(round, 3);
        assert_eq!(
            propose_keyed(&client, round, first).await,
            Vec::from_iter((first..first + 5).map(reply_to))
        );
        assert_eq!(propose_keyed(&client, round, 900).await, [const { Err(ProposeError::KeyReused) }; 5]);
    }

    // Only the numbered keys have replies in a session, because the other sessions are closed.
    assert_eq!(session_reply_bytes(&machine).await, u64::from(rounds) * REPLY_BYTES);

    // This build could apply the poison.
    propose_poison(&client, SKIPS.start).await;
    assert_eq!(verdicts(&machine).await, Vec::from_iter(VERDICTS));
    let refusal = machine.operator().skip(SKIPS.start).await.unwrap_err().to_string();
    assert!(refusal.contains("applied or skipped long ago"), "{refusal}");

    let next = command(rounds, 1);
    assert_eq!(propose_at(&client, time_of(rounds), next).await, reply_to(next));
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, Vec::from_iter(101..=next));
    machine.stop().await;
}

#[tokio::test]
async fn the_directory_of_the_fixture_answers_each_retry() {
    let machine = machine(&[]);
    let bytes = fs::read_to_string(fixture("segment-bytes.txt")).unwrap().parse().unwrap();
    unpack_with_segments(&fixture("data"), &machine.data(), bytes);
    assert_whole(machine, 2).await;
}

#[tokio::test]
async fn the_backup_of_the_fixture_answers_each_retry() {
    let machine = machine(&[]);
    machine.import(&[fixture("group-0.snapshot")]);
    assert_whole(machine, 1).await;
}

/// What the wall clock of the fixture's node shows, in nanoseconds.
static WALL_CLOCK: AtomicU64 = AtomicU64::new(0);

fn set_wall_clock(time: Duration) {
    WALL_CLOCK.store(time.as_nanos() as u64, Ordering::Relaxed);
}

async fn start_with_key_memory(machine: &mut RealNode<Fragile>, bytes: u64) -> Client<Fragile> {
    machine.set_program(move |builder| builder.keep_records(0).key_memory(bytes));
    machine.start().await.client().with_timeout(LONG)
}

async fn run_round(machine: &mut RealNode<Fragile>, round: u32) {
    let client = machine.node().client().with_timeout(LONG);
    let time = time_of(round);
    propose_at(&client, time, command(round, 1)).await.unwrap();
    machine.node().advance_log_time((time + PAUSE).as_nanos() as u64);
    propose_at(&client, time + PAUSE, command(round, 2)).await.unwrap();
    assert!(propose_keyed(&client, round, command(round, 3)).await.iter().all(Result::is_ok));

    // A client opens a session, and closes it.
    let before = session_reply_bytes(machine).await;
    let guest = lovebird::connect::<Fragile>("keys", [machine.address()]).with_timeout(LONG);
    guest.propose(command(round, 8)).await.unwrap();
    assert!(session_reply_bytes(machine).await > before);
    drop(guest);
    becomes(before, async || session_reply_bytes(machine).await).await;

    // Without memory, each key leaves that can.
    machine.stop().await;
    let client = start_with_key_memory(machine, 1).await;
    becomes(Err(ProposeError::KeyTooOld), async || propose_at(&client, time, command(round, 1)).await).await;
    machine.stop().await;

    // The next command brings the jump into the log.
    let client = start_with_key_memory(machine, 1 << 20).await.without_session();
    client.query((), Read::Linearizable).await.unwrap();
    set_wall_clock(time_of(round + 1));
    machine.operator().correct_time().await.unwrap();
    client.propose(command(round, 9)).await.unwrap();
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let mut machine = machine(&[1]);
    set_wall_clock(BEGINNING);
    machine.set_wall_clock(|| WALL_CLOCK.load(Ordering::Relaxed));
    let client = start_with_key_memory(&mut machine, 1 << 20).await;
    for index in SKIPS {
        propose_poison(&client, index).await;
    }
    machine.operator().take_snapshot().await.unwrap();
    becomes(Vec::from_iter(VERDICTS), async || verdicts(&machine).await).await;

    run_round(&mut machine, 0).await;
    machine.operator().take_snapshot().await.unwrap();
    let backup = machine.path("backup.snapshot");
    save(machine.operator().export().await.unwrap(), &backup).await;
    run_round(&mut machine, 1).await;
    assert_eq!(
        machine.node().status().snapshot,
        SKIPS.end - 1 + COMMANDS,
        "the second round is only in the log"
    );
    machine.stop().await;

    pack(&machine.data(), &fixture("data"));
    fs::copy(backup, fixture("group-0.snapshot")).unwrap();
    let bytes = segments(&machine.data()).last().unwrap().metadata().unwrap().len();
    fs::write(fixture("segment-bytes.txt"), bytes.to_string()).unwrap();
}
