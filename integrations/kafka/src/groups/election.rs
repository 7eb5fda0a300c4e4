//! Finds the node that coordinates all consumer groups, and starts its coordinator.
//!
//! That node is the leader of the group with the offsets. If the leader has no port, the first node that has one stands in for it.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::format::identity::NodeId;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::coordinator::Coordinator;
use super::fence::Fence;
use super::writer::Writer;
use crate::broker::{Broker, REQUEST_TIMEOUT};
use crate::offsets::Offsets;
use crate::peers::Awaited;
use crate::wire::Code;

/// A leader that starts or stops is without a port for a moment. Only after this time does another node stand in.
const STAND_IN_DELAY: Duration = Duration::from_secs(2);

/// A request waits this long for a coordinator, because librdkafka repeats a refused commit only a few times.
const ELECTION_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct Election {
    coordinator: Mutex<Option<Arc<Coordinator>>>,
    leader_without_port: Mutex<Option<WithoutPort>>,
}

struct WithoutPort {
    term: u64,
    since: Instant,
    /// Whether the leader was still without a port after [`STAND_IN_DELAY`].
    is_lasting: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Elected {
    pub(super) node: NodeId,
    term: u64,
    is_leader: bool,
}

/// The coordinator, as far as this node knows.
pub(super) async fn find(broker: &Broker, offsets: &Client<Offsets>) -> Option<Elected> {
    let deadline = Instant::now() + ELECTION_WAIT;
    loop {
        let elected = find_now(broker, offsets).await;
        if elected.is_some() || Instant::now() > deadline {
            return elected;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn find_now(broker: &Broker, offsets: &Client<Offsets>) -> Option<Elected> {
    let status = offsets.replica_status().await.ok()?;
    let term = status.term;
    let leader = Elected { node: status.leader?, term, is_leader: true };
    if leader.node == broker.node.id() {
        return Some(leader);
    }
    let mut peers = broker.peers(Awaited::Node(leader.node)).await;
    // All nodes must choose the same stand-in, so that choice needs all answers.
    if !peers.answering.contains(&leader.node) {
        peers = broker.peers(Awaited::All).await;
    }
    let mut without_port = broker.election.leader_without_port.lock().await;
    if peers.answering.contains(&leader.node) {
        *without_port = None;
        return Some(leader);
    }
    without_port.take_if(|known| known.term != term);
    // Silence proves nothing: a slow leader still coordinates. And for a dead one, no stand-in can confirm the term.
    if peers.were_prompt {
        let known =
            without_port.get_or_insert(WithoutPort { term, since: Instant::now(), is_lasting: false });
        known.is_lasting = known.since.elapsed() >= STAND_IN_DELAY;
    }
    let stand_in = Elected { node: *peers.serving.first()?, term, is_leader: false };
    without_port.as_ref()?.is_lasting.then_some(stand_in)
}

/// Fails unless this node coordinates. The first call in a term loads the groups.
pub(crate) async fn coordinator(
    broker: &Broker,
    offsets: &Client<Offsets>,
) -> Result<Arc<Coordinator>, Code> {
    let elected = find(broker, offsets).await.filter(|elected| elected.node == broker.node.id());
    let locking = timeout(REQUEST_TIMEOUT, broker.election.coordinator.lock());
    let mut current = locking.await.map_err(|_| Code::NotCoordinator)?;
    let group = broker.groups(Offsets::NAME).map_err(|_| Code::NotCoordinator)?.start;
    let Some(Elected { term, is_leader, .. }) = elected else {
        // The answer may be older than a term that this node leads by now. No term may have two writers at once.
        current.take_if(|known| broker.node.term_as_leader(group) != Some(known.term));
        return Err(Code::NotCoordinator);
    };
    current.take_if(|known| known.term < term || known.has_ended());
    if let Some(known) = &*current {
        return Ok(known.clone());
    }
    let turn = match is_leader {
        true => Some(broker.node.begin_turn(group, 0, term).await.ok_or(Code::NotCoordinator)?),
        false => None,
    };
    let client = turn.as_ref().map_or_else(|| offsets.clone(), |turn| turn.leader().client().clone());
    let fence = Fence::new(client, term, is_leader).await?;
    let started = Coordinator::start(&broker.node, Writer::new(fence, group, turn)).await?;
    Ok(current.insert(Arc::new(started)).clone())
}
