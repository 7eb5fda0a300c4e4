//! Many timers that are due at once.

use std::time::Duration;

use lovebird::subscriptions::Event;
use lovebird_tests::in_memory::quick;

use super::desk::{Command, Desk, Form, InMemory, start};

in_all_forms!(
    #[ignore = "slow"]
    commands_take_turns_with_many_timers
);

/// It is shorter than the life of a session.
const DELAY: Duration = Duration::from_secs(5);

async fn commands_take_turns_with_many_timers<S: Form>(desk: Desk<S>) {
    write_beside_timers(desk, 3_000).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn commands_take_turns_with_sixty_thousand_timers() {
    write_beside_timers(Desk::of(start::<InMemory>(quick()).await), 60_000).await;
}

async fn write_beside_timers<S: Form>(desk: Desk<S>, count: u32) {
    let keys = 100..100 + count;
    desk.send(Command::Set(keys.start, keys.end, DELAY)).await;
    let mut log = desk.client.subscribe(2);
    // Several callers keep a command in the leader's queue.
    let write = async || loop {
        desk.send(Command::Nothing).await;
    };
    tokio::select! {
        () = desk.cluster.advance_time(DELAY) => {}
        _ = futures_util::future::join_all([write(), write(), write()]) => unreachable!(),
    }
    assert_eq!(desk.fired().await, Vec::from_iter(keys));

    let (mut wakes, mut runs) = (0, Vec::new());
    while wakes < count {
        match log.next().await.unwrap() {
            Event::Wake { .. } => wakes += 1,
            _ => runs.push(wakes),
        }
    }
    runs.push(wakes);
    runs.dedup();
    let lengths = Vec::from_iter(runs.windows(2).map(|pair| pair[1] - pair[0]));
    assert!(lengths.len() > 1 && lengths.iter().all(|wakes| *wakes <= 2 * 1024), "{lengths:?}");
}
