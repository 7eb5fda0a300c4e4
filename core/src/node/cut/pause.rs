//! The pause of a cut: the rounds in which leaders delay new records, and the release after them.
//!
//! A round asks all nodes, but ends as soon as [the answers suffice](Answers::suffice). So a node may still be busy with one round when the
//! next begins, or when the cut is found. Calls can overtake each other, and a delay that arrived after its release would last until it
//! expires. So each other node has a task that sends it one call at a time, and the release last. Nobody waits for that task.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::Scope;
use super::answers::Answers;
use crate::format::identity::RaftId;
use crate::node::handler::Handler;
use crate::peers::pace::LinkPace;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::backups::{NodeEnds, Round};
use crate::ports::transport::{Endpoint, Route, calls};

/// Takes the answers to one round. Each round has its own channel, so a late answer never counts for a later round.
type RoundAnswers = mpsc::UnboundedSender<(RaftId, NodeEnds)>;

/// Dropping this releases all nodes.
pub(super) struct Pause<'a> {
    handler: &'a Handler,
    number: u64,
    pub(super) expiry: Instant,
    asks_itself: bool,
    others: Vec<mpsc::UnboundedSender<RoundAnswers>>,
}

impl<'a> Pause<'a> {
    /// The first round begins the delay on these nodes. It expires after `delay`.
    pub(super) fn new(handler: &'a Handler, nodes: &[RaftId], delay: Duration) -> Pause<'a> {
        let peers = &handler.instance.peers;
        let membership = handler.instance.consensus.membership();
        let number = runtime::random_u64();
        let expiry = Instant::now() + delay;
        let mut others = Vec::new();
        for disk in nodes.iter().copied().filter(|disk| *disk != peers.local()) {
            let other = OtherNode {
                disk,
                endpoint: peers.endpoint_of(disk, &membership),
                route: peers.route(disk),
                link: peers.pace.link(disk.node),
            };
            let (sender, rounds) = mpsc::unbounded_channel();
            runtime::spawn(other.delay_and_release(number, expiry, delay, rounds));
            others.push(sender);
        }
        Pause { handler, number, expiry, asks_itself: nodes.contains(&peers.local()), others }
    }

    /// Runs the round after `earlier`.
    pub(super) async fn round(&self, scope: &Scope, earlier: &Answers) -> Answers {
        let (sender, mut answers) = mpsc::unbounded_channel();
        for other in &self.others {
            // A task that has ended counts as a node that does not answer.
            let _ = other.send(sender.clone());
        }
        drop(sender);

        let peers = &self.handler.instance.peers;
        let round = Round::Delay(self.number, Instant::now().until(self.expiry));
        let mut own = pin!(self.handler.replica_ends(peers.route(peers.local()), round));
        let mut awaits_own = self.asks_itself;
        let mut later = Answers::default();
        while !later.suffice(earlier, &scope.groups) {
            tokio::select! {
                biased;
                answer = &mut own, if awaits_own => {
                    awaits_own = false;
                    if let Ok(ends) = answer {
                        later.add(peers.local(), scope.narrow(ends));
                    }
                }
                Some((disk, ends)) = answers.recv() => later.add(disk, scope.narrow(ends)),
                else => break,
            }
        }
        later
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        // The tasks release the other nodes when their channels close.
        self.handler.instance.history.node.backups.release(self.number);
    }
}

/// The way to another node. Its task outlives the cut, so this holds nothing that would keep a stopped node's files open.
struct OtherNode {
    disk: RaftId,
    endpoint: Arc<dyn Endpoint>,
    route: Route,
    link: Arc<LinkPace>,
}

impl OtherNode {
    async fn delay_and_release(
        self,
        number: u64,
        expiry: Instant,
        delay: Duration,
        mut rounds: mpsc::UnboundedReceiver<RoundAnswers>,
    ) {
        while let Some(answers) = rounds.recv().await {
            // The round has ended without this node.
            if answers.is_closed() {
                continue;
            }
            let left = Instant::now().until(expiry);
            if let Some(ends) = self.ask(Round::Delay(number, left), left).await {
                // The round may have ended meanwhile.
                let _ = answers.send((self.disk, ends));
            }
        }
        // If the release is lost, the delay expires.
        self.ask(Round::Release(number), delay).await;
    }

    async fn ask(&self, round: Round, timeout: Duration) -> Option<NodeEnds> {
        let asking = calls::replica_ends(&*self.endpoint, self.route, round);
        self.link.patience.timeout(timeout, asking).await.ok()?.ok()
    }
}
