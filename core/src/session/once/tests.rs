//! Compares the keys with a plain model, and checks their layouts and their memory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use super::*;
use crate::format::codec::{Bincode, Codec};
use crate::format::note::{Item, KeyNote, Note};
use crate::format::record::Number;
use crate::format::reply::push_reply;
use crate::format::skip::SKIPPED_REPLY;
use crate::format::versions::{BOUNDS_VERSION, KEYS_VERSION, SURVIVAL_VERSION, Versions};
use crate::session::{KeyBudgets, Opened, Opening, Order, SessionTable, WhenFull};

const SECOND: u64 = 1_000_000_000;

/// A second in the year 2027.
const START: u64 = 1_800_000_000;

/// A key in the form of release 0.2.4.
fn bare(name: u64, seconds: u64) -> (Number, Option<Note>) {
    (Once::number(&name.to_string(), false, seconds as u32).0, None)
}

fn stamped(name: u64, seconds: u64, stamp: u64) -> (Number, Option<Note>) {
    let (number, note) = Once::number(&name.to_string(), false, seconds as u32);
    (Once::bound(number, 1), Some(Note::Key(KeyNote { stamp: stamp as u32, ..note })))
}

fn item(place: u16, keeps_replies: bool, (number, note): (Number, Option<Note>)) -> (Number, Option<Note>) {
    let Some(Note::Key(note)) = note else { panic!("a batch has a note") };
    (Once::of_items(number), Some(Note::Item(note, Item { place, keeps_replies, name_prefix: 0 })))
}

fn key((number, note): (Number, Option<Note>)) -> Once {
    Once::of(number, note).unwrap()
}

fn reply(value: Result<&[u8], &str>) -> Bytes {
    let mut reply = BytesMut::new();
    push_reply(&mut reply, value);
    reply.freeze()
}

fn snapshot(table: &SessionTable, library: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    table.clone().only_for_writing().write(Versions { library, service: 1 }, &mut bytes).unwrap();
    bytes
}

fn restored(table: &SessionTable, library: u32, time: u64) -> SessionTable {
    let bytes = snapshot(table, library);
    let mut again = SessionTable::read(Versions { library, service: 1 }, &mut &bytes[..]).unwrap();
    again.reach(table.reached(), time);
    again
}

/// Does what a leader's entry does.
fn evict(table: &mut SessionTable, time: u64, bytes: u64) {
    let mut aging = table.sessions().aging;
    aging.evicted = table.keys().eviction(&aging.at(time), bytes);
    table.set_aging(aging);
    table.advance(time);
}

/// The rules and the layout of version 4.
#[derive(Default, serde::Serialize)]
struct Model {
    ends: BTreeSet<(u32, KeyId)>,
    kept: BTreeMap<KeyId, (u64, Option<Bytes>)>,
    bytes: usize,
}

#[test]
fn a_key_without_a_note_has_the_life_and_the_bytes_of_version_4() {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
    let mut below = |bound: u64| random.next_u64() % bound;
    let mut table = SessionTable::default();
    let mut model = Model::default();
    let mut time = 0;
    for index in 1..10_000 {
        time += if below(600) == 0 { 30 * SECOND } else { below(SECOND / 10) };
        table.advance(time);
        while model.ends.first().is_some_and(|(end, _)| u64::from(*end) < time / SECOND) {
            let (_, id) = model.ends.pop_first().unwrap();
            model.bytes -= model.kept.remove(&id).unwrap().1.unwrap().len();
        }
        let (number, note) = bare(below(600), below(40));
        let key = key((number, note));
        let reply = reply(if below(9) == 0 { Err("no") } else { Ok(&[7; 20][..below(20) as usize]) });
        let kept = model
            .kept
            .get(&key.id)
            .map_or(Kept::Nothing, |(index, reply)| Kept::Reply(*index, reply.clone().unwrap()));
        assert_eq!(table.kept(number, None), kept);
        assert_eq!(table.kept(Once::bound(number, 1), None), kept, "a bound key repeats an unbound one");
        assert_eq!(table.keep_once(&key, index, &reply), kept == Kept::Nothing);
        if kept == Kept::Nothing {
            model.bytes += reply.len();
            model.ends.insert(((time / SECOND) as u32 + key.seconds, key.id));
            model.kept.insert(key.id, (index, Some(reply)));
        }
        if below(100) == 0 {
            let old = (&table, &table.sessions().links, &model, None::<u8>);
            assert_eq!(snapshot(&table, KEYS_VERSION), Bincode::encode(&old).unwrap());
            table =
                restored(&table, [KEYS_VERSION, SURVIVAL_VERSION, BOUNDS_VERSION][below(3) as usize], time);
        }
    }
}

/// Each request is a single command or a batch, which may stop halfway. Callers have wrong clocks and different expiries, and retry late.
#[test]
fn no_command_runs_twice_within_its_expiry_whatever_leaves() {
    struct Request {
        key: (Number, Option<Note>),
        items: u16,
        /// The seen second of the first use, and the last place that has run.
        first: Option<(u64, u16)>,
    }

    let mut refusals = 0;
    for seed in 0..20 {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut below = |bound: u64| random.next_u64() % bound;
        let mut table = SessionTable::default();
        let mut requests: Vec<Request> = Vec::new();
        let mut time = START * SECOND;
        let mut index = 0;
        for name in 0..3000 {
            time += below(SECOND);
            match below(300) {
                0..10 => evict(&mut table, time, below(20_000)),
                10 => table.tidy_keys(below(2000), 8192),
                11 => table = restored(&table, BOUNDS_VERSION, time),
                12 if seed % 2 == 0 => {
                    let jump = below(5000) * SECOND;
                    table.set_aging(Aging {
                        unseen: table.sessions().aging.unseen + jump,
                        ..table.sessions().aging
                    });
                    time += jump;
                }
                _ => {}
            }
            table.advance(time);
            let stamp = match below(10) {
                0 => 0,
                1 => time / SECOND + below(200),
                2 => time / SECOND - below(5000),
                _ => time / SECOND,
            };
            let new = stamped(name, [700, 705, 1500][below(3) as usize], stamp);
            requests.push(Request { key: new, items: [0, 0, 9][below(3) as usize], first: None });
            for at in [name, below(name + 1)] {
                let request = &mut requests[at as usize];
                let now = table.keys().now();
                let seen = u64::from(now.seen_second);
                let age = request.first.map(|(first, _)| seen - first);
                if age > Some(key(request.key).seconds.into()) {
                    continue;
                }
                for place in 0..=request.items.min(below(12) as u16) {
                    let key =
                        key(if request.items > 0 { item(place, true, request.key) } else { request.key });
                    let has_run = request.first.is_some_and(|(_, last)| place <= last);
                    let is_new = match table.keys().known(&key, &now) {
                        Known::Not if now.may_have_evicted(&key) => {
                            assert!(
                                key.note.stamp + WINDOW_SECONDS_MIN < now.log_second,
                                "a young key is refused"
                            );
                            assert!(
                                age.is_none_or(|age| age > WINDOW_SECONDS_MIN.into()),
                                "a young key has left"
                            );
                            refusals += 1;
                            break;
                        }
                        Known::Not => true,
                        Known::Through(last) => last < place,
                        Known::Whole => false,
                    };
                    assert_eq!(is_new, !has_run, "seed {seed}, request {at}, place {place}");
                    if is_new {
                        index += 1;
                        assert!(table.keep_once(&key, index, &reply(Ok(&index.to_le_bytes()))));
                        request.first = Some((request.first.map_or(seen, |(first, _)| first), place));
                    } else {
                        assert!(!table.keep_once(&key, index + 1, &[]), "a replica must notice a duplicate");
                    }
                    let kept = match table.keys().kept(&key) {
                        Kept::Batch(batch) => batch.item(place),
                        kept => kept,
                    };
                    match kept {
                        Kept::Reply(index, bytes) => assert_eq!(bytes, reply(Ok(&index.to_le_bytes()))),
                        Kept::Index(_) => assert!(!is_new),
                        other => panic!("a key that has run gets {other:?}"),
                    }
                }
            }
        }
        assert!(restored(&table, BOUNDS_VERSION, time) == table);
    }
    assert!(refusals > 1000, "only {refusals} retries were too old");
}

#[test]
fn a_stream_of_keys_with_their_time_levels_off_at_less_than_48_bytes_each() {
    let mut table = SessionTable::default();
    let reply = reply(Ok(&[7; 8]));
    let mut most = 0;
    for index in 1..=200_000 {
        let second = START + index / 200;
        table.advance(second * SECOND);
        assert!(table.keep_once(&key(stamped(index, 86_400, second)), index, &reply));
        if table.keys().bytes() > 2 << 20 {
            assert!(table.keys().bytes() <= 44 * table.keys().count());
            evict(&mut table, second * SECOND, 256 << 10);
        }
        most = most.max(table.keys().index.len());
    }
    assert!(most < 55_000, "the index has had {most} entries");
    let window = table.keys().now().window().unwrap();
    assert!((200..=255).contains(&window), "{window} s");

    // Without the time, a key cannot show that it is not among those that have left.
    let now = table.keys().now();
    assert!(now.may_have_evicted(&key(bare(0, 60))) && !now.may_have_evicted(&key(stamped(0, 60, 0))));
    table.advance((START + 88_000) * SECOND);
    assert!(!table.keys().now().may_have_evicted(&key(bare(0, 60))));
    assert_eq!((table.keys().bytes(), table.keys().now().window()), (0, None));
}

#[test]
fn a_reshape_lets_only_the_oldest_keys_leave_and_their_retries_are_refused() {
    let mut table = SessionTable::default();
    let key_of = |index| key(stamped(index, 86_400, START + index / 10));
    for index in 1..=10_000 {
        table.advance((START + index / 10) * SECOND);
        assert!(table.keep_once(&key_of(index), index, &[]));
    }
    let time = (START + 1000) * SECOND;
    for (bytes, counts) in [(1 << 20, 10_000..10_001), (100_000, 2500..3000), (0, 1200..1400)] {
        table.evict_keys_to(bytes, time);
        table = restored(&table, BOUNDS_VERSION, time);
        let now = table.keys().now();
        assert!(counts.contains(&table.keys().count()), "{} keys are left", table.keys().count());
        for key in (1..=10_000).map(key_of) {
            assert!(table.keys().known(&key, &now) == Known::Whole || now.may_have_evicted(&key));
        }
    }
}

#[test]
fn a_quiet_shard_shares_its_blocks_and_a_short_expiry_frees_them_at_once() {
    let fill = |expiry, seconds: &dyn Fn(u64) -> u64| {
        let mut table = SessionTable::default();
        for index in 1..=10_000 {
            table.advance((START + seconds(index)) * SECOND);
            assert!(table.keep_once(&key(stamped(index, expiry, 0)), index, &reply(Ok(&[7; 8]))));
        }
        (table.keys().count(), table.keys().bytes())
    };
    let (count, bytes) = fill(86_400, &|index| 5 * index);
    assert!(count == 10_000 && bytes <= 48 * count, "{count} keys take {bytes} bytes");
    let (count, _) = fill(5, &|index| index / 100);
    assert!(count < 900, "{count} keys are left");
}

#[test]
fn an_item_with_a_key_that_no_client_makes_has_no_key() {
    let (number, Some(Note::Key(note))) = stamped(1, 60, 0) else { panic!("the key has a note") };
    for (number, note) in [(bare(1, 60).0, note), (number, KeyNote { more_hash: 0, ..note })] {
        let (number, note) = item(0, true, (number, Some(Note::Key(note))));
        assert_eq!(Once::of(number, note), None);
    }
}

#[test]
fn without_its_replies_a_batch_of_any_size_takes_the_same_memory() {
    let bytes_of = |items: u16, keeps_replies| {
        let mut table = SessionTable::default();
        for place in 0..items {
            assert!(table.keep_once(
                &key(item(place, keeps_replies, stamped(1, 60, 0))),
                u64::from(place) + 1,
                &reply(Ok(&[7]))
            ));
        }
        (table.keys().bytes() - table.keys().reply_bytes(), table.keys().reply_bytes())
    };
    let (fixed, _) = bytes_of(1, true);
    assert_eq!([bytes_of(10, true), bytes_of(10_000, true)], [(fixed, 80), (fixed, 80_000)]);
    assert_eq!(bytes_of(10_000, false), (fixed, 8));
}

#[test]
fn a_key_belongs_to_one_request_and_keeps_that_without_its_reply() {
    let mut table = SessionTable::default();
    let large = reply(Ok(&vec![7; 1 << 20]));
    for name in 1..=3 {
        assert!(table.keep_once(&key(stamped(name, 60, 0)), name, &large));
    }
    table.tidy_keys((1 << 20) + 1, 0);
    let table = restored(&table, BOUNDS_VERSION, 0);
    let kept = |(number, note)| table.kept(number, note);
    assert_eq!(kept(stamped(2, 60, 0)), Kept::Index(2));
    assert!(kept(stamped(3, 60, 0)) == Kept::Reply(3, large));

    let (number, Some(Note::Key(note))) = stamped(2, 60, 0) else { panic!("the key has a note") };
    assert_eq!(kept((number, None)), Kept::Index(2), "a node of release 0.2.4 has dropped the note");
    assert_eq!(kept((Once::bound(bare(2, 60).0, 2), Some(Note::Key(note)))), Kept::OtherRequest);
    assert_eq!(kept(item(0, true, stamped(2, 60, 0))), Kept::OtherRequest);
    let other_text = KeyNote { more_hash: note.more_hash ^ 2, ..note };
    assert_eq!(kept((number, Some(Note::Key(other_text)))), Kept::Nothing);
}

#[test]
fn a_skipped_command_says_so_without_its_reply() {
    let mut table = SessionTable::default();
    let skipped = reply(Err(SKIPPED_REPLY));
    assert!(table.keep_once(&key(stamped(1, 60, 0)), 1, &skipped));
    let items = [0, 1].map(|place| key(item(place, true, stamped(2, 60, 0))));
    assert!(table.keep_once(&items[0], 2, &skipped) && table.keep_once(&items[1], 3, &skipped));
    table.tidy_keys(u64::MAX, 0);
    let table = restored(&table, BOUNDS_VERSION, 0);
    assert_eq!(table.keys().reply_bytes(), 0);
    assert_eq!(table.keys().kept(&key(stamped(1, 60, 0))), Kept::Reply(1, skipped.clone()));
    let Kept::Batch(batch) = table.keys().kept(&items[0]) else { panic!("the batch is forgotten") };
    assert_eq!([batch.item(0), batch.item(1)], [Kept::Index(0), Kept::Reply(3, skipped)]);
}

#[test]
fn keys_with_different_expiries_all_leave_in_small_steps() {
    let mut table = SessionTable::default();
    for index in 1..=5000 {
        let second = START + index / 10;
        table.advance(second * SECOND);
        assert!(table.keep_once(&key(stamped(index, 9000 + index % 2 * 1005, second)), index, &[]));
    }
    let later = (START + 1000) * SECOND;
    while table.keys().can_shrink(&table.sessions().aging.at(later)) {
        evict(&mut table, later, 1);
    }
    assert_eq!(table.keys().count(), 0);
}

#[test]
fn a_damaged_block_is_refused() {
    let mut block = Block::new(Class::Plain, 0, 1, (0, 0));
    block.push(&key(bare(1, 5)), 5, 1, Some(&reply(Ok(b"first"))));
    block.push(&key(item(3, true, stamped(2, 5, 0))), 5, 2, Some(&reply(Ok(b"second"))));
    let mut bytes = Vec::new();
    block.encode(&mut bytes);
    assert_eq!((bytes.len(), Block::decode(&bytes)), (29 + 2 * 24 + 5 + 13, Some(block)));
    for at in 0..bytes.len() {
        assert_eq!(Block::decode(&bytes[..at]), None);
        let mut changed = bytes.clone();
        changed[at] ^= 0x80;
        // A checksum covers the snapshot. But whatever passes must be safe to read.
        for stored in Block::decode(&changed).iter().flat_map(Block::all) {
            drop((stored.reply(), stored.items(), stored.end()));
        }
    }
}

#[test]
fn time_alone_adds_no_sessions_to_a_snapshot() {
    let mut table = SessionTable::default();
    table.advance(5 * SECOND);
    assert!(snapshot(&table, 2).is_empty());
}

#[test]
fn numbered_keys_follow_their_budgets_and_stay_bound() {
    let opening = Opening { name: "a".to_owned(), expiry_ms: 1000, order: Order::Unordered };
    let mut table = SessionTable::default();
    table.set_budgets(KeyBudgets::default().with_name_bytes(100));
    assert_eq!(table.open(&opening, 0, WhenFull::Refuse), Opened::Full);
    for (sequence, budget, kept) in [(1, 2, Kept::Index(1)), (2, 3, Kept::Reply(2, Bytes::from("abc")))] {
        table.set_budgets(KeyBudgets::default().with_session_reply_bytes(budget));
        assert_eq!(table.open(&opening, 0, WhenFull::Refuse), Opened::Session(1));
        let number = Number { session: 1, sequence, window: 0 };
        table.keep(number, 0, sequence, b"abc", WhenFull::Refuse);
        table.bind(number, 7);
        table = restored(&table, BOUNDS_VERSION, 0);
        let results =
            [None, Some(Note::Request(7)), Some(Note::Request(8))].map(|note| table.kept(number, note));
        assert_eq!(results, [kept.clone(), kept, Kept::OtherRequest]);
    }
}
