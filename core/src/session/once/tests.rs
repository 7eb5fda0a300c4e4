//! Compares the keys with a plain model, and checks their budgets and their memory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use super::*;
use crate::format::codec::{Bincode, Codec};
use crate::format::record::Number;
use crate::format::reply::push_reply;
use crate::format::versions::{KEYS_VERSION, SURVIVAL_VERSION, Versions};
use crate::session::{Kept, KeyBudgets, Opened, Opening, Order, SessionTable, WhenFull};

const SECOND: u64 = 1_000_000_000;

fn number(name: u64, seconds: u64) -> Number {
    Once::number(&name.to_string(), false, seconds as u32)
}

fn key(name: u64, seconds: u64) -> Once {
    Once::of(number(name, seconds)).unwrap()
}

fn reply(value: Result<&[u8], &str>) -> Bytes {
    let mut reply = BytesMut::new();
    push_reply(&mut reply, value);
    reply.freeze()
}

fn snapshot(table: &SessionTable, library: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    table.write(Versions { library, service: 1 }, &mut bytes).unwrap();
    bytes
}

fn restored(table: &SessionTable, library: u32) -> SessionTable {
    SessionTable::read(Versions { library, service: 1 }, &mut &snapshot(table, library)[..]).unwrap()
}

/// The rules and the layout of version 4.
#[derive(Default, serde::Serialize)]
struct Model {
    ends: BTreeSet<(u32, KeyId)>,
    kept: BTreeMap<KeyId, (u64, Option<Bytes>)>,
    bytes: usize,
}

impl Model {
    fn advance(&mut self, time: u64) {
        while self.ends.first().is_some_and(|(end, _)| *end < second(time)) {
            let (_, id) = self.ends.pop_first().unwrap();
            self.bytes -= self.kept.remove(&id).unwrap().1.map_or(0, |reply| reply.len());
        }
    }

    fn keep(&mut self, key: Once, time: u64, index: u64, reply: Bytes, budget: usize) {
        if self.bytes + reply.len() > budget {
            for (_, id) in &self.ends {
                if self.bytes > budget / 2 {
                    self.bytes -= self.kept.get_mut(id).unwrap().1.take().map_or(0, |reply| reply.len());
                }
            }
        }
        self.bytes += reply.len();
        self.ends.insert((end(key, time), key.id));
        self.kept.insert(key.id, (index, Some(reply)));
    }
}

#[test]
fn the_results_and_the_bytes_are_those_of_version_4() {
    let budgets = KeyBudgets::default().with_keys(200).with_reply_bytes(2000);
    let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
    let mut below = |bound: u64| random.next_u64() % bound;
    let mut table = SessionTable::default();
    let mut model = Model::default();
    let mut time = 0;
    for index in 1..10_000 {
        time += if below(600) == 0 { 30 * SECOND } else { below(SECOND / 10) };
        table.set_budgets(budgets);
        table.advance(time);
        model.advance(time);
        let number = number(below(600), below(40));
        let key = Once::of(number).unwrap();
        let reply = reply(if below(9) == 0 { Err("no") } else { Ok(&[7; 20][..below(20) as usize]) });
        let (kept, admission) = match model.kept.get(&key.id).cloned() {
            Some((index, Some(reply))) => (Kept::Reply(index, reply), Admission::Duplicate),
            Some((index, None)) => (Kept::Index(index), Admission::Duplicate),
            None if model.kept.len() == 200 => (Kept::Nothing, Admission::Full),
            None => (Kept::Nothing, Admission::New),
        };
        assert_eq!(table.kept(number), kept);
        let bound = Once::of(Once::bound(number, &[1; 32])).unwrap();
        assert_eq!(table.sessions().once.other_form(bound.id).is_some(), kept != Kept::Nothing);
        assert_eq!(table.keep_once(key, time, index, &reply), admission);
        if admission == Admission::New {
            model.keep(key, time, index, reply, 2000);
        }
        if below(100) == 0 {
            assert_eq!(restored(&table, SURVIVAL_VERSION), table);
            let old = (&table, &table.sessions().links, &model, None::<u8>);
            assert_eq!(snapshot(&table, KEYS_VERSION), Bincode::encode(&old).unwrap());
            table = restored(&table, KEYS_VERSION + 2 * below(2) as u32);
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
fn the_memory_of_ended_keys_is_freed_as_fast_as_new_keys_come() {
    let mut keys = OnceKeys::default();
    for name in 0..5000 {
        let time = name / 1000 * SECOND;
        if name % 1000 == 0 {
            keys.advance(time);
        }
        keys.enter(key(name, 0), time);
        assert!(keys.ends.len() <= 1100, "{} keys take memory", keys.ends.len());
    }
}

#[test]
fn a_raised_budget_drops_only_the_replies_that_do_not_fit_and_no_key() {
    let mut table = SessionTable::default();
    table.set_budgets(KeyBudgets::default().with_reply_bytes(40 << 20));
    let large = vec![7; 1 << 20];
    for name in 1..=41 {
        table.keep_once(key(name, name), 0, name, &large);
    }
    let table = restored(&table, SURVIVAL_VERSION);
    assert_eq!(table.usage().keys, 41);
    assert_eq!(table.kept(number(2, 2)), Kept::Index(2));
    assert!(table.kept(number(3, 3)) == Kept::Reply(3, large.into()));
}

#[test]
fn numbered_keys_and_their_replies_follow_their_budgets() {
    let opening = Opening { name: "a".to_owned(), expiry_ms: 1000, order: Order::Unordered };
    let mut table = SessionTable::default();
    table.set_budgets(KeyBudgets::default().with_name_bytes(100));
    assert_eq!(table.open(&opening, 0, WhenFull::Refuse), Opened::Full);
    for (sequence, budget, kept) in [(1, 2, Kept::Index(1)), (2, 3, Kept::Reply(2, Bytes::from("abc")))] {
        table.set_budgets(KeyBudgets::default().with_session_reply_bytes(budget));
        assert_eq!(table.open(&opening, 0, WhenFull::Refuse), Opened::Session(1));
        let number = Number { session: 1, sequence, window: 0 };
        table.keep(number, 0, sequence, b"abc", WhenFull::Refuse);
        assert_eq!(table.kept(number), kept);
    }
}

#[test]
fn a_key_with_a_short_reply_has_72_bytes_on_a_leader() {
    assert!(size_of::<(replies::Place, replies::Stored)>() + 2 * size_of::<(KeyId, u32)>() <= 72);
}
