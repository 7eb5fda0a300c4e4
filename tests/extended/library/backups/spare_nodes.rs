//! No write waits for a node that no quorum needs, not even during a cut. These tests run in virtual time, so the pauses are exact.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird_core::ports::transport::backups::Cut;
use lovebird_core::ports::transport::{Transport, calls};
use lovebird_tests::in_memory::{Cluster, LONG, List, steady};
use lovebird_tests::network::{Fault, faulty_network};
use tokio::time::{Instant, sleep, timeout};

const SHARDS: u32 = 4;

/// The ids of the shards follow those of group 0 and of the directory.
const FIRST_SHARD: u32 = 2;

/// The time that a message takes between node 3 and the others.
const ONE_WAY: Duration = Duration::from_millis(75);

/// Three nodes, of which node 3 can be far away or dead.
struct Regions {
    cluster: Cluster<List>,
    /// What happens to the messages between node 3 and the others.
    fault: Arc<Mutex<Option<Fault>>>,
}

struct Write {
    shard: u32,
    index: u64,
    took: Duration,
}

impl Regions {
    /// With `is_spare`, node 1 leads all shards. Otherwise each node leads some.
    async fn start(is_spare: bool) -> Regions {
        let fault = Arc::new(Mutex::new(None::<Fault>));
        let present = fault.clone();
        let mut cluster = Cluster::new(3, |_| List::default())
            .with_config(steady())
            .with_groups("lists", SHARDS, |_| List::default())
            .with_zones(|node| format!("z{node}"));
        if is_spare {
            cluster = cluster.with_leader_zone("z1");
        }
        cluster.network = faulty_network(move |message| {
            let ends = [message.from, message.to];
            let is_far = ends.contains(&"node-3") && ends.iter().all(|end| end.starts_with("node-"));
            if is_far { *present.lock().unwrap() } else { None }
        });
        let cluster = cluster.started().await;
        let settling = async {
            loop {
                sleep(Duration::from_secs(5)).await;
                let mut leaders = Vec::new();
                for shard in 0..SHARDS {
                    leaders.push(cluster.group_leader("lists", shard).await);
                }
                let is_led_by_1 = cluster.leader().await == 1 && leaders == [1; SHARDS as usize];
                if (is_spare && is_led_by_1) || (!is_spare && leaders.contains(&3)) {
                    break;
                }
            }
        };
        timeout(LONG, settling).await.expect("the leaders take their places");
        Regions { cluster, fault }
    }

    fn set(&self, fault: Fault) {
        *self.fault.lock().unwrap() = Some(fault);
    }

    async fn cut_at(&self, node: u64) -> Cut {
        let node = self.cluster.network.transport("operator").endpoint(&self.cluster.address(node));
        calls::cut(&*node, 0, None, true).await.unwrap()
    }

    /// Moves node 3 far away, and runs `cutting` while one caller writes to the shards in turn. Checks that the cut is one instant.
    /// Returns its pause, and the duration of the slowest write.
    async fn measure(&self, cutting: impl Future<Output = Cut>) -> (Duration, Duration) {
        let lists = self.cluster.groups::<List>("lists").await.with_timeout(LONG);
        let clients = Vec::from_iter((0..SHARDS).map(|shard| lists.group(shard)));
        for client in &clients {
            client.propose(0).await.unwrap();
        }
        self.set(Fault::Delay(ONE_WAY));
        let writes = RefCell::new(Vec::new());
        let writing = async {
            for shard in (0..SHARDS).cycle() {
                let begun = Instant::now();
                let index = clients[shard as usize].propose(0).await.unwrap().index;
                writes.borrow_mut().push(Write { shard, index, took: begun.elapsed() });
                sleep(Duration::from_millis(5)).await;
            }
        };
        let watching = async {
            sleep(ONE_WAY * 4).await;
            let cut = cutting.await;
            // A write that still waits is not in the list yet.
            let count = writes.borrow().len() + SHARDS as usize;
            while writes.borrow().len() < count {
                sleep(Duration::from_millis(5)).await;
            }
            cut
        };
        let cut = tokio::select! {
            cut = watching => cut,
            () = writing => unreachable!("the caller never stops"),
        };

        assert!(cut.obstacle.is_none(), "{cut:?}");
        assert!(cut.groups[&FIRST_SHARD].holders.contains(&3), "the first round asks all nodes: {cut:?}");
        let writes = writes.into_inner();
        let is_missing = |write: &Write| write.index > cut.groups[&(FIRST_SHARD + write.shard)].end.index;
        assert!(writes.iter().map(is_missing).is_sorted(), "the cut has a write, but lacks an earlier one");
        (cut.pause, writes.iter().map(|write| write.took).max().unwrap())
    }
}

fn assert_no_wait_for_node_3((pause, slowest_write): (Duration, Duration)) {
    assert!(pause <= Duration::from_millis(20), "the cut took {pause:?}");
    assert!(slowest_write < ONE_WAY, "a write took {slowest_write:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cut_delays_no_write_for_a_far_spare_node_whichever_node_is_asked() {
    let regions = Regions::start(true).await;
    for node in [1, 2, 3] {
        assert_no_wait_for_node_3(regions.measure(regions.cut_at(node)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_delays_no_write_for_a_spare_node_that_dies_after_the_first_round() {
    let regions = Regions::start(true).await;
    let dying = async {
        // Its first answer is on the way by then.
        sleep(ONE_WAY * 3 / 2).await;
        regions.set(Fault::Loss);
    };
    let cutting = async { tokio::join!(regions.cut_at(1), dying).0 };
    assert_no_wait_for_node_3(regions.measure(cutting).await);
}

#[tokio::test(start_paused = true)]
async fn a_cut_is_one_instant_although_a_leader_is_far() {
    let regions = Regions::start(false).await;
    for node in [1, 2, 3] {
        regions.measure(regions.cut_at(node)).await;
    }
}
