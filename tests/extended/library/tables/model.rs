//! Each kind of table behaves like a `BTreeMap`, and encoded keys sort like the keys.

use std::ops::{Bound, RangeBounds};
use std::time::SystemTime;

use lovebird::store::Store;
use lovebird::tables::{Answer, InStore, Outcome, Query, TableKey, TableStore};
use lovebird::{Context, DiskStateMachine, Snapshot, StateMachine};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

trait Subject {
    fn step(&mut self, context: &Context, step: Step<u32, String>) -> Outcome;
    fn ask(&self, query: Query<u32>) -> Answer<u32, String>;
}

fn at(index: u64) -> Context {
    Context::for_test(index, SystemTime::UNIX_EPOCH)
}

impl Subject for InMemory {
    fn step(&mut self, context: &Context, step: Step<u32, String>) -> Outcome {
        if context.index().is_multiple_of(7) {
            let mut bytes = Vec::new();
            self.snapshot(1).write(&mut bytes).unwrap();
            self.restore(1, Snapshot::read(1, &mut &bytes[..]).unwrap());
        }
        self.apply(context, step)
    }

    fn ask(&self, query: Query<u32>) -> Answer<u32, String> {
        self.query(&at(0), query)
    }
}

impl<S: Store + TableStore<Writer = S::Transaction, Reader = S::View>> Subject
    for (S, InStore<u32, String, S>)
{
    fn step(&mut self, context: &Context, step: Step<u32, String>) -> Outcome {
        let mut transaction = self.0.begin().unwrap();
        S::begin_call(&mut transaction, context).unwrap();
        if context.index() == 1 {
            self.1.migrate(&mut transaction, 1).unwrap();
        }
        let outcome = self.1.apply(&mut transaction, context, step).unwrap();
        S::end_call(&mut transaction).unwrap();
        self.0.commit(transaction).unwrap();
        outcome
    }

    fn ask(&self, query: Query<u32>) -> Answer<u32, String> {
        let mut view = self.0.view().unwrap();
        S::begin_query(&mut view, &at(0)).unwrap();
        self.1.query(&view, &at(0), query).unwrap()
    }
}

/// Each row as its version, key and value.
fn listed(answer: &Answer<u32, String>) -> Vec<(u64, u32, String)> {
    answer.rows().unwrap().into_iter().map(|row| (row.version, row.key, row.value)).collect()
}

/// Conditions (key, kind), changes, and a range with its limit.
type Round = (Vec<(u32, u8)>, Vec<(u32, Option<String>)>, (Bound<u32>, Bound<u32>), usize);

fn round() -> impl Strategy<Value = Round> {
    let key = || 250..262_u32;
    let bound = || {
        prop_oneof![key().prop_map(Bound::Included), key().prop_map(Bound::Excluded), Just(Bound::Unbounded)]
    };
    let value = proptest::option::weighted(0.7, (0..3_usize).prop_map(|length| "a".repeat(length)));
    (vec((key(), 0..5_u8), 0..3), vec((key(), value), 0..6), (bound(), bound()), 0..9_usize)
}

fn compare(mut table: impl Subject, rounds: &[Round]) {
    let mut model = BTreeMap::<u32, (u64, u32, String)>::new();
    for (index, (conditions, writes, keys, limit)) in (1..).zip(rounds) {
        let (mut step, mut expected) = (Step::new(), Outcome::Done);
        for (condition, (key, kind)) in (0..).zip(conditions) {
            let (version, holds);
            version = model.get(key).map_or(0, |row| row.0);
            (step, holds) = match kind {
                0 => (step.if_absent(key), version == 0),
                1 => (step.if_present(key), version > 0),
                2 => (step.if_version(key, version), true),
                3 => (step.if_version(key, index - 1), version == index - 1),
                _ => (step.if_value(key, &"a".to_owned()), model.get(key).is_some_and(|row| row.2 == "a")),
            };
            if !holds && expected == Outcome::Done {
                expected = Outcome::Conflict { condition, version };
            }
        }
        let before = model.clone();
        for (key, value) in writes {
            (step, _) = match value {
                Some(value) => (step.put(key, value), model.insert(*key, (index, *key, value.clone()))),
                None => (step.delete(key), model.remove(key)),
            };
        }
        if expected != Outcome::Done {
            model = before.clone();
        }
        let context = at(index);
        assert_eq!(table.step(&context, step), expected);
        let changed = (250..262).filter(|key| before.get(key) != model.get(key));
        let events =
            Vec::from_iter(changed.map(|key| Change::new(key, model.get(&key).map(|row| row.2.clone()))));
        assert_eq!(context.take_events::<Change<u32, String>>().unwrap(), events);

        assert_eq!(listed(&table.ask(Query::get(&255))).first(), model.get(&255));
        let page = table.ask(Query::range(*keys, *limit as u32));
        let mut within = model.values().filter(|row| keys.contains(&row.1)).cloned();
        assert_eq!(listed(&page), Vec::from_iter(within.by_ref().take(*limit)));
        assert_eq!(page.has_more(), within.next().is_some());
        let mut recent =
            Vec::from_iter(model.values().filter(|row| index / 2 < row.0 && row.0 < index).cloned());
        recent.sort();
        assert_eq!(listed(&table.ask(Query::changed(index / 2, index - 1))), recent);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn all_three_tables_behave_like_a_map(rounds in vec(round(), 1..60)) {
        let [redb, sqlite] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        compare(InMemory::default(), &rounds);
        compare((lovebird_redb::RedbStore::open(redb.path()).unwrap(), InStore::default()), &rounds);
        compare((lovebird_sqlite::SqliteStore::open(sqlite.path()).unwrap(), InStore::default()), &rounds);
    }

    #[test]
    fn encoded_keys_sort_like_the_keys(
        mut keys in vec((vec(proptest::sample::select(&[0_u8, 1, 255][..]), 0..4), -2..2_i8, any::<(bool, i64)>()), 200),
    ) {
        keys.sort_by_cached_key(|key| {
            let mut bytes = Vec::new();
            key.encode(&mut bytes);
            bytes
        });
        prop_assert!(keys.is_sorted());
    }
}

#[test]
fn snapshots_stay_as_they_were_while_a_table_grows_and_shrinks() {
    let (mut table, mut model, mut kept) = (InMemory::default(), BTreeMap::new(), Vec::new());
    for index in 1..=8 {
        let (mut step, mut random) = (Step::new(), at(index).random());
        for key in (0..3000).filter(|_| random.below(3) > 0) {
            (step, _) = match index {
                3..=6 => (step.delete(&key), model.remove(&key)),
                _ => (step.put(&key, &String::new()), model.insert(key, (index, key, String::new()))),
            };
        }
        table.apply(&at(index).without_events(), step);
        kept.push((table.snapshot(1), Vec::from_iter(model.values().cloned())));
    }
    for (snapshot, mut rows) in kept {
        assert_eq!(listed(&snapshot.ask(Query::range(.., u32::MAX))), rows);
        rows.sort();
        assert_eq!(listed(&snapshot.ask(Query::changed(0, u64::MAX))), rows);
    }
}
