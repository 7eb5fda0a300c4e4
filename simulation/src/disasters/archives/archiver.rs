//! The process that follows the cluster, and its faults. Its disk has the archive and its scratch folder.

use std::cell::RefCell;
use std::convert::Infallible;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use lovebird_backup::{Event, Folder, Place, Settings, follow, rfc3339};
use lovebird_core::ports::transport::ReplicaActivity;
use lovebird_storage::{Disk, MemoryDisk};
use tokio::sync::Notify;

use super::place::RemotePlace;
use crate::disasters::Broken;
use crate::disasters::backup::{BACKUP_TOOL, cluster_at};
use crate::disasters::supervision::pause;
use crate::disasters::world::{NODES, StoryWorld};
use crate::plan::Rng;

const ARCHIVE: &str = "/archive";
const SCRATCH: &str = "/scratch";
const DOWNTIME_MS: u64 = 1000;
const FAULT_PAUSE_MS: u64 = 2500;

pub(super) struct Archiver<'a> {
    world: &'a StoryWorld,
    disk: MemoryDisk,
    /// The place as the last process sees it.
    place: RefCell<Option<Arc<RemotePlace>>>,
    killed: Arc<Notify>,
}

impl<'a> Archiver<'a> {
    pub(super) fn new(world: &'a StoryWorld) -> Result<Self, Broken> {
        let disk = MemoryDisk::new();
        disk.create_dir(Path::new(ARCHIVE))?;
        disk.create_dir(Path::new(SCRATCH))?;
        disk.sync_dir(Path::new("/"))?;
        Ok(Archiver { world, disk, place: RefCell::default(), killed: Arc::default() })
    }

    /// The archive as a power loss would leave it now.
    pub(super) fn durable_archive(&self) -> Arc<dyn Place> {
        self.durable_folder(Path::new(ARCHIVE))
    }

    /// The same for the folder of one timeline.
    pub(super) fn durable_timeline(&self, name: &str) -> Arc<dyn Place> {
        self.durable_folder(&Path::new(ARCHIVE).join(name))
    }

    fn durable_folder(&self, path: &Path) -> Arc<dyn Place> {
        let copy = self.disk.copy();
        copy.crash();
        Arc::new(Folder::new(Arc::new(copy), path))
    }

    /// Runs the process, and restarts it after each kill.
    pub(super) async fn run(&self, mut rng: Rng) -> Infallible {
        loop {
            select(pin!(self.killed.notified()), Box::pin(self.run_process(&mut rng))).await;
            self.world.journal.record("kills of the archiver", "now");
            pause(&mut rng, DOWNTIME_MS).await;
        }
    }

    async fn run_process(&self, rng: &mut Rng) -> Infallible {
        let disk = Arc::new(self.disk.mount());
        let place = Arc::new(RemotePlace::new(Folder::new(disk.clone(), ARCHIVE), Rng::new(rng.any(), 0)));
        self.place.replace(Some(place.clone()));
        let settings = Settings {
            every: Duration::from_millis(*rng.one_of(&[50, 200, 700])),
            base_every: Duration::from_secs(*rng.one_of(&[2, 5, 3600])),
            keep: rng.once_in(3).then(|| Duration::from_secs(rng.between(2, 10))),
        };
        let mut nodes = NODES;
        nodes.rotate_left(rng.below(NODES.len() as u64) as usize);
        self.world.journal.note(format!("the archiver starts with {nodes:?} and {settings:?}"));
        let cluster = cluster_at(self.world, &nodes);
        follow(&cluster, place, &Folder::new(disk, SCRATCH), settings, |event| self.record(event)).await
    }

    fn record(&self, event: Event) {
        let journal = &self.world.journal;
        match event {
            Event::Point { number, time, pause, .. } => {
                journal
                    .record("points", format!("{number} at {}, after a pause of {pause:?}", rfc3339(time)));
                if self.has_sleeping_replica() {
                    journal.count("points while a group sleeps");
                }
            }
            Event::Unchanged { .. } => journal.count("cuts without a change"),
            Event::Base { groups, .. } => journal.record("bases", format!("of {groups} groups")),
            Event::Expired { points } => journal.record("expiries", format!("of {points} points")),
            Event::Warning(text) => journal.record("warnings of the archiver", text),
            Event::Failed(error) => journal.record("failures of the archiver", error),
        }
    }

    fn has_sleeping_replica(&self) -> bool {
        let nodes = NODES.into_iter().filter_map(|id| self.world.node(id).ok());
        nodes.flat_map(|node| node.groups_report().replicas).any(|it| it.activity == ReplicaActivity::Asleep)
    }

    /// Inflicts a few faults on the process, its place and its links.
    pub(super) async fn disturb(&self, mut rng: Rng) {
        for _ in 0..rng.between(1, 4) {
            pause(&mut rng, FAULT_PAUSE_MS).await;
            let node = *rng.one_of(&NODES);
            match rng.below(6) {
                0 => self.kill(),
                1 => self.plan_power_loss(Rng::new(rng.any(), 0)),
                2 => self.place.borrow().iter().for_each(|place| place.set_flaky(true)),
                3 => self.world.links.cut(BACKUP_TOOL, node),
                4 => self.world.links.set_resets(node, BACKUP_TOOL, 100),
                _ => self.world.links.set_slow(node, BACKUP_TOOL, Duration::from_millis(rng.below(80))),
            }
        }
    }

    /// The process loses its disk first, so it cannot tidy up.
    pub(super) fn kill(&self) {
        self.disk.kill();
        self.killed.notify_waiters();
    }

    fn plan_power_loss(&self, mut rng: Rng) {
        let killed = self.killed.clone();
        self.disk.crash_at(rng.between(1, 60), move || rng.coin_flip(), move || killed.notify_waiters());
    }

    pub(super) fn heal(&self) {
        self.place.borrow().iter().for_each(|place| place.set_flaky(false));
        // A new plan replaces a power loss that has not happened yet.
        self.disk.crash_at(u64::MAX, || false, || ());
    }
}
