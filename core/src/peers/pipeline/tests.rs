use std::collections::VecDeque;

use super::*;

const MILLI: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn the_more_groups_are_busy_the_later_the_next_batch_follows_a_slow_one() {
    for count in [3, 64] {
        let groups = BusyGroups::default();
        let mut all: Vec<Pipeline> = (0..count).map(|_| Pipeline::new(&groups)).collect();
        all.iter_mut().for_each(|one| _ = one.has_room(1, || 0));
        let own = &mut all[0];
        for in_flight in 1..BURST {
            assert!(!own.has_room(in_flight, || 0));
            assert_eq!(own.pause(Duration::MAX), PACE_MIN * count);
            tokio::time::sleep(PACE_MIN * count).await;
            assert!(own.has_room(in_flight, || 0));
        }
        assert!(!own.has_room(BURST, || 0));
        assert_eq!(own.pause(Duration::MAX), Duration::MAX);
    }
}

#[tokio::test(start_paused = true)]
async fn many_busy_groups_have_one_batch_each_in_flight() {
    let groups = BusyGroups::default();
    let mut own = Pipeline::new(&groups);
    let mut depth = || (0..).find(|in_flight| !own.has_room(*in_flight, || 0)).unwrap();
    assert_eq!(depth(), BURST);
    let mut others: Vec<Pipeline> = (1..BUSY_GROUPS_MANY).map(|_| Pipeline::new(&groups)).collect();
    others.iter_mut().for_each(|other| _ = other.has_room(1, || 0));
    assert_eq!(depth(), 1);
    others[0].has_room(0, || 0);
    assert_eq!(depth(), BURST);
    others[0].has_room(2, || 0);
    assert_eq!(depth(), 1);
    others.pop();
    assert_eq!(depth(), BURST);
}

/// What a pipeline did with commands that arrived all the time.
#[derive(Debug, Default)]
struct Seen {
    depth: usize,
    /// The longest time between two batches.
    gap: Duration,
}

/// Offers a batch of this weight in each millisecond, for ten seconds. Reports the last second.
async fn drive(pipeline: &mut Pipeline, round_trip: Duration, weight: usize) -> Seen {
    let (mut in_flight, mut seen) = (VecDeque::<Instant>::new(), Seen::default());
    let mut newest = Instant::now();
    for millis in 0..10_000 {
        let now = Instant::now();
        while let Some(sent) = in_flight.pop_front_if(|sent| sent.until(now) >= round_trip) {
            pipeline.measure(sent);
        }
        if millis == 9_000 {
            seen = Seen::default();
        }
        while pipeline.has_room(in_flight.len(), || in_flight.len() * weight) {
            in_flight.push_back(now);
            seen.gap = seen.gap.max(std::mem::replace(&mut newest, now).until(now));
        }
        seen.depth = seen.depth.max(in_flight.len());
        tokio::time::advance(MILLI).await;
    }
    seen
}

#[tokio::test(start_paused = true)]
async fn the_pace_follows_the_round_trip_and_the_weight_bounds_the_depth() {
    // One pipeline meets all cases in turn, so it must also forget each round trip, whether the next is longer or shorter.
    let mut pipeline = Pipeline::new(&BusyGroups::default());
    let (small, half, full) = (100, 512 << 10, 1 << 20);
    for (round_trip, weight, depth, gap) in [
        (1, small, BURST, 1),
        (30, small, 15, 2),
        (4, small, BURST, 4),
        (160, small, 16, 10),
        (10, small, 5, 2),
        (800, small, 16, 50),
        (30, half, 7, 30),
        (30, full, BURST, 30),
    ] {
        let seen = drive(&mut pipeline, MILLI * round_trip, weight).await;
        assert!(seen.depth == depth && seen.gap <= MILLI * gap, "{round_trip} ms, {weight} bytes: {seen:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn batches_do_not_pile_up_behind_a_stall() {
    for (round_trip, most) in [(1, BURST), (10, 10), (30, 30), (800, 2 * STEPS as usize)] {
        let mut pipeline = Pipeline::new(&BusyGroups::default());
        drive(&mut pipeline, MILLI * round_trip, 100).await;
        assert_eq!(drive(&mut pipeline, Duration::MAX, 100).await.depth, most, "{round_trip} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn many_busy_groups_keep_their_spacing_at_a_distance() {
    let groups = BusyGroups::default();
    let mut all: Vec<Pipeline> = (0..5).map(|_| Pipeline::new(&groups)).collect();
    all.iter_mut().for_each(|one| _ = one.has_room(1, || 0));
    let seen = drive(&mut all[0], MILLI * 60, 100).await;
    assert_eq!((seen.depth, seen.gap), (6, PACE_MIN * 5));
}
