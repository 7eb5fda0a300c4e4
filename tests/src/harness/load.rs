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

/// All answers that one client got. Each of its commands adds 1 to the client's own variable.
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
    /// Names of the variables. Each client has its own variable.
    pub variables: Vec<String>,
    clients: Vec<JoinHandle<History>>,
    shared: Arc<Shared>,
}

struct Shared {
    timeout: Duration,
    stop: AtomicBool,
    begin: Instant,
    acknowledged: AtomicU64,
    /// Start time of the newest request that was acknowledged, in nanoseconds since `begin`.
    newest_start: AtomicU64,
    /// Time of the last acknowledgement, in nanoseconds since `begin`.
    last: AtomicU64,
    /// The longest time between two acknowledgements since the last call of `worst_gap`.
    gap: AtomicU64,
    /// Number of acknowledged commands of each client.
    of_client: Vec<AtomicU64>,
}

impl Load {
    /// Starts `clients` clients. They begin at different nodes and try the next node after each failure.
    pub fn start(cluster: &Cluster, clients: usize) -> Load {
        Load::with_timeout(cluster, clients, TIMEOUT)
    }

    /// Like [`Load::start`], but with this timeout for each request.
    pub fn with_timeout(cluster: &Cluster, clients: usize, timeout: Duration) -> Load {
        let shared = Arc::new(Shared {
            timeout,
            stop: AtomicBool::new(false),
            begin: Instant::now(),
            acknowledged: AtomicU64::new(0),
            newest_start: AtomicU64::new(0),
            last: AtomicU64::new(0),
            gap: AtomicU64::new(0),
            of_client: (0..clients).map(|_| AtomicU64::new(0)).collect(),
        });
        let addresses: Vec<String> =
            cluster.nodes.iter().map(|node| node.http.address().to_owned()).collect();
        let load = LOADS.fetch_add(1, Ordering::SeqCst);
        let variables: Vec<String> =
            (0..clients).map(|number| format!("load_{load}_client_{number}")).collect();
        let clients = variables.iter().cloned().enumerate().map(|(number, variable)| {
            let nodes = addresses.iter().map(Http::keeping_alive).collect();
            let shared = shared.clone();
            thread::spawn(move || client(number, variable, nodes, &shared))
        });
        Load { clients: clients.collect(), variables, shared }
    }

    /// Number of acknowledged commands so far.
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::SeqCst)
    }

    /// Number of acknowledged commands of one client. Each of these commands has added 1 to the client's variable.
    pub fn acknowledged_of(&self, client: usize) -> u64 {
        self.shared.of_client[client].load(Ordering::SeqCst)
    }

    /// The longest time between two acknowledgements since the last call.
    pub fn worst_gap(&self) -> Duration {
        Duration::from_nanos(self.shared.gap.swap(0, Ordering::SeqCst))
    }

    /// Waits until `more` further commands are acknowledged.
    #[track_caller]
    pub fn run(&self, more: u64) {
        let goal = self.acknowledged() + more;
        until(&format!("{more} more commands are acknowledged"), || {
            (self.acknowledged() >= goal).then_some(())
        });
    }

    /// Keeps the load running for `duration`, for tests in which time must pass.
    #[track_caller]
    pub fn run_for(&self, duration: Duration) {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            self.run(1);
        }
    }

    /// Waits for the acknowledgement of a request that began after `event`. Returns the time since `event`.
    #[track_caller]
    pub fn resumed_after(&self, event: Instant) -> Duration {
        let event_nanos = event.duration_since(self.shared.begin).as_nanos() as u64;
        until("service resumes", || {
            (self.shared.newest_start.load(Ordering::SeqCst) > event_nanos).then(|| event.elapsed())
        })
    }

    /// Ends the load and returns the histories of all clients.
    pub fn stop(mut self) -> Histories {
        self.shared.stop.store(true, Ordering::SeqCst);
        let histories =
            self.clients.drain(..).map(|client| client.join().expect("a client got an invalid answer"));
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

    /// Waits until all nodes agree, and checks every answer against the log and the state.
    #[track_caller]
    pub fn check(&self, cluster: &Cluster) {
        let variables: Vec<String> = self.0.iter().map(|history| history.variable.clone()).collect();
        let (applied, values) = cluster.agree(&variables);
        let mut indexes = BTreeSet::new();
        for (history, value) in self.0.iter().zip(values) {
            history.check(value);
            for (index, ..) in &history.acknowledged {
                assert!(indexes.insert(*index), "log index {index} was given to two commands");
                assert!(
                    *index <= applied,
                    "log index {index} was acknowledged, but the log ends at {applied}"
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

fn client(number: usize, variable: String, nodes: Vec<Http>, shared: &Shared) -> History {
    let statement = format!("{variable}+=1");
    let mut history = History { variable, acknowledged: Vec::new(), unknown: 0, not_committed: 0, failed: 0 };
    let mut at = number % nodes.len();
    let mut last_success = Instant::now();
    while !shared.stop.load(Ordering::SeqCst) {
        let started_at = shared.begin.elapsed().as_nanos() as u64;
        let reply = nodes[at].statement_within(&statement, shared.timeout);
        match &reply {
            Ok(reply) if reply.status == 200 => {
                let (index, value) = reply.ok();
                history.acknowledged.push((index, value, history.unknown));
                shared.acknowledged.fetch_add(1, Ordering::SeqCst);
                shared.newest_start.fetch_max(started_at, Ordering::SeqCst);
                shared.of_client[number].fetch_add(1, Ordering::SeqCst);
                let now = shared.begin.elapsed().as_nanos() as u64;
                let before = shared.last.fetch_max(now, Ordering::SeqCst);
                shared.gap.fetch_max(now.saturating_sub(before), Ordering::SeqCst);
                last_success = Instant::now();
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
    history
}
