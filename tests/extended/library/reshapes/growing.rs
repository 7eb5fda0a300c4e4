//! Three processes of the wallet grow from memory to eight groups on disk, under retrying clients and with kills in each step.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lovebird_sqlite::rusqlite::Connection;
use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::wait::{until, within};
use lovebird_tests::harness::{Cluster, Http, program};
use serde_json::{Value, json};
use wallet::{Command, Payment};

use super::site::{deposit, pay};
use crate::feeds::servers::PostgresServer;

const NAMES: [&str; 8] = ["ada", "bob", "cyd", "dan", "eve", "fay", "gus", "hal"];
const DEPOSIT: u32 = 1_000_000_000;
const SHAPES: [&str; 4] = ["--in-memory", "--groups=1", "--groups=4", "--groups=8"];
const PROGRAM: &str = "reported_wallet";

/// All shapes use the same addresses, and each has its own data directories.
struct Deployment {
    folder: PathBuf,
    http: Vec<Http>,
    sink: String,
}

impl Deployment {
    fn data(&self, shape: usize, id: u64) -> PathBuf {
        self.folder.join(format!("shape-{shape}/{id}"))
    }

    fn flags(&self, shape: usize) -> String {
        format!("--sink={} {}", self.sink, SHAPES[shape])
    }

    /// Returns when all three nodes are ready.
    fn start(&self, cluster: &mut Cluster, shape: usize) {
        for node in &mut cluster.nodes {
            node.data = self.data(shape, node.id);
            node.set_flags(&self.flags(shape));
            node.flags.extend((shape > 0).then(|| "--auto-join".to_owned()));
            node.start();
        }
        for node in &cluster.nodes {
            within(Duration::from_secs(120), || node.is_ready().then_some(())).expect("the node is ready");
        }
    }

    fn reshape(&self, cluster: &Cluster, shape: usize, attempt: usize) -> Process {
        let nodes: String = cluster.nodes.iter().map(|node| format!(" --node={}", node.raft)).collect();
        let data = self.data(shape, 1);
        let line = format!("reshape --cluster=test --data={} {}{nodes}", data.display(), self.flags(shape));
        let output = self.folder.join(format!("reshape-{shape}-{attempt}.log"));
        Process::start(program::named(PROGRAM), line.split_whitespace(), &output)
    }

    /// Repeats a request at all nodes until one of them has answered it.
    fn insist(&self, request: impl Fn(&Http) -> Option<Value>, is_given_up: &AtomicBool) -> Value {
        let mut nodes = self.http.iter().cycle();
        let attempt = || {
            assert!(!is_given_up.load(Ordering::Relaxed), "the test has failed");
            request(nodes.next().unwrap())
        };
        within(Duration::from_secs(300), attempt).expect("a node answers")
    }

    fn send(&self, key: &str, command: &Command, is_given_up: &AtomicBool) -> Value {
        let body = json!(command).to_string();
        let request = |http: &Http| {
            let reply = http.post_keyed("/commands?timeout_ms=1000", key, &body).ok()?;
            assert!([200, 503, 504].contains(&reply.status), "{reply:?}");
            (reply.status == 200).then_some(reply.body)
        };
        let answer = self.insist(request, is_given_up);
        assert_eq!(answer["reply"], "Done");
        answer
    }

    fn read(&self, path: &str, body: Value) -> Value {
        let request = |http: &Http| {
            Some(http.post(path, body.to_string()).ok().filter(|reply| reply.status == 200)?.body)
        };
        self.insist(request, &AtomicBool::new(false))
    }
}

/// Payment `cents` is the only one with this amount. Some are delayed, and some are refunded.
fn payment(cents: u32) -> Command {
    let number = cents as usize;
    let to = if cents.is_multiple_of(5) { "nobody" } else { NAMES[number / 3 % NAMES.len()] };
    pay(NAMES[number % NAMES.len()], to, cents, Duration::from_millis([0, 300, 0, 4_000][number / 2 % 4]))
}

/// Tells the clients to give up if the test fails.
struct Alarm<'a>(&'a AtomicBool);

impl Drop for Alarm<'_> {
    fn drop(&mut self) {
        self.0.store(thread::panicking(), Ordering::Relaxed);
    }
}

/// Returns when the reshape has printed `line`, or has ended. Some steps take only milliseconds, so this polls quickly.
fn run_until(mut reshape: Process, line: &str) -> Process {
    let deadline = Instant::now() + Duration::from_secs(180);
    while !reshape.output().contains(line) && reshape.ended().is_none() && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(1));
    }
    reshape
}

/// Kills the reshape in each of its steps, together with a node. Then lets it finish while a further node dies.
fn reshape_with_kills(deployment: &Deployment, shape: usize, cluster: &mut Cluster) {
    for step in 1..=6 {
        let line = format!("Step {} of 5", if step == 6 { 3 } else { step });
        let mut reshape = run_until(deployment.reshape(cluster, shape, step), &line);
        if reshape.output().contains("or has begun another one") {
            // The last order of the killed reshape has arrived late.
            reshape = run_until(deployment.reshape(cluster, shape, 10 + step), &line);
        }
        if step > 1 && reshape.output().contains("choose an empty one") {
            // The last kill has come too late.
            return;
        }
        assert!(reshape.output().contains(&line), "{}", reshape.output());
        let victim = &mut cluster.nodes[step % 3];
        if step < 6 {
            reshape.kill();
        }
        victim.kill();
        victim.start();
        if step == 1 {
            // The first stop needs all members.
            victim.wait_for_readiness(200);
        } else if step == 6 {
            let status = within(Duration::from_secs(180), || reshape.ended()).unwrap();
            assert!(status.success(), "{}", reshape.output());
        }
    }
}

/// `reported` returns the amounts in the sink, in their order.
fn grow(sink: impl FnOnce(&Path) -> String, reported: impl Fn(&str) -> Vec<u32>) {
    let mut cluster = Cluster::of(PROGRAM, 3, &[]);
    let folder = cluster.directory().to_owned();
    let http = cluster.nodes.iter().map(|node| node.http.clone()).collect();
    let deployment = Deployment { sink: sink(&folder), folder, http };
    let (is_over, is_given_up, count) = (AtomicBool::new(false), AtomicBool::new(false), AtomicU32::new(0));
    deployment.start(&mut cluster, 0);
    for name in NAMES {
        deployment.send(name, &deposit(name, DEPOSIT), &is_given_up);
    }

    let client = || {
        let mut indexes = BTreeMap::new();
        while !is_over.load(Ordering::Relaxed) {
            let cents = count.fetch_add(1, Ordering::Relaxed) + 1;
            indexes.insert(
                cents,
                deployment.send(&format!("payment-{cents}"), &payment(cents), &is_given_up)["index"].clone(),
            );
            thread::sleep(Duration::from_millis(40));
        }
        indexes
    };
    let let_clients_work = || {
        let before = count.load(Ordering::Relaxed);
        until("the clients pay", || (count.load(Ordering::Relaxed) > before + 30).then_some(()));
    };
    let indexes: Vec<(u32, Value)> = thread::scope(|scope| {
        let clients = [(); 3].map(|()| scope.spawn(client));
        let _alarm = Alarm(&is_given_up);
        for shape in 1..SHAPES.len() {
            let_clients_work();
            reshape_with_kills(&deployment, shape, &mut cluster);
            cluster.kill_all();
            deployment.start(&mut cluster, shape);
        }
        let_clients_work();
        is_over.store(true, Ordering::Relaxed);
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });

    let mut expected = BTreeMap::from(NAMES.map(|name| (name.to_owned(), i64::from(DEPOSIT))));
    for (cents, index) in &indexes {
        assert_eq!(
            &deployment.send(&format!("payment-{cents}"), &payment(*cents), &is_given_up)["index"],
            index
        );
        if let Command::Pay { payment: Payment { from, to, cents }, .. } = payment(*cents)
            && let Some(payee) = expected.get_mut(&to)
        {
            *payee += i64::from(cents);
            *expected.get_mut(&from).unwrap() -= i64::from(cents);
        }
    }
    let count = count.into_inner();
    let expected = (
        Vec::from_iter(expected.values().map(|cents| json!({ "cents": cents, "waiting": 0 }))),
        Vec::from_iter(1..=count),
        json!(count * (count + 1) / 2),
    );
    let found = || {
        let balances = NAMES.map(|name| deployment.read("/queries", json!(name))["answer"].clone());
        (balances.to_vec(), reported(&deployment.sink), deployment.read("/turnover", Value::Null))
    };
    within(Duration::from_secs(60), || (found() == expected).then_some(()));
    assert_eq!(found(), expected);
}

const AMOUNTS: &str = "SELECT cents FROM payments ORDER BY cents";

#[test]
#[ignore = "slow"]
fn each_payment_counts_once_through_three_reshapes_with_kills() {
    grow(
        |folder| folder.join("report.db").display().to_string(),
        |path| {
            let db = Connection::open(path).unwrap();
            db.prepare(AMOUNTS)
                .unwrap()
                .query_map([], |row| row.get(0))
                .unwrap()
                .map(Result::unwrap)
                .collect()
        },
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_postgres_sink_ends_exact_after_three_reshapes() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let server = runtime.block_on(PostgresServer::new());
    let reported = |_: &str| {
        let rows = runtime.block_on(async { server.client().await.query(AMOUNTS, &[]).await }).unwrap();
        rows.iter().map(|row| row.get::<_, i64>(0) as u32).collect()
    };
    grow(|_| server.url(), reported);
}
