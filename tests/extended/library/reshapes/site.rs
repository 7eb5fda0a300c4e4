//! A cluster of one node on a real disk, and the programs that it can run.

use std::sync::Arc;
use std::time::Duration;

use lovebird::feeds::{FeedOperator, FeedStatus, InMemory, events};
use lovebird::jobs::{JobClient, JobVersion};
use lovebird::reshape::{Error, Report, Reshape};
use lovebird::services::NoService;
use lovebird::{GroupClient, Node, NodeBuilder, OnDisk, Operator, Read, Service, operate};
use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::LONG;
use lovebird_tests::services::turnover::Turnover;
use tempfile::TempDir;
use wallet::AnyWallet;
use wallet::{Balance, Command, Payment, Reply, WALLETS, on_sqlite};

use crate::backups::site::temporary;

pub const CLUSTER: &str = "wallet";

pub fn on_disk() -> OnDisk<on_sqlite::Wallet> {
    OnDisk::new(on_sqlite::Wallet)
}

/// The wallet with its links.
pub fn wallets<S: AnyWallet>(make: fn() -> S, count: u32) -> NodeBuilder<NoService> {
    let [credits, refunds] = wallet::links::<S>();
    NodeBuilder::only_groups().groups(WALLETS, count, move |_| make()).feed(credits).feed(refunds)
}

/// The amounts of the payments that have left their groups.
pub type Sent = InMemory<Vec<u32>, Payment>;

pub fn sent() -> Sent {
    InMemory::new(|amounts: &mut Vec<u32>, _, payment: Payment| amounts.push(payment.cents))
}

pub fn amounts(sink: &Sent) -> Vec<u32> {
    let mut amounts: Vec<u32> = sink.read_all(|groups| groups.flatten().copied().collect());
    amounts.sort_unstable();
    amounts
}

/// Also a sink and a job.
pub fn reported_wallets<S: AnyWallet>(make: fn() -> S, count: u32, sink: &Sent) -> NodeBuilder<NoService> {
    let payments = events::<S, Payment>(WALLETS);
    let job = JobVersion::new("turnover", 1, 2, Turnover::default)
        .stream_by_log_time(payments.clone(), |_, payment| Some((payment.from, payment.cents).into()));
    wallets(make, count).feed(payments.exactly_once("report", sink.clone())).job(job)
}

pub fn deposit(account: &str, cents: u32) -> Command {
    Command::Deposit { account: account.into(), cents }
}

pub fn pay(from: &str, to: &str, cents: u32, delay: Duration) -> Command {
    let payment = Payment { from: from.into(), to: to.into(), cents };
    Command::Pay { payment, delay_ms: delay.as_millis() as u32 }
}

pub async fn done<S: AnyWallet>(wallets: &GroupClient<S>, command: Command) {
    assert_eq!(wallets.propose(command).await.unwrap().reply, Reply::Done);
}

/// The balance of an account, and the assertion that no other group has one.
pub async fn balance<S: AnyWallet>(wallets: &GroupClient<S>, account: &str) -> Option<Balance> {
    let mut found = None;
    for number in 0..wallets.count() {
        let answer =
            wallets.group(number).query(account.to_owned(), Read::Linearizable).await.unwrap().answer;
        if number == wallets.number_of(account.as_bytes()) {
            found = answer;
        } else {
            assert_eq!(answer, None, "group {number} has the account {account} of another group");
        }
    }
    found
}

/// Waits until `look` returns the expected value.
pub async fn becomes<T: PartialEq + std::fmt::Debug>(expected: T, look: impl AsyncFn() -> T) {
    let deadline = tokio::time::Instant::now() + LONG;
    while tokio::time::Instant::now() < deadline {
        if look().await == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(look().await, expected);
}

pub struct Site<S: Service> {
    pub node: Node<S>,
    pub address: String,
    /// Has the data directory `data`.
    pub folder: Arc<TempDir>,
}

fn placed<S: Service>(program: NodeBuilder<S>, address: &str, folder: &TempDir) -> NodeBuilder<S> {
    program.cluster(CLUSTER).id(1).listen(address).member(1, address).data_dir(folder.path().join("data"))
}

/// A new cluster that does not run yet.
pub struct Successor<S: Service> {
    builder: NodeBuilder<S>,
    address: String,
    pub folder: Arc<TempDir>,
}

impl<S: Service> Successor<S> {
    pub fn new(program: NodeBuilder<S>) -> Self {
        let (address, folder) = (ports::free_address(), Arc::new(temporary()));
        Successor { builder: placed(program, &address, &folder), address, folder }
    }

    pub fn reshape(&self) -> Reshape {
        self.builder.clone().reshape().patience(LONG)
    }

    pub async fn start(self) -> Site<S> {
        Site { node: self.builder.start().await.unwrap(), address: self.address, folder: self.folder }
    }
}

impl<S: Service> Site<S> {
    /// Returns when the cluster runs the program's feeds, of which there are `feeds`.
    pub async fn new(program: NodeBuilder<S>, feeds: usize) -> Self {
        let site = Successor::new(program).start().await;
        let has_begun = |feed: &&FeedStatus| feed.groups.iter().any(|group| group.node.is_some());
        let running = async || {
            FeedOperator::new(&site.operator())
                .status()
                .await
                .unwrap_or_default()
                .iter()
                .filter(has_begun)
                .count()
        };
        becomes(feeds, running).await;
        site
    }

    pub async fn restart<T: Service>(self, program: NodeBuilder<T>) -> Site<T> {
        self.stop().await.run(program).start().await
    }

    pub async fn stop(self) -> Stopped {
        self.node.shutdown().await;
        Stopped { address: self.address, folder: self.folder }
    }

    pub async fn groups<G: Service>(&self, name: &str) -> GroupClient<G> {
        self.node.groups::<G>(name).await.unwrap().with_timeout(LONG)
    }

    pub fn operator(&self) -> Operator {
        operate([&self.address]).with_timeout(LONG)
    }

    pub async fn try_reshape<T: Service>(&self, program: NodeBuilder<T>) -> Result<Report, Error> {
        Successor::new(program).reshape().run([&self.address]).await
    }

    /// Replaces this cluster with one of another shape.
    pub async fn reshape<T: Service>(self, program: NodeBuilder<T>) -> Site<T> {
        let successor = Successor::new(program);
        let report = successor.reshape().run([&self.address]).await.unwrap();
        assert_eq!(report.warnings, [""; 0]);
        self.stop().await;
        successor.start().await
    }

    pub async fn turnover(&self) -> u64 {
        let job = JobClient::<Turnover>::new(self.node.lazy_groups("turnover").with_timeout(LONG));
        job.query_all(()).await.unwrap().iter().sum()
    }

    pub async fn assert_healthy_feeds(&self) {
        let feeds = format!("{:?}", FeedOperator::new(&self.operator()).status().await.unwrap());
        assert!(!feeds.contains("is_lost: true"), "{feeds}");
    }
}

pub struct Stopped {
    address: String,
    folder: Arc<TempDir>,
}

impl Stopped {
    /// Another program for the same data.
    pub fn run<T: Service>(&self, program: NodeBuilder<T>) -> Successor<T> {
        let builder = placed(program, &self.address, &self.folder);
        Successor { builder, address: self.address.clone(), folder: self.folder.clone() }
    }
}

impl<S: Service> Successor<S> {
    /// The reason why the node does not start, or stops at once.
    pub async fn refusal(self) -> String {
        match self.builder.start().await {
            Err(error) => error.to_string(),
            Ok(node) => tokio::time::timeout(LONG, node.stopped()).await.expect("the node stops").to_string(),
        }
    }
}
