//! Puts newer versions into force ([`crate::format::versions`]).

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use super::changer::Changer;
use crate::format::drain::Order;
use crate::format::identity::Membership;
use crate::format::versions::{DELETION_VERSION, Versions, unsupported_reason};
use crate::planted::{self, Bug};
use crate::ports::runtime::{join_all, lock};
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{Confirm, Role};
use crate::session::KeyBudgets;

/// Timeout for a member to say which versions it supports.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time to wait until a version entry is applied. After this time, the outcome is unknown.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(3);

/// Marks the upgrade as the change in progress. Until the upgrade ends, the leader refuses other changes.
pub(super) const UPGRADE_DESCRIPTION: &str = "put newer versions into force";

/// The purpose of a version entry.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VersionChange {
    /// All members support these versions. They come into force, as far as a hold allows it.
    Raise(Versions),
    /// Sets the hold, or releases it.
    Hold(Option<u32>),
    /// Raises the budgets for keys. They are rules like the versions, but have an entry of their own.
    KeyBudgets(KeyBudgets),
    /// Changes the stage of a drain, with an entry of the same kind.
    Drain(Order),
}

/// Asks the leader of one term for a version entry.
#[derive(Debug)]
pub(crate) struct VersionRequest {
    term: u64,
    pub(crate) change: VersionChange,
    done: oneshot::Sender<Result<(), String>>,
}

impl VersionRequest {
    /// Reports that the entry is applied, or why it is refused.
    pub(crate) fn answer(self, result: Result<(), String>) {
        // An error means that the request has timed out.
        let _ = self.done.send(result);
    }
}

/// Passes the request for a version entry to the proposer, which writes the entry.
#[derive(Debug, Default)]
pub(crate) struct VersionUpgrade {
    requests: Mutex<VecDeque<VersionRequest>>,
    changed: Notify,
    holds_commands: AtomicBool,
}

/// Keeps commands and wakes out of the log until it is dropped.
struct CommandHold<'a>(&'a VersionUpgrade);

impl Drop for CommandHold<'_> {
    fn drop(&mut self) {
        self.0.holds_commands.store(false, Ordering::SeqCst);
    }
}

impl VersionUpgrade {
    /// Whether the data must stay as it is, because a migration is being tried on it.
    pub(crate) fn holds_commands(&self) -> bool {
        self.holds_commands.load(Ordering::SeqCst)
    }

    fn hold_commands(&self) -> CommandHold<'_> {
        self.holds_commands.store(true, Ordering::SeqCst);
        CommandHold(self)
    }

    fn ask(&self, request: VersionRequest) {
        let mut requests = lock(&self.requests);
        requests.retain(|request| !request.done.is_closed());
        requests.push_back(request);
        self.changed.notify_one();
    }

    /// Waits until somebody requests a version entry in `term`, and takes the request. Drops requests that are out of date.
    pub(crate) async fn asked(&self, term: u64) -> VersionRequest {
        loop {
            let request = lock(&self.requests).pop_front();
            match request {
                Some(request) if request.term == term && !request.done.is_closed() => return request,
                Some(_) => {}
                None => self.changed.notified().await,
            }
        }
    }
}

impl Changer {
    /// Puts the newest versions into force that every member supports, and that a hold allows. The leader calls this regularly.
    ///
    /// The leader first asks the members which versions they support. After they have answered, it refuses all other changes until this
    /// method ends. It writes the version entry only if the membership is still the same.
    pub(crate) async fn upgrade_versions(&self) {
        let would_rise = |supported| {
            let entry = self.replica.version_entry();
            entry.raised_to(supported) != entry.versions
        };
        if !would_rise(self.replica.wanted_versions()) || !self.is_idle() {
            return;
        }
        let Ok((version, members)) = self.latest_membership().await else { return };
        if members.is_joint() {
            return;
        }
        let Some(common) = self.supported_by_all(&members).await else { return };
        if !would_rise(common) {
            return;
        }
        // The entry names no later version than the one that is tried, even if a hold ends meanwhile.
        let common = self.replica.version_entry().raised_to(common);
        let needs_trial = self.replica.needs_trial(common.service);
        if needs_trial && !self.migrations.is_due(&self.replica, common.service).await {
            return;
        }
        let Ok(_turn) = self.acquire_permit(UPGRADE_DESCRIPTION) else { return };
        if !matches!(self.latest_membership().await, Ok((still, _)) if still == version) {
            return;
        }
        let _hold = needs_trial.then(|| self.version_upgrade.hold_commands());
        if needs_trial && !self.migration_passes(&members, common).await {
            return;
        }
        if let Err(refusal) = self.write_version_entry(VersionChange::Raise(common)).await {
            crate::sometimes!("a version entry does not get into the log, and is tried again");
            tracing::debug!(reason = refusal.reason, "cannot put newer versions into force yet");
        }
    }

    /// Tries the migration on exactly the state that the version entry will meet. The caller holds the commands.
    async fn migration_passes(&self, members: &Membership, versions: Versions) -> bool {
        let leadership = self.consensus.leadership();
        // This request changes nothing, but is answered only when all entries in flight are applied.
        if self.write_version_entry(VersionChange::Raise(Versions::default())).await.is_err() {
            return false;
        }
        // A trial may take long. Meanwhile an operator may have gone back to the old build, or another leader may have written.
        self.migrations.passes(&self.replica, versions).await
            && self.supported_by_all(members).await.is_some_and(|supported| supported.supports(versions))
            && self.consensus.leadership() == leadership
    }

    /// Puts the version for deletions into force, unless there is a hold. The caller has checked the releases of the members.
    pub(crate) async fn allow_deletion(&self) -> Result<(), Refusal> {
        self.write_version_entry(VersionChange::Raise(Versions { library: DELETION_VERSION, service: 0 }))
            .await
    }

    /// Asks the proposer for a version entry, and waits until this node has applied it.
    pub(super) async fn write_version_entry(&self, change: VersionChange) -> Result<(), Refusal> {
        let mut watch = self.consensus.watch();
        let before = watch.now();
        if before.role != Role::Leader {
            return Err(Refusal::temporary("the node is no longer the leader"));
        }
        let (done, answer) = oneshot::channel();
        self.version_upgrade.ask(VersionRequest { term: before.term, change, done });
        let ended = async { while watch.changed().await && watch.now() == before {} };
        tokio::select! {
            biased;
            answer = self.peers.patience().timeout(ENTRY_TIMEOUT, answer) => match answer {
                Ok(Ok(result)) => result.map_err(Refusal::permanent),
                _ => Err(Refusal::unknown("no majority has stored the version entry in time")),
            },
            () = ended => Err(Refusal::unknown("the leader changed while it wrote the version entry")),
        }
    }

    /// The newest versions that all members support. Returns `None` if a member does not answer.
    async fn supported_by_all(&self, members: &Membership) -> Option<Versions> {
        if planted::is(Bug::RaiseEarly) {
            return Some(self.replica.wanted_versions());
        }
        let own = self.peers.local();
        let asked = members
            .members
            .keys()
            .filter(|id| **id != own)
            .map(|id| async move { Some(self.peers.greet(*id, members, REPLY_TIMEOUT).await?.versions) });
        let answers: Option<Vec<Versions>> = join_all(asked).await.into_iter().collect();
        Some(answers?.into_iter().fold(self.replica.wanted_versions(), Versions::common))
    }

    /// Refuses a node that does not support the versions in force.
    pub(super) async fn check_versions(&self, node: u64, supported: Versions) -> Result<(), Refusal> {
        // An earlier leader may have written a version entry that this node has not applied yet. So first wait until this node has applied
        // all committed entries.
        let raft_index = self.consensus.read_index(Confirm::Quorum).await.map_err(Refusal::temporary)?;
        self.replica.wait_applied(raft_index).await;
        match unsupported_reason(supported, self.replica.version_entry().versions) {
            None => Ok(()),
            Some(reason) => {
                crate::sometimes!("a node that does not support the versions in force is not added");
                Err(Refusal::permanent(format!(
                    "node {node} runs an older build: {reason}. Upgrade it first"
                )))
            }
        }
    }
}
