//! Clients that send commands without a pause, and a record of every answer that they got.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::cluster::Cluster;
use super::http::{Http, NoReply};
use super::wait::{WAIT_TIMEOUT, until};

/// Timeout of one request. The timeout is short, so that the client soon tries another node if the current node has lost contact with the
/// leader.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A client's pause after a failure. Without this pause, refused connections would cause a busy loop.
const BACKOFF: Duration = Duration::from_millis(20);

/// All answers that one client got for one of its variables. Each command adds 1 to the variable.
#[derive(Debug)]
pub struct History {
    pub variable: String,
    /// For each acknowledged command: its log index, its value, and the number of earlier commands whose outcome is unknown.
    pub acknowledged: Vec<(u64, i64, u64)>,
    pub unknown: u64,
    pub not_committed: u64,
    /// Number of requests that a node answered with a failure. Requests without an answer do not count.
    pub failed: u64,
}

/// The histories of all clients of one or more loads.
#[derive(Debug, Default)]
pub struct Histories(Vec<History>);

/// Number of loads so far. Each load uses this number in the names of its variables, so that no two loads share a variable.
static LOADS: AtomicU64 = AtomicU64::new(0);

/// Several clients that are running.
pub struct Load {
    /// Names of the variables. Each client has its own variables, and each group holds at least one of them.
    pub variables: Vec<String>,
    clients: Vec<JoinHandle<Vec<History>>>,
    shared: Arc<Shared>,
}

struct Shared {
    timeout: Duration,
    stop: AtomicBool,
    begin: Instant,
    acknowledged: AtomicU64,
    /// For each group, the start time of the newest request that was acknowledged, in nanoseconds since `begin`.
    newest_start: Vec<AtomicU64>,
    /// Time of the last acknowledgement, in nanoseconds since `begin`.
    last: AtomicU64,
    /// The longest time between two acknowledgements since the last call of `worst_gap`.
    gap: AtomicU64,
    /// Number of acknowledged commands for each variable.
    of_variable: Vec<AtomicU64>,
}

impl Load {
    /// Starts `clients` clients. They begin at different nodes and try the next node after each failure.
    pub fn start(cluster: &Cluster, clients: usize) -> Load {
        Load::with_timeout(cluster, clients, TIMEOUT)
    }

    /// Like [`Load::start`], but with this timeout for each request.
    pub fn with_timeout(cluster: &Cluster, clients: usize, timeout: Duration) -> Load {
        let (layout, load) = (cluster.layout, LOADS.fetch_add(1, Ordering::SeqCst));
        let variables: Vec<String> = (0..clients.max(layout.groups()))
            .map(|at| layout.variable_in(at % layout.groups(), &format!("load_{load}_variable_{at}")))
            .collect();
        let shared = Arc::new(Shared {
            timeout,
            stop: AtomicBool::new(false),
            begin: Instant::now(),
            acknowledged: AtomicU64::new(0),
            newest_start: (0..layout.groups()).map(|_| AtomicU64::new(0)).collect(),
            last: AtomicU64::new(0),
            gap: AtomicU64::new(0),
            of_variable: variables.iter().map(|_| AtomicU64::new(0)).collect(),
        });
        let addresses: Vec<String> =
            cluster.nodes.iter().map(|node| node.http.address().to_owned()).collect();
        let clients = (0..clients).map(|number| {
            let own = variables.iter().cloned().enumerate().skip(number).step_by(clients).collect();
            let nodes = addresses.iter().map(Http::keeping_alive).collect();
            let shared = shared.clone();
            thread::spawn(move || client(number, own, nodes, &shared))
        });
        Load { clients: clients.collect(), variables, shared }
    }

    /// Number of acknowledged commands so far.
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::SeqCst)
    }

    /// Number of acknowledged commands for the variable at this position. Each of these commands has added 1 to it.
    pub fn acknowledged_of(&self, variable: usize) -> u64 {
        self.shared.of_variable[variable].load(Ordering::SeqCst)
    }

    /// The longest time between two acknowledgements since the last call.
    pub fn worst_gap(&self) -> Duration {
        Duration::from_nanos(self.shared.gap.swap(0, Ordering::SeqCst))
    }

    /// Waits until `more` further commands are acknowledged, and each group has acknowledged one.
    #[track_caller]
    pub fn run(&self, more: u64) {
        let (goal, before) = (self.acknowledged() + more, self.newest_starts());
        until(&format!("{more} more commands are acknowledged"), || {
            let has_moved = |(now, before): (u64, &u64)| now > *before;
            (self.acknowledged() >= goal && self.newest_starts().into_iter().zip(&before).all(has_moved))
                .then_some(())
        });
    }

    fn newest_starts(&self) -> Vec<u64> {
        self.shared.newest_start.iter().map(|start| start.load(Ordering::SeqCst)).collect()
    }

    /// Keeps the load running for `duration`, for tests in which time must pass.
    #[track_caller]
    pub fn run_for(&self, duration: Duration) {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            self.run(1);
        }
    }

    /// Waits until each group has acknowledged a request that began after `event`. Returns the time since `event`.
    #[track_caller]
    pub fn resumed_after(&self, event: Instant) -> Duration {
        let event_nanos = event.duration_since(self.shared.begin).as_nanos() as u64;
        until("service resumes", || {
            self.newest_starts().iter().all(|start| *start > event_nanos).then(|| event.elapsed())
        })
    }

    /// Ends the load and returns the histories of all clients.
    pub fn stop(mut self) -> Histories {
        self.shared.stop.store(true, Ordering::SeqCst);
        let histories =
            self.clients.drain(..).flat_map(|client| client.join().expect("a client got an invalid answer"));
        Histories(histories.collect())
    }

    /// Ends the load and checks all answers.
    #[track_caller]
    pub fn check(self, cluster: &Cluster) {
        self.stop().check(cluster);
    }
}

impl Histories {
    /// Adds the histories of another load.
    pub fn add(&mut self, other: Histories) {
        self.0.extend(other.0);
    }

    /// Number of requests that were answered with a failure.
    pub fn failed(&self) -> u64 {
        self.0.iter().map(|history| history.failed).sum()
    }

    /// Number of requests that were not committed, or whose outcome is unknown.
    pub fn unsuccessful(&self) -> u64 {
        self.0.iter().map(|history| history.unknown + history.not_committed).sum()
    }

    /// Number of commands that have taken effect, although their clients got no reply.
    pub fn unacknowledged(&self, cluster: &Cluster) -> i64 {
        let variables: Vec<String> = self.0.iter().map(|history| history.variable.clone()).collect();
        let applied: i64 = cluster.agree_in_groups(&variables).1.iter().sum();
        applied - self.0.iter().map(|history| history.acknowledged.len() as i64).sum::<i64>()
    }

    /// Waits until all nodes agree, and checks every answer against the log and the state.
    #[track_caller]
    pub fn check(&self, cluster: &Cluster) {
        let variables: Vec<String> = self.0.iter().map(|history| history.variable.clone()).collect();
        let (applied, values) = cluster.agree_in_groups(&variables);
        let mut indexes = BTreeSet::new();
        for (history, value) in self.0.iter().zip(values) {
            history.check(value);
            let group = cluster.layout.group_of(&history.variable);
            let applied = applied[group];
            for (index, ..) in &history.acknowledged {
                assert!(
                    indexes.insert((group, *index)),
                    "log index {index} of group {group} was given to two commands"
                );
                assert!(
                    *index <= applied,
                    "log index {index} of group {group} was acknowledged, but the log ends at {applied}"
                );
            }
        }
        let sum = |count: fn(&History) -> u64| self.0.iter().map(count).sum::<u64>();
        println!(
            "measured: {} acknowledged, {} unknown, {} not committed",
            indexes.len(),
            sum(|history| history.unknown),
            sum(|history| history.not_committed),
        );
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // The clients see this flag and end by themselves. A failed test does not wait for the clients.
        self.shared.stop.store(true, Ordering::SeqCst);
    }
}

impl History {
    /// Checks the answers against the final value of the variable.
    #[track_caller]
    pub fn check(&self, value: i64) {
        let History { variable, acknowledged, unknown, .. } = self;
        let least = acknowledged.len() as i64;
        let most = least + *unknown as i64;
        assert!(
            (least..=most).contains(&value),
            "{variable} is {value}; {least} commands were acknowledged and {unknown} have an unknown outcome"
        );
        let mut previous = (0, 0);
        for (before, (index, value, unknown_before)) in acknowledged.iter().enumerate() {
            assert!(
                *index > previous.0 && *value > previous.1,
                "{variable}: (log index, value) {previous:?} was acknowledged before {:?}",
                (index, value)
            );
            let least = before as i64 + 1;
            let most = least + *unknown_before as i64;
            assert!(
                (least..=most).contains(value),
                "{variable} was {value} at log index {index}, after {before} acknowledged and {unknown_before} unknown"
            );
            previous = (*index, *value);
        }
    }
}

/// Writes to its variables in turn. Each of them comes with its position among all variables.
fn client(number: usize, variables: Vec<(usize, String)>, nodes: Vec<Http>, shared: &Shared) -> Vec<History> {
    let (positions, variables): (Vec<usize>, Vec<String>) = variables.into_iter().unzip();
    let empty =
        |variable| History { variable, acknowledged: Vec::new(), unknown: 0, not_committed: 0, failed: 0 };
    let mut histories: Vec<History> = variables.into_iter().map(empty).collect();
    let (mut at, mut turn) = (number % nodes.len(), 0);
    let mut last_success = Instant::now();
    while !shared.stop.load(Ordering::SeqCst) {
        let (history, position) = (&mut histories[turn], positions[turn]);
        let statement = format!("{}+=1", history.variable);
        let started_at = shared.begin.elapsed().as_nanos() as u64;
        let reply = nodes[at].statement_within(&statement, shared.timeout);
        match &reply {
            Ok(reply) if reply.status == 200 => {
                let (index, value) = reply.ok();
                history.acknowledged.push((index, value, history.unknown));
                shared.acknowledged.fetch_add(1, Ordering::SeqCst);
                shared.newest_start[position % shared.newest_start.len()]
                    .fetch_max(started_at, Ordering::SeqCst);
                shared.of_variable[position].fetch_add(1, Ordering::SeqCst);
                let now = shared.begin.elapsed().as_nanos() as u64;
                let before = shared.last.fetch_max(now, Ordering::SeqCst);
                shared.gap.fetch_max(now.saturating_sub(before), Ordering::SeqCst);
                last_success = Instant::now();
                turn = (turn + 1) % positions.len();
                continue;
            }
            Ok(reply) if matches!(reply.status, 503 | 504) => {
                history.failed += 1;
                match reply.text("outcome") {
                    "not-committed" => history.not_committed += 1,
                    "unknown" => history.unknown += 1,
                    other => panic!("unknown outcome {other:?}"),
                }
            }
            Ok(reply) => panic!("unexpected answer to {statement}: {reply:?}"),
            Err(NoReply::Refused) => history.not_committed += 1,
            Err(NoReply::Broken(_)) => history.unknown += 1,
        }
        assert!(
            last_success.elapsed() < 2 * WAIT_TIMEOUT,
            "{statement} has failed for too long; last answer: {reply:?}"
        );
        at = (at + 1) % nodes.len();
        thread::sleep(BACKOFF);
    }
    histories
}
