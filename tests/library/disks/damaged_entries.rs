//! A leader gets past a damaged entry of which no running node has a copy.

use std::path::Path;

use lovebird_storage::{Disk, MemoryDisk};
use lovebird_tests::in_memory::{Cluster, Sum, increment, until};

/// A number whose bytes stand out in a log, in either order.
const MARK: [u8; 8] = *b"__noon__";

fn damage_mark(disk: &MemoryDisk) {
    for name in disk.list("log".as_ref()).unwrap() {
        let file = disk.open(&Path::new("log").join(name)).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        if let Some(at) = bytes.windows(MARK.len()).position(|part| part == MARK) {
            return file.write_at(at as u64, b"!").and_then(|()| file.sync_data()).unwrap();
        }
    }
    panic!("the log lacks the mark");
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_waits_for_a_damaged_entry_gets_a_snapshot() {
    // With no entry before the damaged one, the leader can send the follower nothing at all.
    for sound_entries in [0, 5] {
        let mut cluster = Cluster::new(3, Sum::for_node).started().await;
        increment(&cluster, &[1], 5).await;
        cluster.assert_equal_states().await;
        cluster.kill(3).await;
        increment(&cluster, &[1, 2], sound_entries).await;
        cluster.client().propose(u64::from_le_bytes(MARK)).await.unwrap();
        increment(&cluster, &[1, 2], 5).await;

        // After a restart, the leader has these entries only on its disk.
        cluster.kill(1).await;
        cluster.restart(1).await;
        increment(&cluster, &[1, 2], 1).await;
        cluster.make_leader(1).await;
        increment(&cluster, &[1], 1).await;
        cluster.kill(2).await;
        damage_mark(cluster.disk(1));
        cluster.restart(3).await;

        let last = cluster.node(1).status().applied;
        until("the follower catches up", || (cluster.node(3).status().applied == last).then_some(())).await;
        assert_eq!(
            cluster.client().propose(1).await.unwrap().reply,
            u64::from_le_bytes(MARK) + sound_entries + 13
        );
    }
}
