//! Borrows an image for a running replica whose store is [damaged](crate::service::on_disk::healing).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;

use super::{Instance, Servers, Tasks, spawn_critical};
use crate::audit::Audited;
use crate::monitoring::troubles::Trouble;
use crate::ports::runtime;
use crate::raft::snapshots::Provenance;
use crate::repair::lenders::Lenders;
use crate::service::on_disk::healing::{Extent, Message, Plea};
use crate::service::on_disk::live::LiveStore;

/// The pause after a failed attempt. It doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A replica that cannot write stops after this many attempts. Its next start has further ways to get a store.
const ATTEMPTS: u32 = 4;

const ALARM: &str = "store";

struct Healer {
    instance: Arc<Instance>,
    audit: Arc<Audited>,
    provenance: Provenance,
    store: Arc<LiveStore>,
    messages: UnboundedReceiver<Message>,
    /// A plea that has arrived, and is not answered yet.
    plea: Option<Plea>,
}

/// Starts the healer, if the replica has a store and its node repairs itself.
pub(super) fn start(servers: &Servers, tasks: &Tasks) {
    let instance = servers.instance.clone();
    let is_automatic = instance.upkeep.as_ref().is_some_and(|upkeep| upkeep.is_automatic);
    let Some(store) = instance.replica.store().filter(|_| is_automatic).cloned() else { return };
    let Some(messages) = store.appoint_healer() else { return };
    let stop = instance.stop.clone();
    let provenance = servers.receiving.provenance.clone();
    let healer = Healer { instance, audit: servers.audit.clone(), provenance, store, messages, plea: None };
    tasks.add(spawn_critical(&servers.instance.stop, async move {
        tokio::select! {
            biased;
            _ = stop.wait() => {}
            () = healer.run() => {}
        }
    }));
}

impl Healer {
    async fn run(mut self) {
        loop {
            self.receive().await;
            self.heal().await;
            self.plea = None;
        }
    }

    async fn receive(&mut self) {
        if let Some(Message::Plea(plea)) = self.messages.recv().await {
            self.plea = Some(plea);
        }
    }

    /// Returns when the store is sound, or when the replica has stopped.
    async fn heal(&mut self) {
        let telemetry = self.instance.replica.telemetry().clone();
        let mut pause = PAUSE;
        let mut attempts_left = ATTEMPTS;
        while let Some(damage) = self.store.damage() {
            let text = format!("the store is damaged: {}", damage.text);
            if pause == PAUSE {
                telemetry.raise(
                    Trouble::Damaged,
                    ALARM,
                    format!("{text}. Asking the other nodes for a copy"),
                    Duration::MAX,
                );
            }
            // If all replicas are damaged, the leadership must not go round for ever.
            let hands_over = pause == PAUSE || damage.extent == Extent::Writes;
            match self.attempt(hands_over).await {
                Ok(done) => {
                    telemetry.repaired(&format!("{text}; {done}"));
                    continue;
                }
                Err(reason) => {
                    let text = format!(
                        "{text}. It is not repaired yet: {reason}. Keep this node running, because it tries again"
                    );
                    telemetry.raise(Trouble::Damaged, ALARM, text, Duration::MAX);
                }
            }
            if damage.extent == Extent::Reads {
                // A write that meets the damage ends the pause.
                _ = runtime::timeout(pause, self.receive()).await;
            } else if attempts_left > 1 {
                runtime::sleep(PAUSE * (1 << (ATTEMPTS - attempts_left))).await;
                attempts_left -= 1;
            } else {
                let store = self.store.clone();
                return runtime::blocking(move || store.give_up(damage)).await;
            }
            pause = PAUSE_MAX.min(pause * 2);
        }
        telemetry.end_alarm(ALARM);
    }

    /// Both results are parts of a sentence.
    async fn attempt(&mut self, hands_over: bool) -> Result<String, String> {
        let instance = self.instance.clone();
        let Instance { identity, group, peers, replica, history, changer, .. } = &*instance;
        let mut lenders = Lenders::nodes(peers.first()).await.of_group(*group, identity.id).await;
        let outvoted = self.audit.outvoted();
        lenders.0.retain(|lender| !outvoted.contains(&lender.status.id));
        if lenders.0.is_empty() {
            return Err("no other replica runs".to_owned());
        }
        // Commands would wait for the import. If nobody takes over, they have to.
        if hands_over && instance.leads() {
            drop(changer.hand_over.run(None).await);
        }
        // The replica stands still from here on, so the image cannot fall behind it.
        let plea = self.halt_replica().await.ok_or("the replica has not asked for a copy")?;
        let position = replica.position();
        let applied = position.last.map_or(0, |last| last.raft_index);
        let is_within_entry = plea.wanted.index > position.numbering.last_index
            || plea.wanted.version > position.version_entry.versions.service;
        let borrowed =
            lenders.snapshot(&history.past.snapshots, applied + u64::from(is_within_entry)).await?;
        let lender = borrowed.lender;
        let index = borrowed.file.meta().numbering.last_index;
        let unusable = |error| format!("the copy from node {lender} cannot be used: {error}");
        self.provenance.note_received(index).await.map_err(unusable)?;
        let imported = plea.answer(borrowed.file.clone()).await;
        runtime::blocking(move || drop(borrowed)).await;
        imported.map_err(unusable)?;
        history.forget_replays();
        // The next start needs a checkpoint that fits the new store. Taking it also removes the borrowed file.
        // It needs the replica's thread, which may plead again, so this task must not wait for it.
        let snapshots = instance.snapshots.clone();
        runtime::spawn(async move { drop(snapshots.renew().await) });
        Ok(format!("copied the store at log index {index} from node {lender}, and moved the old one aside"))
    }

    /// Returns `None` if the replica has stopped, or if a leader's image has replaced its store meanwhile.
    async fn halt_replica(&mut self) -> Option<Plea> {
        let replica = self.instance.replica.clone();
        let pleading = async {
            while self.plea.is_none() {
                self.receive().await;
            }
        };
        tokio::select! {
            biased;
            () = pleading => {}
            () = replica.plead_for_image() => {}
        }
        self.plea.take()
    }
}
