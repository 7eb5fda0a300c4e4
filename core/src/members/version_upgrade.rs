//! Puts newer versions into force ([`crate::format::versions`]).

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Notify;

use super::changer::Changer;
use crate::format::identity::Membership;
use crate::format::versions::{Versions, unsupported_reason};
use crate::planted::{self, Bug};
use crate::ports::runtime::lock;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::{Confirm, Role};
use crate::raft::Refusal;

/// Timeout for a member to say which versions it supports.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time to wait until a version entry is applied. If the entry is not applied by then, consensus has probably refused it, and the
/// leader tries again later.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval for checking whether the version entry is applied.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Marks the upgrade as the change in progress. Until the upgrade ends, the leader refuses other changes.
pub(super) const UPGRADE_DESCRIPTION: &str = "put newer versions into force";

/// Passes the request for a version entry to the proposer, which writes the entry.
#[derive(Debug, Default)]
pub(crate) struct VersionUpgrade {
    versions: Mutex<Option<Versions>>,
    changed: Notify,
}

impl VersionUpgrade {
    fn ask(&self, versions: Option<Versions>) {
        *lock(&self.versions) = versions;
        self.changed.notify_one();
    }

    /// Waits until somebody requests a version entry, and takes the request.
    pub(crate) async fn asked(&self) -> Versions {
        loop {
            if let Some(versions) = lock(&self.versions).take() {
                return versions;
            }
            self.changed.notified().await;
        }
    }
}

impl Changer {
    /// Puts the newest versions into force that every member supports. The leader calls this regularly.
    ///
    /// The leader first asks the members which versions they support. After they have answered, it refuses all other changes until this
    /// method ends. It writes the version entry only if the membership is still the same.
    pub(crate) async fn upgrade_versions(&self) {
        let supported = self.replica.supported();
        if self.replica.version_entry().versions.supports(supported) || !self.is_idle() {
            return;
        }
        let Ok((version, members)) = self.latest_membership().await else { return };
        if members.is_joint() {
            return;
        }
        let Some(common) = self.supported_by_all(&members).await else { return };
        if self.replica.version_entry().versions.supports(common) {
            return;
        }
        let Ok(_turn) = self.acquire_permit(UPGRADE_DESCRIPTION) else { return };
        if !matches!(self.latest_membership().await, Ok((still, _)) if still == version) {
            return;
        }
        let before = self.consensus.leadership();
        if before.role != Role::Leader {
            return;
        }
        self.version_upgrade.ask(Some(common));
        let until = Instant::now() + ENTRY_TIMEOUT;
        while !self.replica.version_entry().versions.supports(common) {
            let is_over = self.consensus.leadership() != before || self.consensus.fatal().is_some();
            if is_over || Instant::now() >= until {
                crate::sometimes!(!is_over, "a version entry does not get into the log, and is tried again");
                return self.version_upgrade.ask(None);
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// The newest versions that all members support. Returns `None` if a member does not answer.
    async fn supported_by_all(&self, members: &Membership) -> Option<Versions> {
        if planted::is(Bug::RaiseEarly) {
            return Some(self.replica.supported());
        }
        let own = self.peers.local();
        let asked = members
            .members
            .keys()
            .filter(|id| **id != own)
            .map(|id| async move { Some(self.peers.greet(*id, members, REPLY_TIMEOUT).await?.versions) });
        let answers: Option<Vec<Versions>> = join_all(asked).await.into_iter().collect();
        Some(answers?.into_iter().fold(self.replica.supported(), Versions::common))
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
