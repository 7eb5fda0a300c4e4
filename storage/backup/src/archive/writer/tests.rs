//! Explores all states of two writers on one timeline, with the real code that opens it, adds pieces and points, and expires them.
//!
//! A step serves the oldest request of one writer. The invariant is checked after each step, which covers a kill at any moment: a
//! killed writer takes no further step. Once in a run, a write or a deletion takes effect although its sender gets an error.
//!
//! A writer is a function of the answers that it has got. So a state is the stored objects, and those answers. To keep their
//! number small, the other writer waits while a search reads an object again, and a listing is one step.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fmt;
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use lovebird_core::format::identity::ClusterId;
use lovebird_core::format::model::Model;
use lovebird_core::format::skip::{Verdicts, seal, unseal};
use lovebird_core::ports::transport::backups::{self, End, Entries};
use lovebird_storage::ReadOnlyDisk;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use super::super::layout::{HistoryStart, SNAPSHOTS, Snapshot, Span, Track};
use super::*;
use crate::{Place, lock};
use Task::{AddPoint, AdoptBase, BeginBase, Expire, ExpireAsOnlyWriter};

/// What a follower does with its writer.
#[derive(Clone, Copy, Debug)]
enum Task {
    BeginBase,
    AdoptBase,
    AddPoint,
    /// Keeps only the last point that the writer knows.
    Expire,
    /// The same, but without the protection for the unfinished base of another writer.
    ExpireAsOnlyWriter,
}

/// Ends at the first error. A follower would then open a new writer, which is like another one that starts late.
async fn write(place: Arc<dyn Place>, id: u64, tasks: &[Task]) -> io::Result<()> {
    let shelf = Shelf { place, name: String::new() };
    let mut writer =
        Writer::open(shelf.clone(), None, Folder::new(Arc::new(ReadOnlyDisk), ""), &drop).await?;
    writer.id = id;
    let mut own_point = 0;
    let mut base = None;
    for task in tasks {
        let next = writer.number + 1;
        match task {
            BeginBase => {
                let track = track(unique(next, id), writer.next_piece(ENTRIES));
                for part in track.parts() {
                    shelf.create(SNAPSHOTS, &part, &()).await?;
                }
                base = Some(track);
            }
            AdoptBase => writer.copied.extend(base.take().map(|track| (0, Copied { track, end: end(0) }))),
            AddPoint => {
                let mut packer = Packer::new(&shelf, ENTRIES, writer.next_piece(ENTRIES));
                // The last point has expired while the writer opened it, so a follower would begin with a base.
                let Some(copied) = writer.copied.get_mut(&0) else { return Ok(()) };
                copied.end = end(next);
                let entries = Entries { bytes: seal(&id).into(), verdicts: Verdicts::new() };
                packer.add(0, copied.track.life, entries).await?;
                packer.flush().await?;
                writer.point.pieces.insert(ENTRIES.to_owned(), packer.next);
                writer.write_point(&cut(), next).await?;
                own_point = next;
            }
            Expire => _ = writer.upkeep().expire(u64::MAX, own_point).await?,
            ExpireAsOnlyWriter => _ = writer.upkeep().expire(u64::MAX, writer.number).await?,
        }
    }
    Ok(())
}

fn end(index: u64) -> End {
    End { term: 1, raft_index: index, index }
}

fn track(snapshot: String, piece: u64) -> Track {
    Track {
        label: String::new(),
        seed: ClusterId(1),
        life: unseal(&seal(&1_u64)).unwrap(),
        state: Snapshot { name: snapshot, bytes: 1, end: end(0) },
        history: HistoryStart::State,
        stream: ENTRIES.to_owned(),
        spans: vec![Span { raft_index: 1, piece }],
    }
}

fn cut() -> Cut {
    let answer = backups::Cut {
        cluster: ClusterId(1),
        key: 1,
        name: String::new(),
        model: Model::StateMachine,
        node: 1,
        addresses: BTreeMap::new(),
        groups: BTreeMap::new(),
        lost: Vec::new(),
        obstacle: None,
        log_time: 0,
        pause: Duration::ZERO,
    };
    Cut::new(answer, 0, None, &[])
}

#[derive(Clone, PartialEq)]
enum Request {
    Create(String, Bytes),
    Read(String),
    List(String),
    Delete(String),
}

/// The bytes of a read, or the names of a listing.
type Answer = Result<(Bytes, Vec<String>), ErrorKind>;

/// The requests of one writer that wait for their answers.
#[derive(Default)]
struct Queue(Mutex<VecDeque<(Request, oneshot::Sender<Answer>)>>);

impl Queue {
    async fn ask(&self, request: Request) -> Answer {
        let (sender, answer) = oneshot::channel();
        lock(&self.0).push_back((request, sender));
        answer.await.unwrap()
    }
}

impl fmt::Display for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the model")
    }
}

#[async_trait]
impl Place for Queue {
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        Ok(self.ask(Request::Create(name.to_owned(), bytes)).await.map(drop)?)
    }

    async fn read(&self, name: &str) -> io::Result<Bytes> {
        Ok(self.ask(Request::Read(name.to_owned())).await?.0)
    }

    async fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        Ok(self.ask(Request::List(folder.to_owned())).await?.1)
    }

    async fn delete(&self, name: &str) -> io::Result<()> {
        Ok(self.ask(Request::Delete(name.to_owned())).await.map(drop)?)
    }
}

thread_local! {
    static CLOCK: Runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
}

/// A running writer.
struct Process {
    queue: Arc<Queue>,
    future: LocalBoxFuture<'static, io::Result<()>>,
}

impl Process {
    fn start(id: u64, tasks: &'static [Task]) -> Process {
        let queue = Arc::new(Queue::default());
        Process { future: Box::pin(write(queue.clone(), id, tasks)), queue }
    }

    /// Runs until it waits for the place. `None` if it has ended.
    fn next_request(&mut self) -> Option<Request> {
        let clock = CLOCK.with(|clock| clock.handle().clone());
        let _entered = clock.enter();
        while self.future.as_mut().now_or_never().is_none() {
            if let Some((request, _)) = lock(&self.queue.0).front() {
                return Some(request.clone());
            }
            // It pauses before it repeats a request.
            CLOCK.with(|clock| clock.block_on(tokio::time::advance(Duration::from_secs(2))));
        }
        None
    }

    fn answer(&self, answer: Answer) {
        let (_, sender) = lock(&self.queue.0).pop_front().unwrap();
        sender.send(answer).unwrap();
    }
}

/// The state of one writer after some answers.
struct Stage {
    /// The stage before it, and the answer that has led here.
    before: Option<(usize, Answer)>,
    after: BTreeMap<Answer, usize>,
    request: Option<Request>,
    /// Whether the request reads an object again, with nothing but reads in between.
    is_repetition: bool,
    /// A future cannot be cloned. So the first successor takes it, and the others replay their answers.
    process: Option<Process>,
}

/// All stages of one writer that the search has reached.
struct Stages {
    id: u64,
    tasks: &'static [Task],
    all: Vec<Stage>,
}

impl Stages {
    fn new(id: u64, tasks: &'static [Task]) -> Stages {
        let mut stages = Stages { id, tasks, all: Vec::new() };
        stages.add(None, Process::start(id, tasks));
        stages
    }

    fn add(&mut self, before: Option<(usize, Answer)>, mut process: Process) -> usize {
        let request = process.next_request();
        let process = request.is_some().then_some(process);
        let earlier = std::iter::successors(before.as_ref(), |(stage, _)| self.all[*stage].before.as_ref());
        let is_repetition = earlier
            .map(|(stage, _)| &self.all[*stage].request)
            .take_while(|earlier| matches!(earlier, Some(Request::Read(_))))
            .any(|earlier| *earlier == request);
        self.all.push(Stage { before, after: BTreeMap::new(), request, is_repetition, process });
        self.all.len() - 1
    }

    fn replay(&self, stage: usize) -> Process {
        let mut process = match &self.all[stage].before {
            None => Process::start(self.id, self.tasks),
            Some((before, answer)) => {
                let process = self.replay(*before);
                process.answer(answer.clone());
                process
            }
        };
        process.next_request();
        process
    }

    fn after(&mut self, stage: usize, answer: Answer) -> usize {
        if let Some(known) = self.all[stage].after.get(&answer) {
            return *known;
        }
        let process = self.all[stage].process.take().unwrap_or_else(|| self.replay(stage));
        process.answer(answer.clone());
        let next = self.add(Some((stage, answer.clone())), process);
        self.all[stage].after.insert(answer, next);
        next
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Store {
    objects: BTreeMap<String, Bytes>,
    expired_points: BTreeSet<String>,
}

impl Store {
    /// Copies the store if the request changes it.
    fn serve(store: &mut Rc<Store>, request: &Request) -> Answer {
        match request {
            Request::Read(name) => {
                return Ok((store.objects.get(name).ok_or(ErrorKind::NotFound)?.clone(), Vec::new()));
            }
            Request::List(folder) => return Ok((Bytes::new(), store.list(folder))),
            Request::Create(name, _) if store.objects.contains_key(name) => {
                return Err(ErrorKind::AlreadyExists);
            }
            Request::Create(name, bytes) => {
                _ = Rc::make_mut(store).objects.insert(name.clone(), bytes.clone())
            }
            Request::Delete(name) => {
                let store = Rc::make_mut(store);
                store.objects.remove(name);
                store.expired_points.extend(name.starts_with(POINTS).then(|| name.clone()));
            }
        }
        Ok(Default::default())
    }

    fn list(&self, folder: &str) -> Vec<String> {
        let within = self.objects.keys().filter_map(|name| name.strip_prefix(folder));
        let mut names =
            Vec::from_iter(within.filter_map(|rest| rest.split('/').find(|part| !part.is_empty())));
        names.dedup();
        names.into_iter().map(str::to_owned).collect()
    }

    /// No place can keep a stalled writer from storing a number that has expired. Such a point is stale.
    fn has_stale_point(&self) -> bool {
        self.expired_points.iter().any(|name| self.objects.contains_key(name))
    }

    /// The invariant: there is a last point, and each point has all its objects, unless it is stale and not the last one.
    fn check(&self) -> Result<(), String> {
        let get = |folder: &str, name: &str| {
            let lack = || format!("{folder}/{name} is missing from {:?}", self.objects.keys());
            self.objects.get(&format!("{folder}/{name}")).ok_or_else(lack)
        };
        let mut names = self.list(POINTS);
        let last = names.pop().ok_or("no point is left")?;
        names.retain(|name| !self.expired_points.contains(&format!("{POINTS}/{name}")));
        for name in names.iter().chain([&last]) {
            let point: Point = unseal(get(POINTS, name)?).unwrap();
            let plan: Plan = unseal(get(PLANS, &point.plan)?).unwrap();
            for part in plan.tracks[&0].parts() {
                get(SNAPSHOTS, &part)?;
            }
            for piece in plan.tracks[&0].first_piece()..point.pieces[ENTRIES] {
                get(ENTRIES, &numbered(piece))?;
            }
        }
        Ok(())
    }
}

fn store_with_one_point() -> Rc<Store> {
    let mut store = Rc::default();
    let mut process = Process::start(0, &[BeginBase, AdoptBase, AddPoint]);
    while let Some(request) = process.next_request() {
        process.answer(Store::serve(&mut store, &request));
    }
    store
}

/// Returns all contents that the store can have, or what is wrong with one.
fn explore(first: &'static [Task], second: &'static [Task]) -> Result<BTreeSet<Rc<Store>>, String> {
    let mut writers = [Stages::new(1, first), Stages::new(2, second)];
    let start = store_with_one_point();
    // Equal stores share one allocation, so an address stands for the content.
    let mut stores = BTreeSet::from([start.clone()]);
    let mut seen = HashSet::new();
    let mut open = vec![(start, [0, 0], false)];
    while let Some((before, stages, has_failed)) = open.pop() {
        // It does not matter how a writer has come to its end.
        let running =
            [0, 1].map(|turn| writers[turn].all[stages[turn]].request.as_ref().map(|_| stages[turn]));
        if !seen.insert((Rc::as_ptr(&before), running, has_failed)) {
            continue;
        }
        for (turn, writer) in writers.iter_mut().enumerate() {
            let Some(request) = &writer.all[stages[turn]].request else { continue };
            let mut store = before.clone();
            let mut answers = vec![(Store::serve(&mut store, request), has_failed)];
            if !Rc::ptr_eq(&store, &before) {
                if let Some(known) = stores.get(&store) {
                    store = known.clone();
                } else {
                    store.check()?;
                    stores.insert(store.clone());
                }
                if !has_failed {
                    answers.push((Err(ErrorKind::Other), true));
                    // A client that repeats a write meets its own object. Only for a point does it matter whose that is.
                    answers.extend(
                        matches!(request, Request::Create(name, _) if name.starts_with(POINTS))
                            .then_some((Err(ErrorKind::AlreadyExists), true)),
                    );
                }
            }
            for (answer, has_failed) in answers {
                let mut stages = stages;
                stages[turn] = writer.after(stages[turn], answer);
                while let Stage { is_repetition: true, request: Some(read), .. } = &writer.all[stages[turn]] {
                    let answer = Store::serve(&mut store, read);
                    stages[turn] = writer.after(stages[turn], answer);
                }
                open.push((store.clone(), stages, has_failed));
            }
        }
        if running == [None, None] && !has_failed && before.has_stale_point() {
            return Err(format!("a stale point has stayed in {:?}", before.objects.keys()));
        }
    }
    Ok(stores)
}

/// The points go on while the base is copied.
const SLOW_BASE: &[Task] = &[BeginBase, AddPoint, AdoptBase, AddPoint];

#[test]
fn an_expiry_spares_the_unfinished_base_of_another_writer() {
    explore(SLOW_BASE, &[Expire]).unwrap();
    explore(SLOW_BASE, &[AddPoint, Expire]).unwrap();
}

#[test]
fn two_writers_race_for_a_point_with_their_own_bases() {
    explore(&[BeginBase, AdoptBase, AddPoint], &[BeginBase, AdoptBase, AddPoint, Expire]).unwrap();
}

#[test]
fn a_stalled_writer_deletes_its_stale_point() {
    let stores = explore(&[AddPoint], &[AddPoint, BeginBase, AdoptBase, AddPoint, Expire]).unwrap();
    assert!(stores.iter().any(|store| store.has_stale_point()));
}

#[test]
fn two_writers_expire_at_once() {
    explore(&[BeginBase, AdoptBase, AddPoint, Expire], &[Expire]).unwrap();
}

#[test]
fn a_writer_that_takes_each_unused_snapshot_for_abandoned_breaks_a_point() {
    let fault = explore(SLOW_BASE, &[ExpireAsOnlyWriter]).unwrap_err();
    assert!(fault.starts_with(SNAPSHOTS), "{fault}");
}
