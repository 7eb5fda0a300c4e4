//! Linearizable reads on any replica. These reads use a read index, as described in Ongaro's thesis, section 6.4.
//!
//! A read must see every entry that was committed before the read arrived. So the leader asks a quorum to confirm that it still leads.
//! After that, the leader knows that its commit index is up to date, and uses it as the read index. A follower asks the leader for the read
//! index. All these messages together are called a round. One round serves all reads that arrived before the round began, and later reads
//! wait for the next round. After the round, each read waits until the replica on its own node has applied the log up to the read index.
//!
//! Lease reads work the same way, but in separate rounds. For a lease read, the leader need not ask a quorum, because no other leader can
//! be elected while the lease is valid (section 6.4.1 of the thesis).

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use crate::planted::{self, Bug};
use crate::ports::runtime::lock;
use crate::ports::runtime::trace::{self, Point};
use crate::ports::runtime::{self, Instant, Patience};
use crate::raft::{COMMITS_AWAITED_FOR, Consensus};
use crate::replica::Replica;

/// Pause after a failed round.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Reads that wait for a round.
#[derive(Debug, Default)]
pub(crate) struct ReadRounds {
    waiting: Mutex<Vec<PendingRead>>,
    arrived: Notify,
}

#[derive(Debug)]
struct PendingRead {
    deadline: Instant,
    found: oneshot::Sender<Result<u64, String>>,
}

impl ReadRounds {
    /// Returns the read index. As soon as a replica has applied the entry at this index, its state contains every write that was
    /// acknowledged before this call.
    pub(crate) async fn read_index(&self, deadline: Instant) -> Result<u64, String> {
        let (found, raft_index) = oneshot::channel();
        lock(&self.waiting).push(PendingRead { deadline, found });
        self.arrived.notify_one();
        raft_index.await.unwrap_or_else(|_| Err("the node has stopped".to_owned()))
    }

    fn take(&self) -> Vec<PendingRead> {
        std::mem::take(&mut *lock(&self.waiting))
    }

    /// Runs one round after another, and never returns. `ask` runs one round and returns the read index, or an error. If a round takes
    /// longer than `limit`, it fails, and its reads wait for the next round.
    ///
    /// A node uses its election timeout as the `limit`. On a follower, a round needs at most three round trips over the network: one to
    /// the leader, one for the leader's current round, and one for its next round. `patience` stretches the limit until they fit.
    pub(crate) async fn run<F>(
        self: Arc<Self>,
        patience: Arc<Patience>,
        limit: Duration,
        ask: impl Fn() -> F + Send,
    ) where
        F: Future<Output = Result<u64, String>> + Send,
    {
        loop {
            self.arrived.notified().await;
            runtime::yield_now().await;
            let mut round = self.take();
            while !round.is_empty() {
                crate::sometimes!(round.len() > 1, "several reads share a round");
                trace::mark(Point::RoundBegun, 0);
                let result = match patience.timeout(limit, ask()).await {
                    Ok(result) => result,
                    Err(_) => Err("no majority of the members answered in time".to_owned()),
                };
                trace::mark(Point::RoundEnded, 0);
                match result {
                    Ok(raft_index) => {
                        if planted::is(Bug::JoinRunningRound) {
                            round.append(&mut self.take());
                        }
                        for read in round.drain(..) {
                            let _ = read.found.send(Ok(raft_index));
                        }
                    }
                    Err(reason) => {
                        crate::sometimes!("a read round fails, and its reads go into the next one");
                        runtime::sleep(RETRY_INTERVAL).await;
                        let now = Instant::now();
                        let (expired, mut remaining): (Vec<_>, Vec<_>) = round
                            .into_iter()
                            .partition(|read| read.deadline <= now || read.found.is_closed());
                        for read in expired {
                            let _ = read.found.send(Err(reason.clone()));
                        }
                        remaining.append(&mut self.take());
                        round = remaining;
                    }
                }
            }
        }
    }
}

/// Asks for a read index regularly while a query or a subscriber waits for a record. After such a request, the leader sends this node each
/// commit index at once. Never returns.
pub(crate) async fn ask_for_prompt_commits(
    consensus: Consensus,
    replica: Arc<Replica>,
    lease_reads: Arc<ReadRounds>,
) {
    loop {
        replica.until_records_are_awaited().await;
        // A subscriber must not keep a quiet group awake. The leader holds commit indexes back only while many entries follow each other.
        if consensus.on_demand().is_some() && !consensus.has_entries_in_flight() {
            replica.wait_index(replica.applied_index() + 1).await;
        }
        // After a failure, commit indexes only arrive a little later.
        let _ = lease_reads.read_index(Instant::now()).await;
        runtime::sleep(COMMITS_AWAITED_FOR / 2).await;
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures_util::future::join_all;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn waiting_reads_share_one_round_and_later_reads_wait_for_the_next() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let reads = Arc::new(ReadRounds::default());
            let rounds = Arc::new(AtomicU64::new(0));
            let counter = rounds.clone();
            let serving = tokio::spawn(reads.clone().run(Arc::default(), MINUTE, move || {
                let round = counter.fetch_add(1, Ordering::SeqCst) + 1;
                async move {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    if round == 2 { Err("nobody leads".to_owned()) } else { Ok(round) }
                }
            }));
            let ask = || reads.read_index(Instant::now() + MINUTE);
            let first = join_all((0..100).map(|_| ask())).await;
            assert!(first.iter().all(|raft_index| *raft_index == Ok(1)), "{first:?}");
            // The second round fails. The third round serves the reads that waited for the second round, and the reads that arrived during
            // the second round.
            let (second, later) = futures_util::join!(join_all((0..50).map(|_| ask())), async {
                tokio::time::sleep(Duration::from_millis(5)).await;
                join_all((0..50).map(|_| ask())).await
            });
            assert!(
                second.iter().chain(&later).all(|raft_index| *raft_index == Ok(3)),
                "{second:?} {later:?}"
            );
            // A read that arrives during a round must wait for the next round. The current round may have begun too early for this read.
            let (fourth, fifth) = futures_util::join!(ask(), async {
                tokio::time::sleep(Duration::from_millis(5)).await;
                ask().await
            });
            assert_eq!((fourth, fifth), (Ok(4), Ok(5)));
            assert_eq!(rounds.load(Ordering::SeqCst), 5);
            serving.abort();
        });
    }
}
