//! An archive for tests in virtual time. Its place is like a server far away, where each request can fail.

use std::cell::RefCell;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use lovebird::Service;
use lovebird_backup::{
    Checked, Event, Folder, Place, RestorePoint, Settings, Until, find, follow, timelines,
};
use lovebird_storage::rescue::import_groups;
use lovebird_storage::{Disk, MemoryDisk};
use lovebird_tests::in_memory::{Cluster, LONG};
use lovebird_tests::real_node::new_cluster;
use tokio::time::{sleep, timeout};

/// What becomes of a request.
pub enum Fate {
    Served,
    Refused(io::ErrorKind),
    /// It takes effect, but its sender gets this error.
    Unconfirmed(io::ErrorKind),
    Delayed(Duration),
}

/// Gets the verb of a request, and the name of its object.
type Faults = Box<dyn FnMut(&str, &str) -> Fate + Send>;

struct Server {
    folder: Folder,
    faults: Mutex<Faults>,
    listed: Arc<AtomicUsize>,
}

impl Server {
    fn count(&self, names: &[String]) {
        self.listed.fetch_add(names.len(), Ordering::SeqCst);
    }

    async fn serve<T>(
        &self,
        verb: &str,
        name: &str,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let fate = self.faults.lock().unwrap()(verb, name);
        match fate {
            Fate::Served => work.await,
            Fate::Refused(kind) => Err(kind.into()),
            Fate::Unconfirmed(kind) => work.await.and(Err(kind.into())),
            Fate::Delayed(time) => {
                sleep(time).await;
                work.await
            }
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.folder.fmt(f)
    }
}

#[async_trait]
impl Place for Server {
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.serve("create", name, self.folder.create(name, bytes)).await
    }

    async fn read(&self, name: &str) -> io::Result<Bytes> {
        self.serve("read", name, self.folder.read(name)).await
    }

    async fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.serve("list", folder, self.folder.list(folder)).await.inspect(|names| self.count(names))
    }

    async fn list_after(&self, folder: &str, name: &str) -> io::Result<Vec<String>> {
        self.serve("list", folder, self.folder.list_after(folder, name))
            .await
            .inspect(|names| self.count(names))
    }

    async fn delete(&self, name: &str) -> io::Result<()> {
        self.serve("delete", name, self.folder.delete(name)).await
    }
}

pub const EVERY: Duration = Duration::from_millis(500);

pub struct Remote {
    server: Arc<Server>,
    pub settings: Settings,
    pub events: RefCell<Vec<Event>>,
}

fn empty_folder() -> (Arc<MemoryDisk>, Folder) {
    let disk = Arc::new(MemoryDisk::new());
    disk.create_dir(Path::new("/files")).unwrap();
    (disk.clone(), Folder::new(disk, "/files"))
}

pub fn nodes_of<S: Service>(cluster: &Cluster<S>) -> lovebird_backup::Cluster {
    let transport = Arc::new(cluster.network.transport("archiver"));
    let addresses = cluster.ids().into_iter().map(|id| cluster.address(id)).collect();
    lovebird_backup::Cluster::new(transport, addresses, LONG)
}

impl Remote {
    pub fn new() -> Remote {
        let server = Server {
            folder: empty_folder().1,
            faults: Mutex::new(Box::new(|_, _| Fate::Served)),
            listed: Arc::default(),
        };
        let settings = Settings { every: EVERY, ..Settings::default() };
        Remote { server: Arc::new(server), settings, events: RefCell::default() }
    }

    /// The place without its faults.
    pub fn place(&self) -> Arc<dyn Place> {
        Arc::new(self.server.folder.clone())
    }

    /// Counts the names in the answers to all listings.
    pub fn listed(&self) -> Arc<AtomicUsize> {
        self.server.listed.clone()
    }

    pub fn set_faults(&self, faults: impl FnMut(&str, &str) -> Fate + Send + 'static) {
        *self.server.faults.lock().unwrap() = Box::new(faults);
    }

    /// Follows the cluster during `work`, and is killed at its end.
    pub async fn follow<S: Service>(&self, cluster: &Cluster<S>, work: impl Future<Output = ()>) {
        self.follow_nodes(nodes_of(cluster), work).await;
    }

    /// The same for work that changes the cluster.
    pub async fn follow_nodes(&self, source: lovebird_backup::Cluster, work: impl Future<Output = ()>) {
        let scratch = empty_folder().1;
        let report: &dyn Fn(Event) = &|event| {
            println!("{event:?}");
            self.events.borrow_mut().push(event);
        };
        tokio::select! {
            biased;
            done = timeout(LONG * 2, Box::pin(work)) => done.unwrap(),
            never = follow(&source, self.server.clone(), &scratch, self.settings, report) => match never {},
        }
    }

    pub fn count(&self, is_wanted: fn(&Event) -> bool) -> usize {
        self.events.borrow().iter().filter(|event| is_wanted(event)).count()
    }

    pub fn bases(&self) -> usize {
        self.count(|event| matches!(event, Event::Base { .. }))
    }

    /// Waits until the archive has all commands so far.
    pub async fn point(&self) {
        let cuts = || self.count(|event| matches!(event, Event::Point { .. } | Event::Unchanged { .. }));
        // The first cut may have begun before this call.
        let wanted = cuts() + 2;
        while cuts() < wanted {
            sleep(EVERY / 10).await;
        }
    }

    pub async fn catch_up<S: Service>(&self, cluster: &Cluster<S>) {
        self.follow(cluster, self.point()).await;
    }

    /// Checks that all points restore.
    pub async fn check(&self) -> Checked {
        let mut checked = timelines(self.place()).await.unwrap()[0].check(&empty_folder().1).await.unwrap();
        assert!(checked.len() == 1 && checked[0].problem.is_none(), "{checked:?}");
        checked.remove(0)
    }

    /// Starts a cluster of one node from the newest point.
    pub async fn restore<S: Service>(&self, cluster: Cluster<S>) -> Cluster<S> {
        restore(&find(self.place(), Until::Last).await.unwrap(), cluster).await
    }
}

/// Starts a cluster of one node from a point.
pub async fn restore<S: Service>(point: &RestorePoint, mut cluster: Cluster<S>) -> Cluster<S> {
    let (fetched, folder) = empty_folder();
    let files = point.fetch(&folder).await.unwrap();
    let disk = MemoryDisk::new();
    let new = new_cluster(point.cluster_name(), 1, cluster.address(1), point.model());
    import_groups(&*fetched, &files, Arc::new(disk.mount()), Path::new(""), &new).unwrap();
    cluster.put_disk(1, disk);
    cluster.restart(1).await;
    cluster
}
