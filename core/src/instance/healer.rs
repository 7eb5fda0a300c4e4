//! Borrows an image for a running replica whose store is [damaged](crate::service::on_disk::healing).
//! If a new store does not fit beside a damaged or outdated one, the healer makes [room](crate::repair::room).

use std::sync::Arc;
use std::time::Duration;

use super::{Instance, Servers, Tasks, spawn_critical};
use crate::monitoring::troubles::Trouble;
use crate::ports::runtime::{self, Signal};
use crate::raft::snapshots::Provenance;
use crate::raft::snapshots::borrow::Streamed;
use crate::repair::lenders::{Image, Lenders};
use crate::repair::room;
use crate::service::on_disk::healing::Extent;
use crate::service::on_disk::live::LiveStore;

/// The pause after a failed attempt. It doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A replica that cannot write stops after this many attempts. Its next start has further ways to get a store.
const ATTEMPTS: u32 = 4;

const ALARM: &str = "store";

struct Healer {
    instance: Arc<Instance>,
    provenance: Provenance,
    store: Arc<LiveStore>,
    /// Raised at each new damage, and when a leader's image does not fit.
    reports: Arc<Signal>,
}

/// Starts the healer, if the replica has a store and its node repairs itself.
pub(super) fn start(servers: &Servers, tasks: &Tasks) {
    let instance = servers.instance.clone();
    let Some(store) = instance.replica.store().filter(|store| store.setting().gets_healer).cloned() else {
        return;
    };
    let reports = store.appoint_healer();
    let stop = instance.stop.clone();
    let provenance = servers.receiving.provenance.clone();
    let healer = Healer { instance, provenance, store, reports };
    tasks.add(spawn_critical(&servers.instance.stop, async move {
        tokio::select! {
            biased;
            _ = stop.wait() => {}
            () = healer.run() => {}
        }
    }));
}

impl Healer {
    async fn run(self) {
        loop {
            let reports = self.reports.count();
            self.heal().await;
            // A leader's snapshot may have ended the pause.
            self.instance.replica.resume(&self.store);
            self.reports.after(reports).await;
        }
    }

    /// Returns when the store is sound, or when the replica has stopped.
    async fn heal(&self) {
        let telemetry = self.instance.replica.telemetry().clone();
        let mut pause = PAUSE;
        let mut attempts_left = ATTEMPTS;
        let mut leaders_first = self.make_room().await;
        while let Some(damage) = self.store.damage() {
            // No borrowed image would continue an outdated replica. Its leader sends one, unless a new leader sends entries.
            let is_outdated = leaders_first.is_some_and(|first| self.instance.replica.reached() + 1 < first);
            if is_outdated && room::is_idle(&self.provenance, &self.store) {
                runtime::sleep(PAUSE).await;
                continue;
            }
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
            let reports = self.reports.count();
            let attempt = self.attempt(hands_over, leaders_first.is_some()).await;
            self.instance.replica.resume(&self.store);
            match attempt {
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
            if let Some(first) = self.make_room().await {
                leaders_first = Some(first);
                attempts_left = ATTEMPTS;
            } else if damage.extent == Extent::Reads {
                // A write that meets the damage ends the pause.
                _ = runtime::timeout(pause, self.reports.after(reports)).await;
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

    /// See [`room::make`].
    async fn make_room(&self) -> Option<u64> {
        let leaders_first = room::make(self.instance.peers.first(), &self.provenance, &self.store).await;
        if self.store.is_paused() {
            self.instance.replica.resume(&self.store);
        }
        leaders_first
    }

    /// Both results are parts of a sentence.
    async fn attempt(&self, hands_over: bool, has_deleted: bool) -> Result<String, String> {
        let Instance { identity, group, peers, replica, history, changer, .. } = &*self.instance;
        let lenders = Lenders::nodes(peers.first()).await.of_group(*group, identity.id).await;
        if lenders.0.is_empty() {
            return Err("no other replica runs".to_owned());
        }
        // Commands would wait for the import. If nobody takes over, they have to.
        if hands_over && self.instance.leads() {
            drop(changer.hand_over.run(None).await);
        }
        let needed = replica.pause_for_image(&self.store).await.map_err(|reason| reason.summary())?;
        let image = lenders.image(&self.provenance, &self.store, needed).await?;
        let (lender, index, imported) = match image {
            Image::File(borrowed) => {
                let lender = borrowed.lender;
                let index = borrowed.file.meta().numbering.last_index;
                let imported = replica.heal(borrowed.file.clone()).await;
                runtime::blocking(move || drop(borrowed)).await;
                (lender, index, imported)
            }
            Image::Stream(Streamed { imported, verdicts, lender }) => {
                let index = imported.index();
                (lender, index, replica.heal_with_stream(*imported, verdicts).await)
            }
        };
        imported.map_err(|error| format!("the copy from node {lender} cannot be used: {error}"))?;
        history.forget_replays();
        // The next start needs a checkpoint that fits the new store. Taking it also removes the borrowed file.
        // It may need a replica that goes on, so this task must not wait for it.
        let snapshots = self.instance.snapshots.clone();
        runtime::spawn(async move { drop(snapshots.renew().await) });
        let aside = if has_deleted { "" } else { ", and moved the old one aside" };
        Ok(format!("copied the store at log index {index} from node {lender}{aside}"))
    }
}
