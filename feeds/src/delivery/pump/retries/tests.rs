//! Pumps with an endless backlog meet destinations with limits.

use std::collections::VecDeque;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const ROUND_TRIP: Duration = Duration::from_millis(2);

/// The records a second that pass in the second and the third minute.
fn rate(pumps: usize, mut receive: impl FnMut(usize, Duration) -> Result<(), Advice>) -> f64 {
    let mut pumps: Vec<_> = (0..pumps).map(|_| (Duration::ZERO, Retries::new(1000, false))).collect();
    let mut counted = 0;
    loop {
        let (now, retries) = pumps.iter_mut().min_by_key(|(now, _)| *now).unwrap();
        let sent = *now;
        if sent > 180 * SECOND {
            return counted as f64 / 120.0;
        }
        let records = retries.limit();
        *now += ROUND_TRIP;
        match receive(records, sent).map_err(|advice| retries.failed(Some(advice), Some(records), *now)) {
            Ok(()) => {
                retries.delivered(records, sent);
                counted += if sent > 60 * SECOND { records } else { 0 };
            }
            Err(Next::Retry(pause) | Next::Report(pause)) => *now += pause,
            Err(Next::SetAside) => panic!("no record is bad"),
        }
        *now += retries.delay(*now);
    }
}

/// Takes `allowed` units in any second.
fn window(allowed: usize, pause: Option<Duration>) -> impl FnMut(usize, Duration) -> Result<(), Advice> {
    let mut taken = VecDeque::new();
    move |units, now| {
        taken.retain(|(at, _)| *at + SECOND > now);
        if units + taken.iter().map(|(_, units)| units).sum::<usize>() > allowed {
            return Err(Advice::TryLater(pause));
        }
        taken.push_back((now, units));
        Ok(())
    }
}

#[track_caller]
fn assert_near(found: f64, allowed: usize) {
    assert!(found >= 0.8 * allowed as f64, "{found} of {allowed} records a second");
}

#[test]
fn a_limit_on_requests_is_used_with_full_batches_also_by_many_pumps() {
    for pumps in [1, 4, 16] {
        for requests in [1, 2, 20] {
            for pause in [Some(SECOND), None] {
                let mut receiver = window(requests, pause);
                assert_near(rate(pumps, |_, now| receiver(1, now)), 1000 * requests);
            }
        }
    }
}

#[test]
fn limits_on_requests_and_on_their_size_are_both_used_up() {
    for size in [1, 3, 100, 333, 999] {
        let mut receiver = window(5, Some(SECOND));
        let fits = |records| if records > size { Err(Advice::SendLess) } else { Ok(()) };
        assert_near(rate(1, |records, now| receiver(1, now).and(fits(records))), 5 * size);
    }
}

#[test]
fn a_quota_below_one_batch_is_found() {
    for records in [10, 100, 600, 900] {
        assert_near(rate(1, window(records, Some(SECOND))), records);
    }
}

#[test]
fn a_token_bucket_that_asks_for_too_long_a_pause_gets_evenly_spaced_requests() {
    for (requests, burst) in [(5, 1), (10, 1), (50, 1), (50, 5)] {
        let gap = SECOND / requests;
        let mut full_at = Duration::ZERO;
        let bucket = |_, now| {
            if full_at > now + (burst - 1) * gap {
                return Err(Advice::TryLater(Some(SECOND)));
            }
            full_at = full_at.max(now) + gap;
            Ok(())
        };
        assert_near(rate(1, bucket), 1000 * requests as usize);
    }
}

#[test]
fn a_limit_that_has_ended_is_forgotten() {
    for advice in [Advice::SendLess, Advice::TryLater(None), Advice::TryLater(Some(SECOND))] {
        let receiver = |records, now| if records > 2 && now < 10 * SECOND { Err(advice) } else { Ok(()) };
        assert_near(rate(1, receiver), 500_000);
    }
}

#[test]
fn only_a_single_record_that_the_destination_calls_bad_is_set_aside() {
    let next = |has_topic, advice, records| Retries::new(1000, has_topic).failed(advice, records, SECOND);
    for advice in [Some(Advice::BadRecord), Some(Advice::SendLess)] {
        assert_eq!(next(true, advice, Some(1)), Next::SetAside);
        assert_eq!(next(true, advice, Some(2)), Next::Retry(Duration::ZERO));
        assert_eq!(next(true, advice, None), Next::Report(PAUSE_MIN));
        assert_eq!(next(false, advice, Some(1)), Next::Report(PAUSE_MIN));
    }
    assert_eq!(next(true, None, Some(1)), Next::Report(PAUSE_MIN));
    assert_eq!(next(true, Some(Advice::TryLater(Some(SECOND))), Some(1)), Next::Retry(SECOND));
    assert_eq!(next(true, Some(Advice::TryLater(Some(Duration::MAX))), None), Next::Report(ASKED_PAUSE_MAX));
}
