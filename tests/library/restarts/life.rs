//! Each call of a node, in each situation of the node's life: it works or returns an error, and never panics or hangs.

use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird::clients::Key;
use lovebird::embed::NodeHandle;
use lovebird::status::Health;
use lovebird::{Node, OnceKey, Read};
use lovebird_tests::in_memory::{HookedSum, LONG, Sum};
use tokio::runtime::Runtime;

use super::single_node::{GatedSum, NodeSetup};

/// Errors that only a timeout can bring come after this time.
const TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Clone)]
struct Subject {
    handle: NodeHandle<HookedSum>,
    node: Node<HookedSum>,
    address: String,
    timeout: Duration,
}

impl Subject {
    fn client(&self) -> lovebird::Client<HookedSum> {
        self.node.client().with_timeout(self.timeout)
    }

    fn operator(&self) -> lovebird::Operator {
        self.node.operator().with_timeout(self.timeout)
    }
}

type Call = fn(Subject) -> BoxFuture<'static, Result<(), String>>;

macro_rules! calls {
    ($it:ident: $($name:literal => $call:expr,)*) => {
        [$(($name, (|$it| async move { $call.map(drop).map_err(|error| error.to_string()) }.boxed()) as Call)),*]
    };
}

fn done<T>(value: T) -> Result<T, String> {
    Ok(value)
}

/// These need a running node.
const USES: [(&str, Call); 20] = calls! { it:
    "propose" => it.client().propose(1).await,
    "attempt" => it.client().attempt(1).unwrap().outcome().await,
    "propose_all" => it.client().propose_all(&[1]).await.and_then(|mut all| all.remove(0)),
    "propose_as" => it.client().propose_as(&Key { name: "name".to_owned(), number: 1 }, 1).await,
    "propose_once" => it.client().propose_once(&OnceKey::plain("key"), 1).await,
    "query" => it.client().query((), Read::Linearizable).await,
    "query of the past" => it.client().query((), Read::AsOf(1)).await,
    "read" => it.node.read(Read::Linearizable, |_, _| ()).await,
    "stale read" => it.node.read(Read::Stale, |_, _| ()).await,
    "read of the past" => it.node.read(Read::AsOf(1), |_, _| ()).await,
    "subscribe" => it.client().subscribe_with_state().next().await,
    "outputs" => it.client().outputs::<()>(1).fail_without_quorum(LONG).next().await,
    "register" => it.client().subscribe(1).register("reader").await,
    "groups" => it.node.groups::<Sum>("sums").await,
    "lazy_groups" => it.node.lazy_groups::<Sum>("sums").with_timeout(it.timeout).connected().await,
    "shard" => async { it.node.shard::<Sum>("sums", 0).await.map_err(|e| e.to_string())?.read(Read::Linearizable, |_, _| ()).await.map_err(|e| e.to_string()) }.await,
    "take_snapshot" => it.operator().take_snapshot().await,
    "export" => it.operator().export().await,
    "connect" => lovebird::connect::<HookedSum>("restarts", [it.address.clone()]).with_timeout(it.timeout).propose(1).await,
    "operate" => lovebird::operate([it.address.clone()]).with_timeout(it.timeout).take_snapshot().await,
};

/// These have an answer in each phase.
const LOOKS: [(&str, Call); 8] = calls! { it:
    "status" => done(it.node.status()),
    "health" => done(it.node.health()),
    "watch" => done(it.node.watch()),
    "groups_report" => done(it.node.groups_report()),
    "divergences" => done(it.node.divergences()),
    "started" => it.handle.started().await,
    "join" => it.node.join().await,
    "hand_over" => done(it.node.hand_over(None).await.unwrap_err()),
};

const STOPS: [(&str, Call); 4] = calls! { it:
    "shutdown" => it.node.shutdown().map(done).await,
    "abort" => it.node.abort().map(done).await,
    "shutdown of the handle" => it.handle.shutdown().map(done).await,
    "stopped" => done(futures_util::join!(it.node.stopped(), it.node.shutdown())),
};

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs a future on this thread, without tokio. Drops it when it is still pending at its last poll.
fn poll_at_most<T>(polls: usize, name: &str, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let began = Instant::now();
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    for poll in 1..=polls {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(value);
        }
        if poll < polls {
            thread::park_timeout(LONG);
        }
        assert!(began.elapsed() < LONG, "{name} hangs");
    }
    None
}

fn on_plain_thread<T>(name: &str, future: impl Future<Output = T>) -> T {
    poll_at_most(usize::MAX, name, future).unwrap()
}

/// A node with a shard and a record. Its leader's task runs what the test sends it.
struct Bench {
    subject: Subject,
    jobs: tokio::sync::mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    runtime: Option<Runtime>,
    setup: NodeSetup,
}

impl Bench {
    fn new() -> Bench {
        let setup = NodeSetup::new();
        let runtime = Runtime::new().unwrap();
        let (jobs, queue) = tokio::sync::mpsc::unbounded_channel::<BoxFuture<'static, ()>>();
        let queue = Arc::new(tokio::sync::Mutex::new(queue));
        let builder =
            setup.node(GatedSum::default()).groups("sums", 1, Sum::for_group).on_leader(move |_| {
                let queue = queue.clone();
                async move {
                    while let Some(job) = queue.lock().await.recv().await {
                        job.await;
                    }
                }
            });
        let handle = runtime.block_on(async { builder.keep(LONG, u64::MAX, u64::MAX).spawn() });
        let node = runtime.block_on(handle.started()).unwrap();
        let subject = Subject { handle, node, address: setup.address.clone(), timeout: LONG };
        runtime.block_on(subject.client().propose(1)).unwrap();
        Bench { subject, jobs, runtime: Some(runtime), setup }
    }

    fn in_own_task(&self, call: Call) -> mpsc::Receiver<Result<(), String>> {
        let (done, result) = mpsc::channel();
        let call = call(self.subject.clone());
        self.jobs.send(async move { drop(done.send(call.await)) }.boxed()).unwrap();
        result
    }

    /// Waits until the node has closed its files, without any call that could help it.
    fn assert_ends(&self, name: &str) {
        let has_ended =
            || self.subject.node.health() == Health::Stopped && self.setup.open_files().is_empty();
        lovebird_tests::harness::until(&format!("the node ends after {name}"), || has_ended().then_some(()));
    }

    fn assert_refuses(&self) {
        let subject = Subject { timeout: TIMEOUT, ..self.subject.clone() };
        for (name, call) in USES {
            let error = on_plain_thread(name, call(subject.clone())).expect_err(name);
            assert!(error.contains(' '), "{name}: {error}");
        }
        for (name, call) in LOOKS.into_iter().chain(STOPS) {
            on_plain_thread(name, call(subject.clone())).expect(name);
        }
    }
}

#[test]
fn each_call_works_from_anywhere_and_after_it_was_cancelled_at_any_await() {
    let bench = Bench::new();
    for (name, call) in USES.into_iter().chain(LOOKS) {
        let subject = || bench.subject.clone();
        // The last of these calls runs to its end, and each earlier one is dropped one await sooner.
        let finished = (1..).find_map(|polls| poll_at_most(polls, name, call(subject())));
        finished.unwrap().expect(name);
        Runtime::new().unwrap().block_on(call(subject())).expect(name);
        bench.in_own_task(call).recv_timeout(LONG).expect(name).expect(name);
        // The runtime of the earlier caller has ended.
        on_plain_thread(name, call(subject())).expect(name);
    }
    on_plain_thread("shutdown", bench.subject.node.shutdown());
}

#[test]
#[ignore = "slow"]
fn a_stop_is_never_lost() {
    for (name, call) in STOPS {
        let bench = Bench::new();
        poll_at_most(1, name, call(bench.subject.clone()));
        bench.assert_ends(name);

        let bench = Bench::new();
        drop(bench.in_own_task(call));
        bench.assert_ends(name);

        let bench = Bench::new();
        on_plain_thread(name, call(bench.subject.clone())).unwrap();
        assert_eq!(bench.setup.open_files(), [""; 0], "{name}");

        let mut bench = Bench::new();
        let mut stopping = call(bench.subject.clone());
        if poll_at_most(1, name, &mut stopping).is_none() {
            bench.runtime = None;
            on_plain_thread(name, stopping).unwrap();
        }
        assert_eq!(bench.setup.open_files(), [""; 0], "{name}");
    }
}

#[test]
#[ignore = "slow"]
fn after_a_shutdown_each_call_returns_an_error() {
    let bench = Bench::new();
    on_plain_thread("shutdown", bench.subject.node.shutdown());
    bench.assert_refuses();
}

#[test]
#[ignore = "slow"]
fn a_node_ends_with_its_runtime_and_each_call_then_returns_an_error() {
    let mut bench = Bench::new();
    bench.runtime = None;
    bench.assert_ends("its runtime");
    bench.assert_refuses();
}

#[test]
fn a_shutdown_during_the_start_takes_effect_even_if_nobody_waits_for_it() {
    let setup = NodeSetup::new();
    let handle = setup.node(GatedSum::default()).spawn();
    poll_at_most(1, "shutdown", handle.shutdown());
    let node = on_plain_thread("the start", handle.started()).unwrap();
    on_plain_thread("the end", node.stopped());
    on_plain_thread("shutdown", node.shutdown());
}
