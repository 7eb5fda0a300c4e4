//! Clients that draw their operations while they run, so they keep running through incidents of any length. Each goes from
//! group to group, so its commands are ordered across the groups.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lovebird_core::ports::runtime;
use madsim::task::JoinHandle;

use super::clients::Clients;
use super::keys::Key;
use super::subscribers::follow;
use crate::check::Invariant;
use crate::mixed::check::recovery::PROBE;
use crate::mixed::scene::{Broken, INTERVAL, Scene, pause, until};
use crate::plan::{Feature, OpKind, ReadKind, Rng};

/// Time limit for one answer.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of requests that [`retry_late`] sends.
const LATE_RETRIES: u32 = 6;

/// A writer for each client of the plan, and a reader and a follower for each subscriber.
pub(super) struct Roamers {
    clients: Arc<Clients>,
    /// Each with its address.
    writers: Vec<(u64, JoinHandle<()>)>,
    readers: Vec<JoinHandle<()>>,
}

impl Roamers {
    pub(super) fn start(scene: &Rc<Scene>, clients: &Arc<Clients>) -> Roamers {
        let mut roamers = Roamers { clients: clients.clone(), writers: Vec::new(), readers: Vec::new() };
        for address in scene.plan.clients.iter().map(|client| client.address) {
            let clients = clients.clone();
            let writer =
                scene.spawn(Invariant::Liveness, move |scene| Box::pin(write(scene, clients, address)));
            roamers.writers.push((address, writer));
        }
        for address in scene.plan.subscribers.iter().map(|subscriber| subscriber.address) {
            let (clients, lives) = (clients.clone(), clients.lives.clone());
            roamers.readers.extend([
                scene.spawn(Invariant::Liveness, move |scene| Box::pin(read(scene, clients, address))),
                scene.spawn(Invariant::Subscription, move |scene| Box::pin(follow(scene, lives, address))),
            ]);
        }
        roamers
    }

    /// Waits until each writer has been served once more.
    pub(super) async fn stop(&self) -> Result<(), Broken> {
        self.clients.lives.checker.note("the clients end");
        self.clients.stop();
        self.readers.iter().for_each(JoinHandle::abort);
        until(async || match self.writers.iter().find(|(_, writer)| !writer.is_finished()) {
            Some((address, _)) => Err(format!("client {address} is not served").into()),
            None => Ok(()),
        })
        .await
    }
}

async fn write(scene: &Scene, clients: Arc<Clients>, address: u64) -> Result<(), Broken> {
    let rng = &mut Rng::new(scene.plan.seed, 1000 + address);
    let caller = clients.connect(address, None);
    let mut groups = scene.cast().groups();
    // The last group often gets no commands, so it can fall asleep.
    if groups.len() > 1 && scene.plan.seed.is_multiple_of(3) {
        groups.pop();
    }
    while !clients.is_stopped() {
        for _ in 0..rng.between(1, 4) {
            // Commands that are sent at once share an entry and a transaction.
            let group = *rng.one_of(&groups);
            let count = *rng.one_of(&[1, 1, 1, 2, 4]);
            let burst = Vec::from_iter((0..count).filter_map(|_| clients.draw_for(group, None, rng)));
            if scene.plan.has(Feature::Keys) && !burst.is_empty() && rng.coin_flip() {
                let new = clients.lives.requests.add(burst, rng);
                join_all(new.iter().map(|it| caller.insist_with_key(&it.key, &it.commands))).await;
                let old = clients.lives.requests.any(rng).expect("a request has just been added");
                caller.insist_with_key(&old.key, &old.commands).await;
                scene.checker.tally(if old.key.is_of_batch() { "repeated batches" } else { "repeated keys" });
            } else {
                join_all(burst.iter().map(|drawn| caller.send(drawn, OpKind::Propose))).await;
            }
        }
        // Long pauses keep a slow recovery cheap.
        for _ in (0..if scene.is_healed.get() { 12 } else { 4 }).take_while(|_| !clients.is_stopped()) {
            pause(rng, 600).await;
        }
    }
    let group = *rng.one_of(&groups);
    // A small memory must make room for fresh keys. But no key can leave if it came before version 9, or far from its log time.
    let needs_room = scene.plan.has(Feature::SmallKeyMemory)
        && !scene.plan.has(Feature::OlderLibrary)
        && scene.cluster.world().clocks.last_wrong().is_none();
    while let Some(drawn) = clients.draw_in_force(group, rng) {
        let error = match needs_room {
            true => caller.send_with_key(&Key::fresh(), &[drawn]).await,
            false => caller.send(&drawn, OpKind::Propose).await,
        };
        if error.is_none() {
            break;
        }
        runtime::sleep(INTERVAL).await;
    }
    if needs_room {
        scene.checker.tally("fresh keys in a small memory");
    }
    Ok(())
}

/// A new client retries some requests of the writers. After a power loss or a restore, the nodes know their keys only from files.
pub(super) async fn retry_late(clients: &Arc<Clients>) {
    let rng = &mut Rng::new(clients.lives.checker.now_nanos(), 0);
    let requests = Vec::from_iter((0..LATE_RETRIES).filter_map(|_| clients.lives.requests.any(rng)));
    let caller = clients.connect(PROBE, None);
    for request in requests {
        caller.send_with_key(&request.key, &request.commands).await;
    }
}

/// Sends each read to one random node, so that some reach a node that is catching up.
async fn read(scene: &Scene, clients: Arc<Clients>, address: u64) -> Result<(), Broken> {
    let rng = &mut Rng::new(scene.plan.seed, 1000 + address);
    loop {
        pause(rng, 800).await;
        let group = *rng.one_of(&scene.cast().groups());
        let kind =
            *rng.one_of(&[ReadKind::Linearizable, ReadKind::Lease, ReadKind::AtLeast(0), ReadKind::Stale]);
        let caller = clients.connect(address, Some(&[scene.any_node(rng)]));
        drop(caller.read_from(Some(group), kind, READ_TIMEOUT, Rng::new(rng.any(), 0)).await);
    }
}
