//! A node that is paused, or whose machine has vanished, neither holds up an archive nor falsifies its times. These tests run in virtual time.

use std::cell::RefCell;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lovebird_backup::{Event, Folder, Place, Settings, Until, find, follow};
use lovebird_core::ports::runtime;
use lovebird_storage::MemoryDisk;
use lovebird_tests::in_memory::{ALL, Cluster, LONG, List, quick, three_nodes};
use tokio::time::{sleep, timeout};

const ARCHIVER: &str = "archiver";
const WRITE_PAUSE: Duration = Duration::from_millis(50);
const TIME_AWAKE: Duration = Duration::from_millis(100);

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(runtime::unix_time())
}

/// What happens while an archive follows a cluster under steady writes.
#[derive(Default)]
struct Story {
    /// The archiver's process is paused for this time, again and again.
    nap: Duration,
    points: RefCell<Vec<SystemTime>>,
    /// The time of each acknowledgement, and its log index.
    writes: RefCell<Vec<(SystemTime, u64)>>,
}

impl Story {
    async fn play(&self, cluster: &Cluster<List>, faults: impl Future<Output = ()>) -> Arc<dyn Place> {
        let disk = Arc::new(MemoryDisk::new());
        let place: Arc<dyn Place> = Arc::new(Folder::new(disk.clone(), "/archive"));
        let scratch = Folder::new(disk, "/scratch");
        let transport = Arc::new(cluster.network.transport(ARCHIVER));
        let source = lovebird_backup::Cluster::new(transport, ALL.map(|id| cluster.address(id)).into(), LONG);
        let report = |event| {
            if let Event::Point { time, .. } = event {
                self.points.borrow_mut().push(time);
            }
        };
        let client = cluster.client().with_timeout(LONG);
        let writing = async {
            loop {
                let index = client.propose(0).await.unwrap().index;
                self.writes.borrow_mut().push((now(), index));
                sleep(WRITE_PAUSE).await;
            }
        };
        let archiving = async {
            let mut following = pin!(follow(&source, place.clone(), &scratch, Settings::default(), report));
            loop {
                let Err(_) = timeout(TIME_AWAKE, &mut following).await;
                sleep(self.nap).await;
            }
        };
        tokio::select! {
            () = faults => place.clone(),
            never = writing => never,
            never = archiving => never,
        }
    }

    fn longest_gap(&self) -> Duration {
        let mut times = self.points.borrow().clone();
        times.push(now());
        times.windows(2).map(|pair| pair[1].duration_since(pair[0]).unwrap()).max().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn points_go_on_while_each_node_in_turn_is_silent() {
    let cluster = three_nodes::<List>(quick()).await;
    let story = Story::default();
    let faults = async {
        for id in ALL {
            sleep(Duration::from_secs(5)).await;
            cluster.network.cut(ARCHIVER, &cluster.address(id));
            sleep(Duration::from_secs(20)).await;
            cluster.network.heal(ARCHIVER, &cluster.address(id));
        }
    };
    story.play(&cluster, faults).await;
    assert!(story.longest_gap() <= Duration::from_secs(5), "{:?}", story.longest_gap());
}

#[tokio::test(start_paused = true)]
async fn a_point_has_the_writes_up_to_its_time_although_a_node_is_silent_or_the_archiver_is_paused() {
    for nap in [Duration::ZERO, Duration::from_secs(3)] {
        let cluster = three_nodes::<List>(quick()).await;
        cluster.make_leader(1).await;
        // Each cut now waits for this node, and so outlasts the archiver's time awake.
        cluster.isolate(3);
        let story = Story { nap, ..Story::default() };
        let place = story.play(&cluster, sleep(Duration::from_secs(20))).await;
        let point = find(place, Until::Last).await.unwrap();
        let restored = point.groups()[0].1;
        let writes = story.writes.borrow();
        let (first_missing, _) = writes.iter().find(|(_, index)| *index > restored).unwrap();
        assert!(*first_missing + WRITE_PAUSE > point.time(), "record {} is missing", restored + 1);
    }
}
