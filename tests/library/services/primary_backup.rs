//! The primary-backup model in its most difficult case. A primary loses its leadership after `execute` and before it appends the command.
//! In some tests, the same node becomes the primary again.
//!
//! Each command contains the values that its primary saw: the state, the log index, the term and the time. If a replica sees other values
//! when it applies the command, the replica panics. The panic stops the node and fails the test.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use lovebird::settings::Config;
use lovebird::{Context, Primary, PrimaryBackup, Read, StateMachine};
use lovebird_tests::in_memory::{Cluster, LONG, Sizes, quick, restart_all, steady, until};
use serde::{Deserialize, Serialize};

/// A primary's result for a request to add a number.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Outcome {
    seen: u64,
    index: u64,
    term: u64,
    time: SystemTime,
    becomes: u64,
}

/// Records all executed requests and can block one of them.
#[derive(Default)]
struct Gate {
    state: Mutex<GateState>,
    held: lovebird_tests::in_memory::Gate,
}

#[derive(Default)]
struct GateState {
    /// The request to block.
    hold: Option<u64>,
    /// For each executed request: the node, the term, the request, and the state before the request.
    executed: Vec<(u64, u64, u64, u64)>,
}

impl Gate {
    fn pass(&self, node: u64, term: u64, request: u64, seen: u64) {
        let mut state = self.state.lock().unwrap();
        state.executed.push((node, term, request, seen));
        if state.hold == Some(request) {
            drop(state);
            self.held.pass();
        }
    }

    fn hold(&self, request: Option<u64>) {
        self.state.lock().unwrap().hold = request;
        self.held.set_closed(request.is_some());
    }

    fn executed(&self) -> Vec<(u64, u64, u64, u64)> {
        self.state.lock().unwrap().executed.clone()
    }
}

/// A sum that the primary computes.
#[derive(Clone)]
struct Sum {
    node: u64,
    value: u64,
    gate: Arc<Gate>,
}

impl StateMachine for Sum {
    type Command = Outcome;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, context: &Context, outcome: Outcome) -> u64 {
        let meets = (self.value, context.index(), context.term(), context.time());
        let saw = (outcome.seen, outcome.index, outcome.term, outcome.time);
        assert_eq!(meets, saw, "the command was computed on another state or for another log index");
        self.value = outcome.becomes;
        self.value
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.value
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.value
    }

    fn restore(&mut self, _version: u32, snapshot: u64) {
        self.value = snapshot;
    }
}

impl PrimaryBackup for Sum {
    type Request = u64;

    fn execute(&self, context: &Context, add: u64) -> Outcome {
        self.gate.pass(self.node, context.term(), add, self.value);
        Outcome {
            seen: self.value,
            index: context.index(),
            term: context.term(),
            time: context.time(),
            becomes: self.value + add,
        }
    }
}

async fn start(options: Config) -> (Cluster<Primary<Sum>>, Arc<Gate>) {
    let gate = Arc::new(Gate::default());
    let shared = gate.clone();
    let cluster =
        Cluster::start_with(3, options, move |node| Primary(Sum { node, value: 0, gate: shared.clone() }));
    (cluster.await, gate)
}

/// Makes node `id` the leader. If another node wins the election, this function cuts that node off. The log of node `id` must be up to
/// date.
async fn make_lead(cluster: &Cluster<Primary<Sum>>, id: u64) {
    let deadline = std::time::Instant::now() + Duration::from_secs(50);
    loop {
        assert!(std::time::Instant::now() < deadline, "node {id} did not become the leader");
        let leader = cluster.leader_among(&cluster.ids()).await;
        if cluster.leader().await == id {
            return;
        }
        cluster.isolate(leader);
        cluster.leader_among(&cluster.others(leader)).await;
        cluster.rejoin(leader);
    }
}

/// Checks that no replica has stopped, and that all replicas have the sum `value` after log index `index`.
async fn all_have(cluster: &Cluster<Primary<Sum>>, index: u64, value: u64) {
    cluster.applied(index).await;
    for id in cluster.ids() {
        let client = cluster.node(id).client().with_timeout(LONG);
        assert_eq!(client.query((), Read::Stale).await.unwrap().answer, value, "on node {id}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_leadership_lost_and_won_again_between_execute_and_append_corrupts_nothing() {
    let (mut cluster, gate) = start(quick()).await;
    assert_eq!(cluster.client().propose(5).await.unwrap().reply, 5);
    let first = cluster.leader().await;
    // The client knows only this node. A retry at another node would block the next primary before it changes the state.
    let client = cluster.client_at("client", &[first]);
    // The primary executes a request and is blocked inside `execute`.
    gate.hold(Some(7));
    let proposing = tokio::spawn(async move { client.propose(7).await });
    until("the request is executed", || gate.executed().iter().any(|seen| seen.2 == 7).then_some(())).await;
    let lost_in = cluster.node(first).status().term;
    // In the meantime another node becomes leader and changes the state.
    cluster.isolate(first);
    let second = cluster.leader_among(&cluster.others(first)).await;
    let other = cluster.client_at("other client", &cluster.others(first));
    assert_eq!(other.propose(100).await.unwrap().reply, 105);
    assert!(cluster.node(second).status().term > lost_in);
    // Then the first node becomes leader again, in a later term, while the same `execute` is still running.
    cluster.rejoin(first);
    make_lead(&cluster, first).await;
    gate.hold(None);
    assert_eq!(proposing.await.unwrap().unwrap().reply, 112);
    all_have(&cluster, 3, 112).await;
    let executed: Vec<_> = gate.executed().into_iter().filter(|seen| seen.2 == 7).collect();
    assert!(executed.len() >= 2, "it must be executed on the outdated state and then again: {executed:?}");
    assert_eq!(executed[0], (first, lost_in, 7, 5));
    assert_eq!(
        executed.last().unwrap().3,
        105,
        "the last execution must see the command of the other client: {executed:?}"
    );
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn commands_executed_on_top_of_a_lost_command_have_no_effect() {
    let (mut cluster, gate) = start(steady()).await;
    let first = cluster.leader().await;
    let client = cluster.client_at("client", &[first]);
    assert_eq!(client.propose(5).await.unwrap().reply, 5);
    // The leader still receives messages, but its own messages to the other nodes are lost. So all entries that the leader appends from now
    // on are lost. The leader continues to execute requests on a state that will never be committed.
    for other in cluster.others(first) {
        cluster.cut(first, other);
    }
    let lost: Vec<_> = (0..50)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.propose(1).await })
        })
        .collect();
    until("they are executed", || gate.executed().iter().any(|seen| seen.2 == 1).then_some(())).await;
    cluster.isolate(first);
    cluster.leader_among(&cluster.others(first)).await;
    let other = cluster.client_at("other client", &cluster.others(first));
    assert_eq!(other.propose(100).await.unwrap().reply, 105);
    cluster.rejoin(first);
    // The client has a session, so it sends the commands again. Each command takes effect once, on the state of the new leader.
    for proposing in lost {
        let committed = proposing.await.unwrap().unwrap();
        assert_eq!(committed.reply, 105 + committed.index - 2);
    }
    all_have(&cluster, 52, 155).await;
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn only_the_primary_executes_requests_with_many_in_flight() {
    let (mut cluster, gate) = start(steady()).await;
    let leader = cluster.leader().await;
    let client = cluster.node(leader % 3 + 1).client().with_timeout(LONG);
    let callers: Vec<_> = (0..200)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.propose(1).await.unwrap() })
        })
        .collect();
    for caller in callers {
        let committed = caller.await.unwrap();
        assert_eq!(committed.reply, committed.index);
    }
    all_have(&cluster, 200, 200).await;
    let executed = gate.executed();
    assert_eq!(executed.len(), 200, "each request is executed once while nothing fails");
    assert!(executed.iter().all(|seen| seen.0 == leader), "a backup executed a request");
    // A replay does not call `execute`.
    for id in cluster.ids() {
        cluster.kill(id).await;
        cluster.restart(id).await;
    }
    all_have(&cluster, 200, 200).await;
    assert_eq!(gate.executed().len(), 200);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn backups_serve_while_their_primary_executes() {
    let (mut cluster, gate) = start(steady()).await;
    let leader = cluster.leader().await;
    let client = cluster.node(leader).client().with_timeout(LONG);
    assert_eq!(client.propose(1).await.unwrap().reply, 1);
    gate.hold(Some(9));
    let held = tokio::spawn({
        let client = client.clone();
        async move { client.propose(9).await }
    });
    until("the request is executed", || gate.executed().iter().any(|seen| seen.2 == 9).then_some(())).await;
    let read = cluster.node(leader % 3 + 1).client().query((), Read::AtLeast(1)).await.unwrap();
    assert_eq!((read.index, read.answer), (1, 1));
    gate.hold(None);
    assert_eq!(held.await.unwrap().unwrap().reply, 10);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn outcomes_too_large_for_one_entry_are_split_into_several() {
    let mut cluster = Cluster::start_with(3, steady(), |_| Primary(Sizes::default())).await;
    cluster.leader().await;
    let client = cluster.client_at("client", &[1, 2, 3]);
    let callers: Vec<_> = (0..40)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.propose(1 << 20).await.unwrap() })
        })
        .collect();
    for caller in callers {
        assert_eq!(caller.await.unwrap().reply.len(), 1 << 19);
    }
    // An outcome that is too large for a record is refused. Later commands of the session still succeed.
    let error = client.propose(17 << 20).await.unwrap_err();
    assert!(matches!(error, lovebird::ProposeError::NotCommitted { .. }), "{error}");
    assert_eq!(client.propose(2).await.unwrap().index, 41);
    cluster.applied(41).await;
    // After a restart all nodes can read their logs again.
    restart_all(&mut cluster).await;
    cluster.applied(41).await;
    cluster.kill_all().await;
}
