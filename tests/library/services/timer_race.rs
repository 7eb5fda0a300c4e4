//! The replica publishes a timer just while the leader looks for one, and the next entry in flight cancels that timer. A wake after the
//! cancellation would stop every node for good.
//!
//! The leader reads the wall clock shortly before it looks. So the test's clock releases the replica, each time with a longer delay.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant, SystemTime};

use futures_util::FutureExt;
use lovebird::Context;
use lovebird::settings::Config;
use lovebird_tests::in_memory::{Cluster, LONG, steady, until};
use lovebird_tests::services::scripted::{COUNTING, Rules, State};

/// Whether the next read of the clock releases the replica.
static IS_ARMED: AtomicBool = AtomicBool::new(false);
/// Whether the replica waits in `next_wake`.
static IS_HELD: AtomicBool = AtomicBool::new(false);
static DELAY_NS: AtomicU64 = AtomicU64::new(0);

fn releasing_clock() -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64;
    if IS_ARMED.swap(false, SeqCst) {
        IS_HELD.store(false, SeqCst);
    }
    now
}

/// This command sets a timer that is due at once.
const SET: u64 = 1;
const CANCEL: u64 = 0;

fn apply(state: &mut State, _: &Context, command: u64) -> u64 {
    let timer = (command == SET).then_some(SystemTime::UNIX_EPOCH);
    if std::mem::replace(&mut state.timer, timer).is_some() {
        // The timer stays visible for a while.
        std::thread::sleep(Duration::from_millis(1));
    }
    0
}

fn next_wake(state: &State) -> Option<SystemTime> {
    if state.timer.is_some() {
        IS_HELD.store(true, SeqCst);
        let held = Instant::now();
        while IS_HELD.load(SeqCst) && held.elapsed() < LONG {
            std::hint::spin_loop();
        }
        let (released, delay) = (Instant::now(), Duration::from_nanos(DELAY_NS.load(SeqCst)));
        while released.elapsed() < delay {}
    }
    state.timer
}

#[tokio::test]
#[ignore = "slow"]
async fn a_timer_that_appears_while_the_leader_looks_gets_no_wake_after_its_cancellation() {
    let options = Config { wall_clock: releasing_clock, ..steady() };
    let cluster = Cluster::start_with(1, options, Rules { apply, next_wake, ..COUNTING }.factory()).await;
    let (node, client) = (cluster.node(1), cluster.node(1).client().with_timeout(LONG));
    until("timers are in force", || (node.status().versions.library >= 2).then_some(())).await;
    let race = async {
        for round in 0..200 {
            DELAY_NS.store(round * 40, SeqCst);
            for (index, command) in [(3 * round + 1, SET), (3 * round + 2, CANCEL)] {
                assert!(client.propose(command).now_or_never().is_none());
                let is_in_flight = || IS_HELD.load(SeqCst) && node.status().last == index;
                until("the command is in flight", || is_in_flight().then_some(())).await;
            }
            IS_ARMED.store(true, SeqCst);
            assert_eq!(client.propose(CANCEL).await.unwrap().index, 3 * round + 3, "the log holds a wake");
        }
    };
    tokio::select! {
        biased;
        reason = node.stopped() => panic!("the node has stopped: {reason}"),
        () = race => {}
    }
}
