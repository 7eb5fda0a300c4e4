//! A service whose every record shows in all later states, and a model of it that uses no code of the library.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::settings::{Config, Keep};
use lovebird::{Client, Context, Service, StateMachine};
use lovebird_tests::in_memory::{Cluster, Gate, operator, steady};
use serde::{Deserialize, Serialize};

pub const KEYS: u64 = 5;

pub const EVERYTHING: Keep = Keep { time: Duration::MAX, bytes: u64::MAX, records: u64::MAX };

pub type State = BTreeMap<u64, u64>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Mixes this number into the value of one key.
    Mix(u64),
    /// Replies with a `HashMap`, whose order differs from replica to replica.
    List,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    Value(u64),
    List(HashMap<u64, u64>),
}

/// What a test does to the services of a cluster, and what it sees of them.
#[derive(Default)]
pub struct Probes {
    /// For each node, a log index and a key. After this record, a bit of this key flips in the live state.
    pub flips: Mutex<BTreeMap<u64, (u64, u64)>>,
    /// The live replica of this node emits an event that the others do not.
    pub chatty: AtomicU64,
    /// Number of records that replays have applied.
    pub replayed: AtomicU64,
    /// Replays wait here before each record.
    pub replays: Gate,
    /// Replays panic at this log index.
    pub poison: AtomicU64,
    /// The replays of this node do not panic.
    pub immune: AtomicU64,
    /// The replays of the immune node also wait here.
    pub stuck: Gate,
}

pub struct Mixer {
    state: State,
    node: u64,
    probes: Arc<Probes>,
}

impl Mixer {
    pub fn new(node: u64, probes: &Arc<Probes>) -> Mixer {
        Mixer { state: State::new(), node, probes: probes.clone() }
    }
}

/// Returns the reply and the events.
pub fn mix(state: &mut State, number: u64) -> (u64, Vec<u64>) {
    let value = state.entry(number % KEYS).or_default();
    *value = value.wrapping_mul(31).wrapping_add(number);
    (*value, (0..number % 3).map(|nth| *value ^ nth).collect())
}

impl StateMachine for Mixer {
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = State;
    type Snapshot = State;

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        let is_replay = std::thread::current().name() == Some("lovebird-replay");
        if is_replay {
            self.probes.replays.pass();
            self.probes.replayed.fetch_add(1, Ordering::SeqCst);
            let is_immune = self.probes.immune.load(Ordering::SeqCst) == self.node;
            if is_immune {
                self.probes.stuck.pass();
            }
            assert!(
                is_immune || self.probes.poison.load(Ordering::SeqCst) != context.index(),
                "a planted panic"
            );
        } else if self.probes.chatty.load(Ordering::SeqCst) == self.node {
            context.emit(&0_u64);
        }
        let Command::Mix(number) = command else { return Reply::List((0..50).map(|key| (key, 0)).collect()) };
        let (value, events) = mix(&mut self.state, number);
        events.iter().for_each(|event| context.emit(event));
        if let Some((index, key)) = self.probes.flips.lock().unwrap().get(&self.node)
            && *index == context.index()
            && !is_replay
        {
            *self.state.entry(*key).or_default() ^= 1 << self.node;
        }
        Reply::Value(value)
    }

    fn query(&self, _: &Context, (): ()) -> State {
        self.state.clone()
    }

    fn snapshot(&self, _version: u32) -> State {
        self.state.clone()
    }

    fn restore(&mut self, _version: u32, state: State) {
        self.state = state;
    }
}

/// Options under which a node takes snapshots only on request, and keeps no records beyond its history.
pub fn keeping(keep: Option<Keep>) -> Config {
    Config { keep, snapshot_records: u64::MAX, keep_records: 0, ..steady() }
}

pub async fn start(size: u64, options: Config) -> (Cluster<Mixer>, Arc<Probes>) {
    let probes = Arc::new(Probes::default());
    let shared = probes.clone();
    let make = move |node| Mixer::new(node, &shared);
    let cluster = Cluster::start_with(size, options, make).await;
    cluster.leader().await;
    (cluster, probes)
}

/// Writes the records with these log indexes. Each mixes its own index in.
pub async fn write(client: &Client<Mixer>, indexes: std::ops::RangeInclusive<u64>) {
    let proposals = indexes
        .map(async |index| assert_eq!(client.propose(Command::Mix(index)).await.unwrap().index, index));
    // `join_all` polls its futures in order only if they are few.
    let mut proposals = proposals.peekable();
    while proposals.peek().is_some() {
        futures_util::future::join_all(proposals.by_ref().take(25)).await;
    }
}

/// The state after [`write`] has written the records up to `index`.
pub fn state_at(index: u64) -> State {
    let mut state = State::new();
    (1..=index).for_each(|number| _ = mix(&mut state, number));
    state
}

pub async fn snapshot(cluster: &Cluster<Mixer>, nodes: &[u64], index: u64) {
    cluster.applied(index).await;
    for node in nodes {
        assert_eq!(operator(cluster, &[*node]).take_snapshot().await.unwrap(), index);
    }
}

/// The lowest log index whose state a node can show.
pub fn first(cluster: &Cluster<Mixer>, node: u64) -> u64 {
    cluster.node(node).status().history.unwrap().first
}

/// The warnings that a node shows on the dashboard.
pub async fn alarms<S: Service>(cluster: &Cluster<S>, node: u64) -> String {
    let (_, report) = operator(cluster, &[node]).reports().await.remove(0);
    report.unwrap().troubles.join("\n")
}
