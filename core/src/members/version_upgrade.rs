//! Passes the requests for version entries to the proposer ([`crate::format::versions`]).

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use super::changer::Changer;
use crate::format::drain::Order;
use crate::format::versions::{VersionEntry, Versions, WAY_TO_VERSION, unsupported_reason};
use crate::ports::runtime::lock;
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{Confirm, Role};
use crate::session::KeyBudgets;

/// Maximum time to wait until a version entry is applied. After this time, the outcome is unknown.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(3);

/// Marks the upgrade as the change in progress. Until the upgrade ends, the leader refuses other changes.
pub(super) const UPGRADE_DESCRIPTION: &str = "put newer versions into force";

/// The purpose of a version entry.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VersionChange {
    /// All members support these versions. They come into force, as far as a hold allows it.
    Raise(Versions),
    /// The first version entry of a further group. Changes nothing if the log has one.
    Begin(VersionEntry),
    /// Sets the hold, or releases it.
    Hold(Option<u32>),
    /// Raises the budgets for keys. They are rules like the versions, but have an entry of their own.
    KeyBudgets(KeyBudgets),
    /// Lets the oldest keys leave, up to this part of their memory, with an entry of the same kind.
    EvictKeys(f64),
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
pub(super) struct CommandHold<'a>(&'a VersionUpgrade);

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

    pub(super) fn hold_commands(&self) -> CommandHold<'_> {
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

    /// Refuses a request unless this version of the library's rules is in force. `who_needs` begins the sentence.
    pub(crate) fn require_version(&self, library: u32, who_needs: &str) -> Result<(), Refusal> {
        let entry = self.replica.version_entry();
        if entry.versions.library >= library {
            return Ok(());
        }
        let reason = format!("{who_needs} version {library} of Lovebird's rules, and {WAY_TO_VERSION}");
        Err(if entry.hold.is_some() { Refusal::permanent(reason) } else { Refusal::temporary(reason) })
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
