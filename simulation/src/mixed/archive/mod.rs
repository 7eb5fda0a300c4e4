//! An archive, and the one or two processes that follow the cluster into it. Each has a machine of its own.

mod place;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use lovebird_backup::{Event, Folder, Place, Settings, follow, rfc3339};
use lovebird_core::ports::runtime;
use lovebird_storage::{Disk, MemoryDisk};

use crate::cluster::Cluster;
use crate::lock;
use crate::mixed::cast::Cast;
use crate::mixed::tools::{cluster_for, empty_folder};
use crate::plan::{Feature, Plan, Rng};
use crate::world::{Crash, Machine, true_time};
use place::RemotePlace;
pub(crate) use place::Weather;

const FOLDER: &str = "/archive";

/// The words by which an operator learns from an archiver that the archive has a gap.
const GAP: &str = "the nodes have purged entries";

/// The addresses of the archivers on the network.
const ARCHIVERS: [(Feature, u64); 2] = [(Feature::Archiver, 96), (Feature::SecondArchiver, 97)];

pub(crate) struct Archive {
    cluster: Arc<Cluster>,
    cast: Option<Arc<dyn Cast>>,
    pub(crate) archivers: Vec<Arc<Machine>>,
    /// The disk of the server that has the archive.
    pub(crate) disk: MemoryDisk,
    pub(crate) weather: Mutex<Weather>,
    /// The number of the life of each timeline.
    lives: Mutex<BTreeMap<String, usize>>,
    /// The time and the true time of each point that was made while all clocks were right.
    made: Mutex<BTreeMap<SystemTime, SystemTime>>,
    has_reported_gap: AtomicBool,
}

impl Archive {
    pub(crate) fn start(plan: &Plan, cluster: &Arc<Cluster>, cast: Option<Arc<dyn Cast>>) -> Arc<Archive> {
        let disk = MemoryDisk::new();
        disk.create_dir(Path::new(FOLDER))
            .and_then(|()| disk.sync_dir(Path::new("/")))
            .expect("a new disk works");
        let wanted = ARCHIVERS.into_iter().filter(|(feature, _)| plan.has(*feature));
        let archive = Arc::new(Archive {
            cluster: cluster.clone(),
            cast,
            archivers: wanted.map(|(_, id)| Machine::new(cluster.world(), id, "/".into())).collect(),
            disk,
            weather: Mutex::default(),
            lives: Mutex::default(),
            made: Mutex::default(),
            has_reported_gap: AtomicBool::new(false),
        });
        archive.start_archivers();
        archive
    }

    /// Starts each archiver that does not run.
    pub(crate) fn start_archivers(self: &Arc<Self>) {
        for machine in self.archivers.iter().filter(|machine| !machine.is_up()) {
            let (archive, id) = (self.clone(), machine.id);
            machine.spawn(Box::pin(async move { drop(madsim::task::spawn_local(archive.run_archiver(id))) }));
        }
    }

    pub(crate) fn stop(&self) {
        self.archivers.iter().for_each(|machine| machine.crash(Crash::Process));
    }

    pub(crate) fn heal(&self) {
        *lock(&self.weather) = Weather::Fair;
        // A new plan replaces a power loss that has not happened yet.
        self.disk.crash_at(u64::MAX, || false, || ());
    }

    /// A folder of the archive as a power loss would leave it now.
    pub(crate) fn durable(&self, folder: &str) -> Arc<dyn Place> {
        let copy = self.disk.copy();
        copy.crash();
        Arc::new(Folder::new(Arc::new(copy), Path::new(FOLDER).join(folder)))
    }

    pub(crate) fn present_life(&self) -> usize {
        self.cast.as_ref().map_or(0, |cast| cast.life())
    }

    /// A timeline belongs to the life in which an archiver has first named it.
    pub(crate) fn life_of(&self, timeline: &str) -> usize {
        *lock(&self.lives).entry(timeline.to_owned()).or_insert_with(|| self.present_life())
    }

    pub(crate) fn made_with_right_clocks(&self, time: SystemTime) -> Option<SystemTime> {
        lock(&self.made).get(&time).copied()
    }

    /// Whether an archiver has said that the nodes purged entries before it had copied them.
    pub(crate) fn has_reported_gap(&self) -> bool {
        self.has_reported_gap.load(Ordering::Relaxed)
    }

    async fn run_archiver(self: Arc<Self>, id: u64) {
        let mut rng = Rng::new(runtime::random_u64(), 0);
        let settings = Settings {
            every: Duration::from_millis(*rng.one_of(&[100, 400, 1000, 1000])),
            base_every: Duration::from_secs(*rng.one_of(&[2, 5, 3600])),
            keep: rng.coin_flip().then(|| Duration::from_secs(rng.between(2, 30))),
        };
        let checker = self.cluster.checker();
        checker.note(format_args!("archiver {id} starts with {settings:?}"));
        let (_, scratch) = empty_folder().expect("a new disk works");
        let place =
            Arc::new(RemotePlace { archive: self.clone(), upload_ms_max: *rng.one_of(&[10, 10, 1000]) });
        // The cut of a point lies after the point before the last, even if a base was written in between.
        let earlier = Mutex::new([true_time(); 2]);
        let on_event = |event| match event {
            Event::Point { number, time, .. } => {
                checker.record("points", format_args!("archiver {id}: {number} at {}", rfc3339(time)));
                let mut earlier = lock(&earlier);
                if self.cluster.world().clocks.last_wrong() < Some(earlier[0]) {
                    lock(&self.made).insert(time, true_time());
                }
                *earlier = [earlier[1], true_time()];
            }
            Event::Unchanged { .. } => checker.tally("cuts without a change"),
            Event::Base { groups, .. } => {
                checker.record("bases", format_args!("archiver {id}: {groups} groups"))
            }
            Event::Expired { points } => {
                checker.record("expiries", format_args!("archiver {id}: {points} points"))
            }
            Event::Warning(text) => {
                checker.record("warnings of archivers", format_args!("archiver {id}: {text}"))
            }
            Event::Failed(error) => {
                self.has_reported_gap.fetch_or(error.to_string().contains(GAP), Ordering::Relaxed);
                checker.record("failures of archivers", format_args!("archiver {id}: {error}"))
            }
        };
        match Box::pin(follow(&cluster_for(&self.cluster, id), place, &scratch, settings, on_event)).await {}
    }
}
