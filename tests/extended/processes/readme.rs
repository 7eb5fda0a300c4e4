//! The README's program is safe without any setting.

#[path = "../programs/counter/service.rs"]
mod counter;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use lovebird::{Client, Committed, ProposeError, Read};
use lovebird_tests::harness::{Cluster, Node, WAIT_TIMEOUT, until};
use lovebird_tests::services::fragile::assert_skipped;
use lovebird_transport::GrpcTransport;
use tokio::runtime::Runtime;

use counter::Counter;

/// The processes, and the sum of all acknowledged commands.
struct Counting {
    cluster: Cluster,
    sum: u64,
    runtime: Runtime,
}

impl Counting {
    fn start(size: u64) -> Counting {
        let mut cluster = Cluster::of("counter", size, &[]);
        cluster.start_all();
        let mut counting = Counting { cluster, sum: 0, runtime: Runtime::new().unwrap() };
        counting.add(5);
        // A new cluster can skip a command once its leader has heard from all members.
        until("the newest version is active", || {
            let _entered = counting.runtime.enter();
            let operator = lovebird::operate(counting.addresses());
            let statuses = counting.runtime.block_on(operator.statuses());
            let mut statuses = statuses.into_iter().map(|(_, status)| status);
            statuses.all(|status| status.is_ok_and(|it| it.supported == Some(it.versions))).then_some(())
        });
        counting
    }

    fn addresses(&self) -> Vec<String> {
        self.cluster.nodes.iter().map(|node| node.raft.clone()).collect()
    }

    /// A client that asks no other nodes than these.
    fn client(&self, addresses: Vec<String>) -> Client<Counter> {
        let _entered = self.runtime.enter();
        Client::over(&GrpcTransport::new(), addresses).with_timeout(WAIT_TIMEOUT)
    }

    fn propose(&self, number: u64) -> Result<Committed<u64>, ProposeError> {
        self.runtime.block_on(self.client(self.addresses()).propose(number))
    }

    /// Adds a number, and checks the reply and the replica of each node.
    fn add(&mut self, number: u64) {
        self.sum += number;
        let committed = self.propose(number).unwrap();
        assert_eq!(committed.reply, self.sum);
        for node in &self.cluster.nodes {
            let replica = self.client(vec![node.raft.clone()]);
            let answered = self.runtime.block_on(replica.query((), Read::AtLeast(committed.index)));
            assert_eq!(answered.unwrap().answer, self.sum, "on node {}", node.id);
        }
    }

    /// Adds a number whose bytes are easy to find in a log. Further records follow, so that damage there is no torn write.
    fn add_marked(&mut self, mark: &[u8; 8]) {
        self.add(u64::from_le_bytes(*mark));
        (1..=7).for_each(|number| self.add(number));
    }

    fn assert_all_run(&mut self) {
        for node in &mut self.cluster.nodes {
            assert_eq!(node.process().ended(), None, "node {}", node.id);
        }
    }
}

fn segments(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.flat_map(|path| if path.is_dir() { segments(&path) } else { vec![path] });
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "segment")).collect()
}

/// Flips one bit of a marked command in a node's log.
fn flip(node: &Node, mark: &[u8; 8]) {
    let find = |path: PathBuf| {
        let file = File::options().read(true).write(true).open(path).ok()?;
        // The rest of a segment is empty.
        let mut bytes = vec![0; 1 << 20];
        let count = file.read_at(&mut bytes, 0).ok()?;
        let at = bytes[..count].windows(mark.len()).rposition(|found| found == mark)?;
        Some((file, at as u64))
    };
    let (file, at) =
        until("the log has the command", || segments(&node.data.join("log")).into_iter().find_map(find));
    file.write_all_at(&[mark[0] ^ 1], at).unwrap();
}

/// Without a subscriber, the line reaches the output only as a warning on standard error.
fn wait_for_repair(node: &Node) {
    let is_repair = |line: &str| line.starts_with("lovebird: WARN") && line.contains("repaired: ");
    until("the node reports a repair", || node.output().lines().any(is_repair).then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_panicking_command_fails_alone_and_stays_skipped_after_a_crash() {
    for size in [1, 3] {
        let mut counting = Counting::start(size);
        assert_skipped(&counting.propose(u64::MAX).unwrap_err());
        counting.add(7);
        counting.assert_all_run();
        counting.cluster.node(1).wait_for_line("the counter overflows");

        counting.cluster.kill_all();
        counting.cluster.start_all();
        counting.add(30);
        assert_eq!(counting.sum, 42);
        counting.assert_all_run();
    }
}

#[test]
#[ignore = "slow"]
fn three_nodes_mend_a_flipped_bit_at_a_start_and_while_they_run() {
    const EARLY: &[u8; 8] = b"early!!\x01";
    const LATE: &[u8; 8] = b"later!!\x01";
    let mut counting = Counting::start(3);
    counting.add_marked(EARLY);
    let stopped = counting.cluster.node(2);
    stopped.kill();
    flip(stopped, EARLY);
    stopped.start();
    wait_for_repair(stopped);

    counting.add_marked(LATE);
    flip(counting.cluster.node(3), LATE);
    wait_for_repair(counting.cluster.node(3));
    counting.assert_all_run();

    // Without node 1, the sum can only come from the two mended logs.
    counting.cluster.kill_all();
    counting.cluster.nodes.remove(0);
    counting.cluster.start_all();
    counting.add(1);
    assert_eq!(counting.sum, u64::from_le_bytes(*EARLY) + u64::from_le_bytes(*LATE) + 62);
    counting.assert_all_run();
}
