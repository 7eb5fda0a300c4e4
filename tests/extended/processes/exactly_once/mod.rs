//! Kills a random node every second, in both models. The clients retry each request until they know its outcome.
//!
//! At the end every acknowledged command must have taken effect exactly once, and all replicas must be equal. Every answer must match the
//! log at the answer's log index. A checker that does not know the log indexes must find the history linearizable. `LOVEBIRD_KILL_SECONDS`
//! sets the duration (8 by default). With many groups, each group's log and indexes get these checks.

mod history;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::service::{Arithmetic, Command, Operator};
use history::{History, Op, OpKind};
use lovebird::clients::ClientOptions;
use lovebird::{Client, GroupClient, Primary, ProposeError, Service};
use lovebird_tests::harness::soak::Rng;
use lovebird_tests::harness::{Cluster, Http, Layout, NoReply, Reply, until};

/// Number of HTTP clients. Each has its own name and sends one command at a time.
const KEYED: u64 = 5;

/// Number of commands that the library's client has in flight at the same time.
const PIPELINED: u64 = 8;

const REQUEST: Duration = Duration::from_secs(2);

/// State that all clients share.
struct Shared {
    stop: AtomicBool,
    begin: Instant,
    layout: Layout,
    /// Two variables in the first group, and one in each other group.
    variables: Vec<String>,
    /// For each group, the highest log index in any reply so far.
    acknowledged_indexes: Vec<AtomicU64>,
}

impl Shared {
    fn new(layout: Layout) -> Shared {
        let in_each_group = (0..layout.groups()).map(|group| layout.variable_in(group, "y"));
        Shared {
            stop: AtomicBool::new(false),
            begin: Instant::now(),
            layout,
            variables: [layout.variable_in(0, "x")].into_iter().chain(in_each_group).collect(),
            acknowledged_indexes: (0..layout.groups()).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Chooses one of the first two variables at least half of the time, so that the clients often use the same variable.
    fn choose_variable(&self, rng: &mut Rng) -> usize {
        let among = if rng.below(2) == 0 { 2 } else { self.variables.len() };
        rng.below(among as u64) as usize
    }

    fn group_of(&self, variable: usize) -> usize {
        self.layout.group_of(&self.variables[variable])
    }

    fn acknowledged_index(&self, variable: usize) -> &AtomicU64 {
        &self.acknowledged_indexes[self.group_of(variable)]
    }

    fn now(&self) -> i64 {
        self.begin.elapsed().as_nanos() as i64
    }
}

/// Asks one node after another until a node gives a definite answer.
fn retry(nodes: &[Http], rng: &mut Rng, mut ask: impl FnMut(&Http) -> Option<(u64, i64)>) -> (u64, i64) {
    let started_at = Instant::now();
    let mut at = rng.below(nodes.len() as u64) as usize;
    loop {
        if let Some(answer) = ask(&nodes[at]) {
            return answer;
        }
        assert!(started_at.elapsed() < Duration::from_secs(60), "no node has answered for a minute");
        at = (at + 1) % nodes.len();
        thread::sleep(Duration::from_millis(5));
    }
}

/// Returns the log index and the value of a reply with status 200, or `None` if the client should retry the request.
fn definite(reply: Result<Reply, NoReply>) -> Option<(u64, i64)> {
    match reply {
        Ok(reply) if reply.status == 200 => Some(reply.ok()),
        Ok(reply) => {
            assert!(matches!(reply.status, 503 | 504), "{reply:?}");
            None
        }
        Err(_) => None,
    }
}

fn keyed_client(number: u64, nodes: &[Http], shared: &Shared) -> Vec<Op> {
    let mut rng = Rng(number + 1);
    let (mut ops, mut sent, mut seen) = (Vec::new(), 0, vec![0; shared.layout.groups()]);
    while !shared.stop.load(Ordering::SeqCst) {
        let variable = shared.choose_variable(&mut rng);
        let (name, seen) = (&shared.variables[variable], &mut seen[shared.group_of(variable)]);
        let acknowledged_index = shared.acknowledged_index(variable).load(Ordering::SeqCst);
        let call_ns = shared.now();
        let (kind, (index, value)) = match rng.below(8) {
            0 => {
                let read = format!("/variables/{name}?read=linearizable&timeout_ms=2000");
                (OpKind::Linearizable, retry(nodes, &mut rng, |node| definite(node.get(&read))))
            }
            1 => {
                let read = format!("/variables/{name}?read=lease&timeout_ms=2000");
                (OpKind::Linearizable, retry(nodes, &mut rng, |node| definite(node.get(&read))))
            }
            2 => {
                let read = format!("/variables/{name}?at-least={seen}&timeout_ms=2000");
                (OpKind::AtLeast(*seen), retry(nodes, &mut rng, |node| definite(node.get(&read))))
            }
            3 => {
                let read = format!("/variables/{name}?read=stale");
                (OpKind::AtLeast(0), retry(nodes, &mut rng, |node| definite(node.get(&read))))
            }
            _ => {
                sent += 1;
                let (key, statement) = (format!("client-{number}/{sent}"), format!("{name}+=1"));
                let ask = |node: &Http| definite(node.keyed(&key, &statement, REQUEST));
                (OpKind::Add, retry(nodes, &mut rng, ask))
            }
        };
        if kind != OpKind::AtLeast(0) {
            *seen = index.max(*seen);
        }
        shared.acknowledged_index(variable).fetch_max(index, Ordering::SeqCst);
        ops.push(Op {
            client: number as u32,
            kind,
            variable,
            index,
            value,
            acknowledged_index,
            call_ns,
            return_ns: shared.now(),
        });
    }
    ops
}

/// A client of the library with many commands in flight. It retries each command until it knows the outcome.
async fn pipelined_client<S>(addresses: Vec<String>, shared: Arc<Shared>) -> Vec<Op>
where
    S: Service<Proposal = Command, Reply = Result<i64, String>>,
{
    let options = ClientOptions::default().with_timeout(REQUEST);
    let _groups;
    let transport = lovebird_transport::GrpcTransport::new();
    // The client of each group.
    let clients: Vec<Client<S>> = if shared.layout == Layout::OneGroup {
        vec![Client::over_with(&transport, addresses, options)]
    } else {
        let groups =
            GroupClient::connect(Arc::new(transport), addresses, "variables", options).await.unwrap();
        // The handle is kept until the end, because it follows the directory for its clients.
        let clients = (0..groups.count()).map(|number| groups.group(number)).collect();
        _groups = groups;
        clients
    };
    let callers = (0..PIPELINED).map(|number| {
        let (clients, shared) = (clients.clone(), shared.clone());
        tokio::spawn(async move {
            let (mut rng, mut ops) = (Rng(1000 + number), Vec::new());
            while !shared.stop.load(Ordering::SeqCst) {
                let variable = shared.choose_variable(&mut rng);
                let acknowledged_index = shared.acknowledged_index(variable).load(Ordering::SeqCst);
                let call_ns = shared.now();
                let name = shared.variables[variable].clone();
                let command = Command { name, operator: Operator::Add, operand: 1 };
                let mut attempt = clients[shared.group_of(variable)].attempt(command).unwrap();
                let committed = loop {
                    match attempt.outcome().await {
                        Err(ProposeError::Unknown { .. } | ProposeError::NotCommitted { .. }) => {}
                        outcome => break outcome.unwrap(),
                    }
                };
                let (index, value) = (committed.index, committed.reply.unwrap());
                shared.acknowledged_index(variable).fetch_max(index, Ordering::SeqCst);
                let (client, kind) = (1000 + number as u32, OpKind::Add);
                ops.push(Op {
                    client,
                    kind,
                    variable,
                    index,
                    value,
                    acknowledged_index,
                    call_ns,
                    return_ns: shared.now(),
                });
            }
            ops
        })
    });
    let mut ops = Vec::new();
    for caller in callers.collect::<Vec<_>>() {
        ops.extend(caller.await.unwrap());
    }
    ops
}

/// Reads each variable twice. The checker needs such reads to test itself, and on a busy machine the clients may have sent none.
fn final_reads(cluster: &Cluster, shared: &Shared) -> Vec<Op> {
    let read = |variable: usize| {
        let (acknowledged_index, call_ns) =
            (shared.acknowledged_index(variable).load(Ordering::SeqCst), shared.now());
        let path = format!("/variables/{}?read=linearizable", shared.variables[variable]);
        let (index, value) = until("node 1 answers a read", || definite(cluster.http(1).get(&path)));
        let (kind, return_ns) = (OpKind::Linearizable, shared.now());
        Op { client: 0, kind, variable, index, value, acknowledged_index, call_ns, return_ns }
    };
    (0..shared.variables.len()).flat_map(|variable| [read(variable), read(variable)]).collect()
}

/// Reads the whole log of a group from node 1.
fn read_log(cluster: &Cluster, group: usize, last: u64) -> Vec<String> {
    let group = if cluster.layout == Layout::OneGroup { String::new() } else { format!("&group={group}") };
    let mut texts = Vec::new();
    while (texts.len() as u64) < last {
        let path = format!("/log?from={}&limit=5000{group}", texts.len() + 1);
        let reply = cluster.http(1).get(&path).unwrap();
        assert_eq!(reply.status, 200, "{reply:?}");
        for record in reply.body.as_array().unwrap() {
            assert_eq!(record["index"].as_u64().unwrap(), texts.len() as u64 + 1);
            texts.push(record["text"].as_str().unwrap().to_owned());
        }
    }
    texts
}

fn scenario<S>(layout: Layout, mode: &str)
where
    S: Service<Proposal = Command, Reply = Result<i64, String>>,
{
    // The nodes take and restore snapshots, but keep the whole log for the comparison at the end.
    let snapshot = layout.share_of(2000);
    let flags = [
        "--mode",
        mode,
        "--snapshot-records",
        &snapshot,
        "--keep-records",
        "10000000",
        "--election-ms",
        "250",
    ];
    let mut cluster = Cluster::start(3, &layout.flags(&flags));
    let shared = Arc::new(Shared::new(layout));
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.raft.clone()).collect();
    let keyed: Vec<_> = (0..KEYED)
        .map(|number| {
            let nodes: Vec<Http> = cluster.ids().iter().map(|id| cluster.http(*id).clone()).collect();
            let shared = shared.clone();
            thread::spawn(move || keyed_client(number, &nodes, &shared))
        })
        .collect();
    let of_library = shared.clone();
    let pipelined = thread::spawn(move || {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.block_on(pipelined_client::<S>(addresses, of_library))
    });
    let mut rng = Rng(42);
    for second in 1..=layout.soak_seconds("LOVEBIRD_KILL_SECONDS", 8) {
        // Sleeps until a fixed time and not for a fixed duration, so that the test kills one node in every second.
        let next = shared.begin + Duration::from_secs(second);
        thread::sleep(next.saturating_duration_since(Instant::now()));
        let id = rng.below(3) + 1;
        cluster.node(id).kill();
        cluster.node(id).start();
    }
    let indexes = || shared.acknowledged_indexes.iter().map(|index| index.load(Ordering::SeqCst));
    let at_last_kill: Vec<u64> = indexes().collect();
    until("each group has acknowledged a command after the last kill", || {
        indexes().zip(&at_last_kill).all(|(now, before)| now > *before).then_some(())
    });
    shared.stop.store(true, Ordering::SeqCst);
    let mut ops = pipelined.join().unwrap();
    for client in keyed {
        ops.extend(client.join().unwrap());
    }
    ops.extend(final_reads(&cluster, &shared));
    check_answers(&cluster, &shared, &ops);
}

/// Checks all answers against the log and against each other.
fn check_answers(cluster: &Cluster, shared: &Shared, ops: &[Op]) {
    let (applied, values) = cluster.agree_in_groups(&shared.variables);
    let adds: Vec<&Op> = ops.iter().filter(|op| op.kind == OpKind::Add).collect();
    for (variable, value) in values.iter().enumerate() {
        let acknowledged = adds.iter().filter(|op| op.variable == variable).count();
        assert_eq!(
            *value, acknowledged as i64,
            "{} counts each acknowledged command once",
            shared.variables[variable]
        );
    }
    let variables: Vec<&str> = shared.variables.iter().map(String::as_str).collect();
    for (group, last) in applied.into_iter().enumerate() {
        let texts = read_log(cluster, group, last);
        let ops = || ops.iter().filter(|op| shared.group_of(op.variable) == group);
        let adds = || ops().filter(|op| op.kind == OpKind::Add);
        let indexes: BTreeSet<u64> = adds().map(|op| op.index).collect();
        assert_eq!(indexes.len(), adds().count(), "two commands of group {group} got the same log index");
        assert_eq!(texts.len(), adds().count(), "log {group} must hold exactly the acknowledged commands");
        let history = History::replay(&texts, &variables);
        ops().for_each(|op| history.assert_matches(op));
    }
    history::assert_linearizable(ops);
    let reads = ops.len() - adds.len();
    println!("measured: {} commands acknowledged, {reads} reads, all correct", adds.len());
}

fn commands_count_exactly_once_in_the_state_machine_model(layout: Layout) {
    scenario::<Arithmetic>(layout, "state-machine");
}

fn commands_count_exactly_once_in_the_primary_backup_model(layout: Layout) {
    scenario::<Primary<Arithmetic>>(layout, "primary-backup");
}

lovebird_tests::with_one_group_and_many!(
    commands_count_exactly_once_in_the_state_machine_model,
    commands_count_exactly_once_in_the_primary_backup_model,
);
