//! Keeps the commands of a replaced coordinator out of the log. A late commit could undo a rewind, so that a consumer skips messages.
//!
//! A leader's commands enter the log only in its term. But a stand-in's commands are forwarded, and one term can have several stand-ins.
//! So a stand-in first stores a *claim*, which is a reserved group id without offsets. It proposes everything under numbered [`Key`]s
//! with that id as their name. Before any coordinator writes, it deletes each other claim under the highest number of that name.
//! Leaders of all releases then refuse the lower numbers.
//!
//! A coordinator also counts its own records. Any other record shows that it has a rival, and that its memory may be outdated.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lovebird_core::client::{Client, KEYS_KEPT, Key};
use lovebird_core::error::ProposeError;
use lovebird_core::format::record::SEQUENCE_MAX;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use crate::offsets::{ByPartition, Command, Offsets};
use crate::wire::Code;

/// Stored, so it never changes.
const CLAIM_PREFIX: &str = "#lovebird-stand-in-";

pub(crate) fn is_claim(id: &str) -> bool {
    id.starts_with(CLAIM_PREFIX)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The cluster takes no commands now, as when its disks are full. The command cannot overtake a later one.
    Refused,
    /// The coordinator must end.
    Ended,
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Failure {
        tracing::debug!(%error, "a write for Kafka's consumer groups has failed");
        match error {
            // Under a key, a refusal is reported as an unknown outcome.
            ProposeError::NotCommitted { .. } | ProposeError::Unknown { has_key: true, .. } => {
                Failure::Refused
            }
            _ => Failure::Ended,
        }
    }
}

pub(super) struct Fence {
    pub(super) client: Client<Offsets>,
    pub(super) term: u64,
    /// A leader needs none.
    claim: Option<String>,
    next_number: AtomicU64,
    is_raised: AtomicBool,
    /// The log's last index, if nobody else writes.
    expected_end: AtomicU64,
}

impl Fence {
    /// A leader's `client` must be that of its turn.
    pub(super) async fn new(client: Client<Offsets>, term: u64, is_leader: bool) -> Result<Fence, Code> {
        let end = client.backlog(0, true).await.map_err(ended)?.end;
        Ok(Fence {
            client,
            term,
            claim: (!is_leader).then(|| format!("{CLAIM_PREFIX}{:016x}", runtime::random_u64())),
            next_number: AtomicU64::new(1),
            is_raised: AtomicBool::new(false),
            expected_end: AtomicU64::new(end.index()),
        })
    }

    /// Shuts out all earlier coordinators, unless the cluster refuses that. Call [`Fence::confirm`] before the next write.
    pub(super) async fn raise(&self) -> Result<(), Code> {
        if !self.is_raised.load(Ordering::Relaxed) {
            match self.replace_claims().await {
                Ok(()) => self.is_raised.store(true, Ordering::Relaxed),
                Err(Failure::Refused) => {}
                Err(Failure::Ended) => return Err(Code::NotCoordinator),
            }
        }
        Ok(())
    }

    /// Asks a majority whether this is still the only coordinator. Returns the identity of the log. No write may be running.
    pub(super) async fn confirm(&self) -> Result<u64, Code> {
        let end = self.client.backlog(0, true).await.map_err(ended)?.end;
        let term = self.client.replica_status().await.map_err(ended)?.term;
        if term != self.term || end.index() != self.expected_end.load(Ordering::Relaxed) {
            return Err(ended("the term has ended, or another coordinator has written"));
        }
        Ok(end.log())
    }

    /// Returns the command's reply. Nothing is written unless the fence is raised.
    pub(super) async fn propose(&self, command: Command) -> Result<bool, Failure> {
        if !self.is_raised.load(Ordering::Relaxed) {
            return Err(Failure::Refused);
        }
        let result = self.send(self.next_key(), command).await;
        if let Err(ProposeError::Unknown { .. }) = result {
            self.is_raised.store(false, Ordering::Relaxed);
        }
        Ok(result?)
    }

    async fn replace_claims(&self) -> Result<(), Failure> {
        // The own claim comes first. So of two stand-ins that start together, at least one sees the other.
        if !self.store_claim().await? {
            // A predecessor's claim may take the last room.
            self.revoke_others().await?;
            if !self.store_claim().await? {
                lovebird_core::throttled!(
                    warn,
                    "Kafka's clients can neither commit nor delete groups, because the room for offsets is full and their \
                     leader has no port: give all nodes --kafka"
                );
                return Err(Failure::Refused);
            }
        }
        self.revoke_others().await
    }

    /// Returns whether it had room.
    async fn store_claim(&self) -> Result<bool, ProposeError> {
        let Some(claim) = &self.claim else { return Ok(true) };
        // The gap also shuts out this stand-in's own commands whose outcome is unknown.
        self.next_number.fetch_add(KEYS_KEPT.into(), Ordering::Relaxed);
        self.send(self.next_key(), Command::Commit(claim.clone(), ByPartition::new())).await
    }

    async fn revoke_others(&self) -> Result<(), Failure> {
        let ids = Offsets::ids(&self.client, Read::Linearizable).await.ok_or(Failure::Ended)?;
        for id in ids.iter().filter(|id| is_claim(id) && Some(*id) != self.claim.as_ref()) {
            self.revoke(id).await?;
        }
        Ok(())
    }

    async fn revoke(&self, claim: &str) -> Result<bool, ProposeError> {
        // Full disks refuse this command, which has no effect, at once. One under another node's name would wait for its timeout.
        self.send(self.next_key(), Command::Delete(CLAIM_PREFIX.to_owned())).await?;
        let delete = || Command::Delete(claim.to_owned());
        let last = Key { name: claim.to_owned(), number: SEQUENCE_MAX };
        match self.send(Some(last), delete()).await {
            // The cluster refuses this name already.
            Err(ProposeError::Expired { .. }) => self.send(self.next_key(), delete()).await,
            result => result,
        }
    }

    fn next_key(&self) -> Option<Key> {
        Some(Key { name: self.claim.clone()?, number: self.next_number.fetch_add(1, Ordering::Relaxed) })
    }

    async fn send(&self, key: Option<Key>, command: Command) -> Result<bool, ProposeError> {
        let committed = match key {
            Some(key) => self.client.propose_as(&key, command).await?,
            None => self.client.propose(command).await?,
        };
        self.expected_end.fetch_add(1, Ordering::Relaxed);
        Ok(committed.reply)
    }
}

pub(super) fn ended(reason: impl std::fmt::Display) -> Code {
    tracing::debug!(%reason, "this node stops coordinating Kafka's consumer groups");
    Code::NotCoordinator
}
