//! The rules without a cluster. `Timers` and `TimerTable` must agree on each of them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird::check::Rng;
use lovebird::store::{ReadTimers, Result, WriteTimers};
use lovebird::timers::TimerTable;
use lovebird::{Context, Snapshot, Timers};

#[derive(Default)]
struct Entries(RefCell<BTreeMap<Vec<u8>, Vec<u8>>>);

impl ReadTimers for Entries {
    fn timer_entry_from(&self, key: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        Ok(self.0.borrow().range(key.to_vec()..).next().map(|(key, value)| (key.clone(), value.clone())))
    }
}

impl WriteTimers for Entries {
    fn put_timer_entry(&self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        match value {
            Some(value) => self.0.borrow_mut().insert(key.to_vec(), value.to_vec()),
            None => self.0.borrow_mut().remove(key),
        };
        Ok(())
    }
}

const TABLE: TimerTable<String> = TimerTable::new("a");
/// Its name begins with that of the other table.
const NEIGHBOUR: TimerTable<String> = TimerTable::new("ad");

fn at(millis: u64, term: u64) -> Context {
    Context::for_test(1, SystemTime::UNIX_EPOCH + Duration::from_millis(millis)).with_term(term)
}

#[test]
fn a_lease_gets_one_grace_and_only_after_an_outage() {
    // The duration, the term and the time of the first wake, and the end of the grace.
    for (duration, term, wake, grace_ends) in [
        (5_000, 1, 5_000, None),
        (5_000, 1, 6_000, None),
        (5_000, 1, 6_001, Some(11_001)),
        (5_000, 2, 5_000, Some(10_000)),
        (100, 2, 100, Some(2_100)),
    ] {
        let mut timers = Timers::default();
        timers.lease(&at(0, 1), 'a', Duration::from_millis(duration)).unwrap();
        assert_eq!(timers.pop_due(&at(duration - 1, term)), None);
        assert_eq!(timers.pop_due(&at(wake, term)).is_none(), grace_ends.is_some());
        assert_eq!(timers.next_wake(), grace_ends.map(|end| at(end, 1).time()));
        assert_eq!(timers.pop_due(&at(1_000_000, 9)), grace_ends.map(|_| 'a'));
    }
}

#[test]
fn tokens_rise_within_a_record_and_across_a_restore() {
    let mut timers = Timers::default();
    let lease = |timers: &mut Timers<char>, millis| {
        let token = timers.lease(&at(millis, 1), 'a', Duration::MAX).unwrap();
        assert!(!timers.release(&'a', token - 1) && timers.release(&'a', token));
        token
    };
    let first = lease(&mut timers, 1_000);
    let mut restored = timers.clone();
    let lost = [lease(&mut timers, 1_000), lease(&mut timers, 2_000)];
    assert_eq!(
        [first, lost[0], lost[1], lease(&mut restored, 3_000)],
        [1_000_000, 1_000_001, 2_000_000, 3_000_000]
    );
}

#[test]
fn a_table_and_a_restored_snapshot_follow_the_timers_in_memory() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed, 0);
        let (mut timers, mut store) = (Timers::<String>::default(), Entries::default());
        let (mut millis, mut term) = (0, 1);
        for _ in 0..200 {
            (millis, term) = (millis + rng.below(800), term + u64::from(rng.once_in(20)));
            let (context, key) = (at(millis, term), rng.below(6).to_string());
            let (duration, token) =
                (Duration::from_secs(rng.below(4)), timers.token(&key).unwrap_or(0) + rng.below(2));
            NEIGHBOUR.set(&store, &context, key.clone(), Duration::ZERO).unwrap();
            match rng.below(9) {
                0 => {
                    timers.set(&context, key.clone(), duration);
                    TABLE.set(&store, &context, key.clone(), duration).unwrap();
                }
                1 | 2 => assert_eq!(
                    timers.lease(&context, key.clone(), duration),
                    TABLE.lease(&store, &context, key.clone(), duration).unwrap()
                ),
                3 => assert_eq!(
                    timers.renew(&context, &*key, token),
                    TABLE.renew(&store, &context, &*key, token).unwrap()
                ),
                4 => assert_eq!(timers.release(&key, token), TABLE.release(&store, &key, token).unwrap()),
                5 => assert_eq!(timers.cancel(&key), TABLE.cancel(&store, &key).unwrap()),
                6 => assert_eq!(timers.pop_due(&context), TABLE.pop_due(&store, &context).unwrap()),
                7 => {
                    timers.retain(|other| *other != key);
                    TABLE.retain(&store, |other| *other != key).unwrap();
                }
                _ => {
                    let (mut plain, mut described) = (Vec::new(), Vec::new());
                    timers.write(&mut plain).unwrap();
                    timers.write_described(&mut described).unwrap();
                    assert_eq!(Timers::read(1, &mut &plain[..]).unwrap(), timers);
                    assert_eq!(Timers::read_described(1, &mut &described[..]).unwrap(), timers);
                    store = Entries::default();
                    TABLE.import(&store, &timers).unwrap();
                }
            }
            assert_eq!(timers.get(&key), TABLE.get(&store, &key).unwrap());
            assert_eq!(timers.next_wake(), TABLE.next_wake(&store).unwrap());
        }
    }
}
