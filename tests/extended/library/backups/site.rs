//! A cluster on real disks, and its archive. Group 0 is a till in SQLite. The dice are in memory, and the news is a topic.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lovebird::operations::{Change, Standing};
use lovebird::topics::{Retention, Topic};
use lovebird::{Client, Context, FailedRecords, Node, NodeBuilder, Operator, Read, StateMachine};
use lovebird_backup::{Cluster, Event, Folder, Place, Settings, Until, back_up, find, follow, timelines};
use lovebird_storage::RealDisk;
use lovebird_tests::in_memory::{LONG, until};
use lovebird_tests::real_node::RealNode;
use lovebird_transport::GrpcTransport;
use tempfile::TempDir;

use crate::on_disk::till::{Service, Till, service};

pub const DICE: u32 = 2;

/// Each command draws a random number.
#[derive(Default)]
pub struct Dice(Vec<u64>);

impl StateMachine for Dice {
    type Command = ();
    type Reply = u64;
    type Query = ();
    type Answer = Vec<u64>;
    type Snapshot = Vec<u64>;

    fn apply(&mut self, context: &Context, (): ()) -> u64 {
        let number = context.random().next_u64();
        self.0.push(number);
        number
    }

    fn query(&self, _: &Context, (): ()) -> Vec<u64> {
        self.0.clone()
    }

    fn snapshot(&self, _: u32) -> Vec<u64> {
        self.0.clone()
    }

    fn restore(&mut self, _: u32, numbers: Vec<u64>) {
        self.0 = numbers;
    }
}

#[derive(Clone, Copy)]
pub struct Program {
    pub has_groups: bool,
    pub version: u32,
    pub skips: bool,
    /// Whether each snapshot ends the history before it.
    pub purges: bool,
}

pub const MANY: Program = Program { has_groups: true, version: 1, skips: false, purges: false };
pub const LONE: Program = Program { has_groups: false, ..MANY };

impl Program {
    fn service(self) -> Service {
        Service { newest: self.version, ..service(&Till { draws_in_migrations: true, ..Till::default() }) }
    }

    /// A node of this program that does not run yet.
    pub fn machine(self, id: u64) -> RealNode<Service> {
        RealNode::with_id(id, "till", move || self.service())
    }

    fn adjust(self, mut builder: NodeBuilder<Service>) -> NodeBuilder<Service> {
        if self.has_groups {
            builder =
                builder.groups("dice", 1, |_| Dice::default()).topic::<u64>("news", 1, Retention::forever());
        }
        if self.skips {
            builder = builder.failed_records(FailedRecords::skip());
        }
        if self.purges { builder.keep_records(0) } else { builder.keep(LONG * 10, u64::MAX, u64::MAX) }
    }
}

pub struct Site {
    pub node: Node<Service>,
    machine: RealNode<Service>,
    program: Program,
}

impl Site {
    pub async fn new(program: Program) -> Site {
        Site::open(program, program.machine(1)).await
    }

    pub async fn open(program: Program, mut machine: RealNode<Service>) -> Site {
        machine.set_program(move |builder| program.adjust(builder));
        let site = Site { node: machine.start().await, machine, program };
        if program.has_groups {
            site.numbers().await;
            site.headlines().await;
        }
        site
    }

    pub async fn restart(self, program: Program) -> Site {
        self.restart_after(program, |_| {}).await
    }

    /// `visit` gets the data directory of the stopped node.
    pub async fn restart_after(mut self, program: Program, visit: impl FnOnce(&Path)) -> Site {
        self.machine.stop().await;
        visit(&self.machine.data());
        self.machine.set_service(move || program.service());
        Site::open(program, self.machine).await
    }

    pub async fn import(program: Program, id: u64, files: &[PathBuf]) -> Site {
        let machine = program.machine(id);
        machine.import(files);
        Site::open(program, machine).await
    }

    /// Adds an empty node as a learner.
    pub async fn add(&self, id: u64) -> Site {
        let program = self.program;
        let contact = self.machine.address();
        let mut machine = program.machine(id);
        machine.set_program(move |builder| program.adjust(builder).join([&contact]));
        let node = machine.start().await;
        let change = Change::Add { node: id, address: machine.address(), standing: Standing::Learner };
        self.operator().change(change, None, drop).await.unwrap();
        Site { node, machine, program }
    }

    pub fn operator(&self) -> Operator {
        self.machine.operator()
    }

    pub fn cluster(&self) -> Cluster {
        Cluster::new(Arc::new(GrpcTransport::new()), vec![self.machine.address()], LONG)
    }

    pub fn till(&self) -> Client<Service> {
        self.node.client().with_timeout(LONG)
    }

    pub async fn dice(&self) -> Client<Dice> {
        self.node.groups::<Dice>("dice").await.unwrap().group(0).with_timeout(LONG)
    }

    pub async fn news(&self) -> Client<Topic<u64>> {
        self.node.groups::<Topic<u64>>("news").await.unwrap().group(0).with_timeout(LONG)
    }

    pub async fn roll(&self) -> u64 {
        self.dice().await.propose(()).await.unwrap().reply
    }

    pub async fn numbers(&self) -> Vec<u64> {
        self.dice().await.query((), Read::Linearizable).await.unwrap().answer
    }

    /// All records of the topic.
    pub async fn headlines(&self) -> Vec<u64> {
        let news = self.news().await;
        let mut subscription = news.subscribe(1);
        let mut headlines = Vec::new();
        for _ in 0..news.query((), Read::Linearizable).await.unwrap().answer {
            let lovebird::subscriptions::Event::Record(record) = subscription.next().await.unwrap() else {
                panic!("no record")
            };
            headlines.push(record.command);
        }
        headlines
    }

    /// The whole content of this node's store, with its random numbers and its timers.
    pub async fn store(&self) -> String {
        crate::on_disk::till::sales(&self.till()).await;
        String::from_utf8(self.node.describe_store(0).await.unwrap().1).unwrap()
    }

    pub async fn back_up(&self, path: &Path) -> Vec<PathBuf> {
        let backup = back_up(&self.cluster(), &folder(path), |_, _| {}).await.unwrap();
        backup.groups.into_iter().map(|group| group.snapshot).collect()
    }

    pub async fn stop(mut self) {
        self.machine.stop().await;
        assert!(!self.machine.has_replaced_data(), "a replica was repaired");
    }
}

pub fn temporary() -> TempDir {
    tempfile::tempdir().unwrap()
}

pub fn folder(path: &Path) -> Folder {
    Folder::new(Arc::new(RealDisk), path)
}

pub fn objects(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| !path.ends_with(".lock") && path.extension() != Some("partial".as_ref()));
    paths.sort();
    paths
}

pub struct Archive {
    pub root: TempDir,
    pub settings: Settings,
    pub events: RefCell<Vec<Event>>,
}

impl Archive {
    pub fn new() -> Archive {
        let settings = Settings { every: Duration::from_millis(20), ..Settings::default() };
        Archive { root: temporary(), settings, events: RefCell::default() }
    }

    pub fn place(&self) -> Arc<dyn Place> {
        Arc::new(folder(self.root.path()))
    }

    /// The folder of the only timeline.
    pub fn timeline(&self) -> PathBuf {
        std::fs::read_dir(self.root.path()).unwrap().next().unwrap().unwrap().path()
    }

    pub async fn follow_into<T>(
        &self,
        place: Arc<dyn Place>,
        site: &Site,
        work: impl Future<Output = T>,
    ) -> T {
        let cluster = site.cluster();
        let root = temporary();
        let scratch = folder(root.path());
        let report = |event| {
            println!("{event:?}");
            self.events.borrow_mut().push(event);
        };
        let report: &dyn Fn(Event) = &report;
        tokio::select! {
            output = Box::pin(work) => output,
            never = follow(&cluster, place, &scratch, self.settings, report) => match never {},
        }
    }

    /// Follows the cluster during `work`, and is killed at its end.
    pub async fn follow<T>(&self, site: &Site, work: impl Future<Output = T>) -> T {
        self.follow_into(self.place(), site, work).await
    }

    pub async fn next_event<T>(&self, what: &str, pick: impl Fn(&Event) -> Option<T>) -> T {
        let known = self.events.borrow().len();
        until(what, || self.events.borrow()[known..].iter().find_map(&pick)).await
    }

    /// Waits until the archive has all commands so far. Returns the time of a point with them.
    pub async fn point(&self) -> SystemTime {
        let time = |event: &Event| match event {
            Event::Point { time, .. } | Event::Unchanged { time, .. } => Some(*time),
            _ => None,
        };
        // The first cut may have begun before this call.
        self.next_event("a point", time).await;
        self.next_event("a second point", time).await
    }

    pub async fn catch_up(&self, site: &Site) -> SystemTime {
        self.follow(site, self.point()).await
    }

    pub fn bases(&self) -> usize {
        self.events.borrow().iter().filter(|event| matches!(event, Event::Base { .. })).count()
    }

    pub async fn restore(&self, program: Program, id: u64, until: Until) -> Site {
        let fetched = temporary();
        let files = find(self.place(), until).await.unwrap().fetch(&folder(fetched.path())).await.unwrap();
        Site::import(program, id, &files).await
    }

    /// The result of the check for each range of points.
    pub async fn problems(&self) -> Vec<Option<String>> {
        let scratch = temporary();
        let checked = timelines(self.place()).await.unwrap()[0].check(&folder(scratch.path())).await.unwrap();
        checked.into_iter().map(|checked| checked.problem).collect()
    }
}
