//! Counts the hand-overs of a lone write and a lone read, and the allocations of many writes, on three nodes in memory. Unlike timings,
//! counts are reliable on a busy machine.
//!
//! The counts cover the whole process. So each test has a process of its own.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::{Client, Read};
use lovebird_core::ports::runtime::trace;

use lovebird_tests::in_memory::{Cluster, Gate, HookedSum, LONG, ServiceCall, Sum, without_timers};
use lovebird_tests::network::faulty_network;
use lovebird_tests::own_process;

static MESSAGES: AtomicU64 = AtomicU64::new(0);

/// Runs a test in a process of its own, on a runtime with one thread.
fn alone(test: impl FnOnce(&tokio::runtime::Runtime)) {
    own_process::alone(|| test(&tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()));
}

/// Counts how often the threads of this process have gone to sleep. Other programs cause only involuntary switches.
fn switches() -> u64 {
    // Other systems do not count them, so only the messages and polls are checked there.
    if !cfg!(target_os = "linux") {
        return 0;
    }
    let statuses = fs::read_dir("/proc/self/task")
        .unwrap()
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok());
    let count = |status: String| {
        status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
    };
    statuses.filter_map(count).sum()
}

/// Checks the messages, polls and context switches of one call. Work in the background adds to the counts, so one of several rounds must
/// keep the limits.
async fn assert_at_most(what: &str, limits: [u64; 3], call: impl AsyncFn()) {
    const CALLS: u64 = 50;
    for _ in 0..20 {
        let before = switches();
        MESSAGES.store(0, Ordering::Relaxed);
        trace::start();
        for _ in 0..CALLS {
            call().await;
        }
        let totals = [MESSAGES.load(Ordering::Relaxed), trace::stop().1, switches().abs_diff(before)];
        let counts = totals.map(|total| (total + CALLS / 2) / CALLS);
        println!("{what}: messages, polls and context switches are {counts:?}");
        if counts[1] > 0 && counts.iter().zip(limits).all(|(count, limit)| *count <= limit) {
            return;
        }
    }
    panic!("{what} takes more messages, polls or context switches than {limits:?}");
}

#[test]
fn a_lone_call_takes_few_messages_polls_and_context_switches() {
    alone(|runtime| runtime.block_on(lone_calls()));
}

async fn lone_calls() {
    let network = faulty_network(|_| {
        MESSAGES.fetch_add(1, Ordering::Relaxed);
        None
    });
    let options = Config { applies_in_place: true, ..without_timers() };
    let cluster = Cluster::start_on(network, 3, options, |_| Sum::default()).await;
    let [leader, follower] = [1, 2].map(|node| cluster.client_at("client", &[node]));
    leader.propose(1).await.unwrap();
    assert_at_most("a write", [6, 50, 9], async || _ = leader.propose(1).await.unwrap()).await;
    for (what, client) in [("a read at the leader", leader), ("a read at a follower", follower)] {
        assert_at_most(what, [4, 18, 0], async || _ = client.query((), Read::Linearizable).await.unwrap())
            .await;
    }
}

#[test]
fn a_written_snapshot_waits_for_a_slow_command_without_spinning() {
    alone(|runtime| runtime.block_on(snapshot_behind_a_slow_command()));
}

async fn snapshot_behind_a_slow_command() {
    let gates = [Gate::default(), Gate::default()];
    let [writing, applying] = gates.clone();
    let make = HookedSum::factory(move |_, call| match call {
        ServiceCall::WriteSnapshot => gates[0].pass(),
        ServiceCall::Apply(2) => gates[1].pass(),
        _ => {}
    });
    let cluster = Cluster::start_with(1, without_timers(), make).await;
    let (client, operator) = (cluster.client_at("client", &[1]), cluster.operator());
    client.propose(1).await.unwrap();
    let (slow_write, slow_command) = (writing.close(), applying.close());
    let snapshot = tokio::spawn(async move { operator.take_snapshot().await });
    writing.until_blocking().await;
    tokio::spawn(async move { client.propose(2).await });
    applying.until_blocking().await;
    drop(slow_write);
    // A task that spins is polled in each turn of the runtime.
    const TURNS: u64 = 1000;
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        trace::start();
        for _ in 0..TURNS {
            tokio::task::yield_now().await;
        }
        let polls = trace::stop().1;
        assert!(polls < TURNS, "{polls} polls while nothing happens");
    }
    assert!(!snapshot.is_finished(), "the snapshot has not waited for the command");
    drop(slow_command);
    assert_eq!(snapshot.await.unwrap().unwrap(), 1);
}

/// Lets `callers` tasks propose `each` commands, one after the other.
async fn propose_from_many(client: &Client<Sum>, callers: u64, each: u64) {
    let call = |client: Client<Sum>| async move {
        for _ in 0..each {
            client.propose(1).await.unwrap();
        }
    };
    for caller in (0..callers).map(|_| tokio::spawn(call(client.clone()))).collect::<Vec<_>>() {
        caller.await.unwrap();
    }
}

/// Counts on the runtime's thread, which runs the client and the tasks of all nodes. Messages and entries need allocations, but each of
/// them has about a thousand commands. One allocation for each command would fail this test.
#[test]
fn a_short_command_needs_no_allocation_of_its_own() {
    const CALLERS: u64 = 1024;
    const EACH: u64 = 16;
    alone(|runtime| {
        let cluster = runtime.block_on(Cluster::start_with(3, without_timers(), |_| Sum::default()));
        let client = runtime.block_on(async { cluster.client_at("client", &[1]).with_timeout(LONG) });
        let assert_few = |what: &str, calls: &dyn Fn()| {
            // The first calls open streams and let buffers grow.
            calls();
            let each = allocation_counter::measure(calls).count_total as f64 / (CALLERS * EACH) as f64;
            println!("{what}: {each:.2} allocations for each command");
            assert!(each < 0.7, "{what}: {each:.2} allocations for each command");
        };
        for (what, client) in
            [("with a session", client.clone()), ("without a session", client.without_session())]
        {
            assert_few(&format!("propose {what}"), &|| {
                runtime.block_on(propose_from_many(&client, CALLERS, EACH))
            });
            let commands = vec![1; (CALLERS * EACH) as usize];
            assert_few(&format!("propose_all {what}"), &|| {
                assert!(runtime.block_on(client.propose_all(&commands)).unwrap().iter().all(Result::is_ok));
            });
        }
        runtime.block_on(async { drop(cluster) });
    });
}
