//! Carries out the [repairs](crate::repair) of a running node, for an operator or by itself.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::format::identity::{GroupId, RaftId};
use crate::groups::Groups;
use crate::instance::Servers;
use crate::monitoring::Telemetry;
use crate::ports::medium::Scrubbed;
use crate::ports::runtime::{self, Instant, join_all};
use crate::repair::files::{BorrowedEntries, borrow_entries};
use crate::repair::lenders::Lenders;
use crate::repair::{Mend, Upkeep, WAYS_OUT};

/// Pause between two looks at the replicas, and between two attempts.
const PAUSE: Duration = Duration::from_secs(1);

/// Longest pause between two attempts to open damaged groups.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// A silent node may have a damaged entry, which feeds may need. So the node waits this long before it purges the entry.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The log gets this many times [`LEAVING_INTERVAL`] to leave its damaged segments, before the node looks for new damage in them.
const LEAVING_CHECKS: u32 = 200;
const LEAVING_INTERVAL: Duration = Duration::from_millis(50);

/// Number of attempts to rebuild a replica that has diverged.
const REBUILD_ATTEMPTS: u32 = 5;

/// The parts of a node that repairs use.
#[derive(Clone)]
pub(super) struct Mender {
    pub(super) first: Arc<Servers>,
    pub(super) upkeep: Arc<Upkeep>,
    pub(super) groups: Weak<Groups>,
}

impl Mender {
    /// `None` if the node cannot repair its storage.
    pub(super) fn of(first: Arc<Servers>, groups: Weak<Groups>) -> Option<Mender> {
        Some(Mender { upkeep: first.instance.upkeep.clone()?, first, groups })
    }

    pub(super) fn telemetry(&self) -> &Telemetry {
        self.first.instance.replica.telemetry()
    }

    /// The replicas that have started.
    pub(super) fn replicas(&self) -> Vec<Arc<Servers>> {
        let further = self.groups.upgrade().map(|groups| groups.replicas.servers());
        [self.first.clone()].into_iter().chain(further.into_iter().flatten()).collect()
    }

    fn running(&self, group: GroupId) -> Option<Arc<Servers>> {
        let servers = if group == 0 {
            self.first.clone()
        } else {
            self.groups.upgrade()?.replicas.servers_of(group).ok()?
        };
        servers.instance.stop.get().is_none().then_some(servers)
    }

    /// Repairs a replica for an operator. The repair continues if the caller leaves. Both results are sentences.
    pub(super) async fn repair(self, group: GroupId, keeps_state: bool) -> Result<String, String> {
        let (done, result) = oneshot::channel();
        runtime::spawn(async move {
            tokio::select! {
                biased;
                _ = self.first.instance.stop.wait() => {}
                result = self.repair_replica(group, keeps_state) => drop(done.send(result)),
            }
        });
        result.await.map_err(|_| "the node has stopped")?
    }

    async fn repair_replica(&self, group: GroupId, keeps_state: bool) -> Result<String, String> {
        match (self.running(group), keeps_state) {
            (Some(servers), true) if let Some(reason) = servers.instance.stop.parking() => {
                Err(format!("{}: `lovebird status` names the ways on", reason.summary()))
            }
            (Some(servers), true) if servers.instance.replica.is_suspended() => {
                servers.resume(true).await?;
                Ok("it serves again with its own state. Until the node restarts, its audit only warns"
                    .to_owned())
            }
            (_, true) => Err("the audit has not stopped this replica".to_owned()),
            (Some(servers), false) => {
                // The rebuild reads the log, so that comes first.
                self.check_log().await?;
                servers.repair().await
            }
            (None, false) => {
                let incarnation =
                    self.first.receiving.provenance.metadata.get().replicas.get(&group).copied();
                let (groups, incarnation) = self
                    .groups
                    .upgrade()
                    .zip(incarnation)
                    .ok_or("this node holds no replica of this group")?;
                let replica = RaftId::new(self.first.instance.identity.id.node, incarnation);
                let lenders = Lenders::nodes(&self.first.instance.peers).await.of_group(group, replica).await;
                let (mend, done) = match lenders.check_majority() {
                    Ok(()) => (
                        Mend::State,
                        "it runs again with the state of another node, and the old snapshots are aside",
                    ),
                    // Damaged files need only one good copy, because the log and the vote stay.
                    Err(_) if groups.replicas.damaged().contains(&group) => {
                        (Mend::Files, "it runs again, and its damaged files are mended")
                    }
                    Err(reason) => return Err(reason),
                };
                groups
                    .replicas
                    .reopen(group, mend)
                    .await
                    .map_err(|reason| format!("{reason}; the node's log says why. {WAYS_OUT}"))?;
                self.check_log().await?;
                Ok(done.to_owned())
            }
        }
    }

    /// Reads the whole log at once, and mends it. A node that scrubs does that anyway.
    async fn check_log(&self) -> Result<(), String> {
        if self.upkeep.is_automatic {
            return Ok(());
        }
        loop {
            match self.upkeep.on_disk(|medium| medium.scrub_log()).await {
                Scrubbed::Sound(_) => {}
                Scrubbed::Damaged(damage) => self.mend_log(&damage).await?,
                Scrubbed::End => return Ok(()),
            }
        }
    }

    /// Makes all entries readable, and lets the log leave its damaged segments.
    pub(super) async fn mend_log(&self, damage: &str) -> Result<(), String> {
        let (first, began) = (&self.first.instance, Instant::now());
        let (mut copied, mut purged, mut retained) = (0, 0, None);
        let mut groups = self.upkeep.on_disk(|medium| medium.groups()).await;
        loop {
            let nodes = Lenders::nodes(&first.peers).await;
            let is_certain = nodes.0.len() + 1 >= first.consensus.membership().members.len()
                || began.until(Instant::now()) > SILENCE_MAX;
            for group in std::mem::take(&mut groups) {
                let BorrowedEntries { mended, lacking } = borrow_entries(&self.upkeep, &nodes, group).await;
                copied += mended;
                match (lacking, self.running(group)) {
                    (None, _) => {}
                    (Some(_), _) if !is_certain => groups.push(group),
                    // A purge would also take all sound records before the damaged entry.
                    (Some(lacking), Some(servers)) if servers.instance.history.keeper.retains() => {
                        retained = Some(format!(
                            "no running node has entry {lacking} of group {group}, whose retention keeps it"
                        ));
                    }
                    (Some(lacking), Some(servers))
                        if servers.instance.snapshots.purge_damaged(lacking).await.is_ok() =>
                    {
                        purged += 1
                    }
                    (Some(lacking), _) => {
                        return Err(format!(
                            "no running node has entry {lacking} of group {group}, and no snapshot covers it"
                        ));
                    }
                }
            }
            if groups.is_empty() {
                break;
            }
            runtime::sleep(PAUSE).await;
        }
        retained.map_or(Ok(()), Err)?;
        for _ in 0..LEAVING_CHECKS {
            if self.upkeep.on_disk(|medium| medium.leave_damaged_segments()).await {
                crate::sometimes!("a running log leaves a damaged segment");
                let purges =
                    if purged > 0 { ", and purged damaged entries that a new snapshot covers" } else { "" };
                self.telemetry().repaired(&format!(
                    "{damage}; wrote the log anew, with {copied} entries from other nodes{purges}"
                ));
                return Ok(());
            }
            runtime::sleep(LEAVING_INTERVAL).await;
        }
        Err("the log is still copying its entries".to_owned())
    }

    /// Opens the groups again that have stopped because of their files. Runs for ever.
    pub(super) async fn reopen_damaged_groups(self) {
        let mut pause = PAUSE;
        while let Some(replicas) = self.groups.upgrade().map(|groups| groups.replicas.clone()) {
            let attempts: Vec<_> =
                replicas.damaged().into_iter().map(|group| replicas.reopen(group, Mend::Files)).collect();
            pause = if join_all(attempts).await.iter().all(Result::is_ok) {
                PAUSE
            } else {
                PAUSE_MAX.min(pause * 2)
            };
            runtime::sleep(pause).await;
        }
    }

    /// Rebuilds the replicas that have diverged, if a copy is the right cure. Runs for ever.
    pub(super) async fn rebuild_damaged_states(self) {
        loop {
            runtime::sleep(PAUSE).await;
            for servers in self.replicas() {
                if !servers.begins_repair().await {
                    continue;
                }
                for attempt in 0..REBUILD_ATTEMPTS {
                    let Err(reason) = servers.repair().await else { break };
                    tracing::warn!(target: "lovebird", group = servers.instance.group, reason, "cannot repair a replica");
                    runtime::sleep(PAUSE * (1 << attempt)).await;
                }
            }
        }
    }
}
