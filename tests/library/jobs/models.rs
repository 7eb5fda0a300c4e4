//! Session windows and joins of streams, against models that see all records at once.

use std::time::Duration;

use lovebird::Context;
use lovebird::jobs::{SessionWindows, StreamJoin};
use lovebird_core::format::codec::{from_cbor, to_cbor};
use proptest::collection::vec;
use proptest::prelude::*;

use lovebird_tests::services::counts::at;

#[derive(Clone, Copy, Debug)]
struct Record {
    id: usize,
    key: u8,
    time: u64,
    is_left: bool,
    /// That of its source group.
    watermark: u64,
    /// The job's watermark, if its timers run after this record.
    wake: Option<u64>,
}

/// Records from so many source groups. They lie up to `behind` seconds before their watermarks.
fn records(groups: usize, behind: u64) -> impl Strategy<Value = Vec<Record>> {
    let record = (0..groups, 0..4u64, 0..3u8, 0..behind + 15, any::<bool>(), any::<bool>());
    vec(record, 0..60).prop_map(move |drawn| {
        let mut watermarks = vec![0u64; groups];
        let record =
            |(id, (group, step, key, offset, is_left, wakes)): (_, (usize, u64, _, u64, _, bool))| {
                watermarks[group] += step;
                let watermark = watermarks[group];
                let wake = watermarks.iter().min().copied().filter(|_| wakes);
                Record {
                    id,
                    key,
                    time: (watermark + offset).saturating_sub(behind),
                    is_left,
                    watermark,
                    wake,
                }
            };
        drawn.into_iter().enumerate().map(record).collect()
    })
}

fn context(second: u64) -> Context {
    Context::for_test(1, at(second))
}

const END: u64 = 10_000;

/// Returns the records of each session, and the late ones. Checks each window, and the time at which it closes.
fn sessions_of(records: &[Record], gap: u64) -> (Vec<Vec<usize>>, Vec<usize>) {
    let empty = SessionWindows::<u8, Vec<usize>>::with_gap(Duration::from_secs(gap));
    let mut closed = Vec::new();
    let mut wake = |sessions: &mut SessionWindows<u8, Vec<usize>>, now| {
        for (window, key, mut ids) in sessions.close(&context(now)) {
            let times = || ids.iter().map(|id| records[*id].time);
            assert_eq!(
                (window.start, window.end),
                (at(times().min().unwrap()), at(times().max().unwrap() + gap))
            );
            assert_eq!((at(records[ids[0]].time), records[ids[0]].key), (window.start, key));
            assert!(window.end <= at(now));
            ids.sort_unstable();
            closed.push(ids);
        }
        assert!(sessions.iter().all(|(window, ..)| window.end > at(now)));
        assert_eq!(sessions.next_close(), sessions.iter().map(|(window, ..)| window.end).min());
        *sessions = from_cbor(&to_cbor(sessions).unwrap()).unwrap();
    };
    let mut sessions = empty.clone();
    let mut late = Vec::new();
    for it in records {
        let added = sessions.add(&context(it.watermark), at(it.time), it.key, vec![it.id], Extend::extend);
        late.extend(added.err().map(|_| it.id));
        it.wake.into_iter().for_each(|now| wake(&mut sessions, now));
    }
    wake(&mut sessions, END);
    assert_eq!(sessions, empty);
    closed.sort();
    (closed, late)
}

fn ids_of(sessions: impl Iterator<Item = Vec<Record>>) -> Vec<Vec<usize>> {
    let mut ids: Vec<Vec<usize>> = sessions.map(|session| session.iter().map(|it| it.id).collect()).collect();
    ids.iter_mut().for_each(|ids| ids.sort_unstable());
    ids.sort();
    ids
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn records_in_time_form_the_sessions_of_their_sorted_list(records in records(3, 0), gap in 1..8u64) {
        let mut sorted = records.clone();
        sorted.sort_by_key(|it| (it.key, it.time));
        let sessions = sorted.chunk_by(|one, next| one.key == next.key && next.time < one.time + gap);
        prop_assert_eq!(sessions_of(&records, gap), (ids_of(sessions.map(Vec::from)), Vec::new()));
    }

    #[test]
    fn a_record_behind_the_watermark_joins_only_open_sessions(records in records(1, 12), gap in 1..8u64) {
        let mut sessions: Vec<Vec<Record>> = Vec::new();
        let mut late = Vec::new();
        for new in &records {
            let is_open = |session: &[Record]| session.iter().any(|it| it.time + gap > new.watermark);
            let is_near = |it: &Record| it.key == new.key && it.time.abs_diff(new.time) < gap;
            let touched = sessions.extract_if(.., |session| is_open(session) && session.iter().any(is_near));
            let merged: Vec<Record> = touched.flatten().chain([*new]).collect();
            if is_open(&merged) { sessions.push(merged) } else { late.push(new.id) }
        }
        prop_assert_eq!(sessions_of(&records, gap), (ids_of(sessions.into_iter()), late));
    }

    #[test]
    fn a_join_pairs_all_near_records_that_are_not_late(records in records(3, 12), distance in 0..8u64) {
        let empty = StreamJoin::<u8, usize, usize>::within(Duration::from_secs(distance));
        let mut unmatched = Vec::new();
        let mut wake = |join: &mut StreamJoin<u8, usize, usize>, now, added: &[Record]| {
            let gone = join.close(&context(now));
            unmatched.extend(gone.left.into_iter().chain(gone.right).map(|(_, id)| id));
            let oldest = added.iter().map(|it| it.time + 2 * distance).filter(|last| *last >= now).min();
            assert_eq!(join.next_close(), oldest.map(|last| at(last) + Duration::from_nanos(1)));
            *join = from_cbor(&to_cbor(join).unwrap()).unwrap();
        };
        let mut join = empty.clone();
        let mut pairs = Vec::new();
        let mut added = Vec::new();
        for it in records {
            let pair = |left: &usize, right: &usize| pairs.push((*left, *right));
            let result = match it.is_left {
                true => join.add_left(&context(it.watermark), at(it.time), it.key, it.id, pair),
                false => join.add_right(&context(it.watermark), at(it.time), it.key, it.id, pair),
            };
            prop_assert_eq!(result.is_err(), it.time + distance < it.watermark);
            added.extend(result.map(|()| it));
            it.wake.into_iter().for_each(|now| wake(&mut join, now, &added));
        }
        wake(&mut join, END, &added);
        prop_assert_eq!(join, empty);

        let partners = |one: Record| {
            added.iter().filter(move |it| {
                it.is_left != one.is_left && it.key == one.key && it.time.abs_diff(one.time) <= distance
            })
        };
        let lefts = added.iter().filter(|it| it.is_left);
        pairs.sort_unstable();
        prop_assert_eq!(pairs, Vec::from_iter(lefts.flat_map(|left| partners(*left).map(|it| (left.id, it.id)))));
        let lonely = added.iter().filter(|it| partners(**it).count() == 0);
        unmatched.sort_unstable();
        prop_assert_eq!(unmatched, Vec::from_iter(lonely.map(|it| it.id)));
    }
}
