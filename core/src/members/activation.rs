//! Puts the newest versions into force that every member supports ([`crate::format::versions`]).
//!
//! 1. The leader asks all members which versions they support.
//! 2. It takes the permit for changes, and checks that the membership is still the one that it has asked.
//! 3. If a store must migrate, it holds the commands, and tries the migration.
//! 4. It writes the version entry.
//!
//! An upgrade makes all further groups of a node due at the same moment, and each entry wakes the replicas of its group. So they take turns.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

use super::changer::Changer;
use super::version_upgrade::{UPGRADE_DESCRIPTION, VersionChange};
use crate::format::identity::{Membership, RaftId};
use crate::format::versions::{VersionEntry, Versions};
use crate::planted::{self, Bug};
use crate::ports::runtime::{self, Instant, join_all};

/// Timeout for a member to say which versions it supports.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of further groups that a node switches at the same time.
pub(crate) const ACTIVATIONS_AT_ONCE: usize = 16;

/// A group keeps its turn for this time after its entry. Its replicas need about as long to fall asleep again.
const TURN_TIME: Duration = Duration::from_millis(200);

/// A new group waits this long for a member that seems to run. Then it begins without that member's answer.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the version entry with which a further group may begin, without the answers of its members.
pub(crate) type Inheritance = Box<dyn Fn() -> BoxFuture<'static, VersionEntry> + Send + Sync>;

/// What the leader of a further group needs to switch its versions.
pub(crate) struct FurtherGroup {
    /// Shared by all groups of the node.
    turns: Arc<Semaphore>,
    inheritance: Inheritance,
    /// When this replica first led its group without a version entry.
    first_attempt: OnceLock<Instant>,
}

impl FurtherGroup {
    pub(crate) fn new(turns: Arc<Semaphore>, inheritance: Inheritance) -> Self {
        FurtherGroup { turns, inheritance, first_attempt: OnceLock::new() }
    }
}

/// What must happen before another attempt is worthwhile.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextAttempt {
    /// A member must restart, or the log must change. Both wake a sleeping group.
    AfterNews,
    /// Only time must pass.
    Soon,
}

impl Changer {
    /// Makes one attempt. The leader calls this regularly.
    pub(crate) async fn activate_versions(&self) -> NextAttempt {
        let entry = self.replica.version_entry();
        if entry.raised_to(self.replica.supported()) == entry.versions {
            return NextAttempt::AfterNews;
        }
        match &self.further {
            None => self.raise_versions(entry, ()).await,
            Some(further) if entry.is_missing() => self.begin_versions(further).await,
            Some(_) if !self.all_seem_up() => NextAttempt::AfterNews,
            Some(further) => {
                match runtime::timeout(self.election, further.turns.clone().acquire_owned()).await {
                    Ok(turn) => self.raise_versions(entry, turn).await,
                    Err(_) => NextAttempt::Soon,
                }
            }
        }
    }

    /// Writes the first version entry of a further group. Its commands wait for that, so it takes no turn.
    async fn begin_versions(&self, further: &FurtherGroup) -> NextAttempt {
        let begun = *further.first_attempt.get_or_init(Instant::now);
        let inherited = (further.inheritance)().await;
        if self.all_seem_up() {
            self.raise_versions(inherited, ()).await;
        }
        let may_wait = self.all_seem_up() && begun.until(Instant::now()) < FIRST_ANSWER_TIMEOUT;
        if self.replica.version_entry().is_missing() && !may_wait {
            crate::sometimes!("a new group begins with the version of the first group");
            // The next attempt shows the outcome.
            drop(self.write_version_entry(VersionChange::Begin(inherited)).await);
        }
        NextAttempt::Soon
    }

    /// Takes the steps in the module's documentation, from the versions and the hold in `entry`. Keeps `turn` while the group is awake
    /// for the switch.
    async fn raise_versions(&self, entry: VersionEntry, turn: impl Send + 'static) -> NextAttempt {
        if !self.is_idle() {
            return NextAttempt::Soon;
        }
        let Ok((version, members)) = self.latest_membership().await else { return NextAttempt::Soon };
        if members.is_joint() {
            return NextAttempt::Soon;
        }
        let Some(common) = self.supported_by_all(&members).await else { return NextAttempt::Soon };
        // The entry names no later version than the one that is tried, even if a hold ends meanwhile.
        let versions = entry.raised_to(common);
        let change = match self.replica.version_entry() {
            present if present.is_missing() => VersionChange::Begin(VersionEntry { versions, ..entry }),
            present if present.raised_to(versions) == present.versions => return NextAttempt::AfterNews,
            _ => VersionChange::Raise(versions),
        };

        // A trial may take minutes, and must not hold up the groups that need none.
        let needs_trial = self.replica.needs_trial(versions.service);
        let turn = (!needs_trial).then_some(turn);
        if needs_trial && !self.migrations.is_due(&self.replica, versions.service).await {
            return NextAttempt::AfterNews;
        }
        let Ok(_permit) = self.acquire_permit(UPGRADE_DESCRIPTION) else { return NextAttempt::Soon };
        if !matches!(self.latest_membership().await, Ok((still, _)) if still == version) {
            return NextAttempt::Soon;
        }
        let _hold = needs_trial.then(|| self.version_upgrade.hold_commands());
        if needs_trial && !self.migration_passes(&members, versions).await {
            return NextAttempt::AfterNews;
        }

        let written = self.write_version_entry(change).await;
        runtime::spawn(async move {
            runtime::sleep(TURN_TIME).await;
            drop(turn);
        });
        if let Err(refusal) = written {
            crate::sometimes!("a version entry does not get into the log, and is tried again");
            tracing::debug!(reason = refusal.reason, "cannot put newer versions into force yet");
        }
        NextAttempt::Soon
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

    fn all_seem_up(&self) -> bool {
        self.consensus.membership().members.keys().all(|id| self.peers.seems_up(*id))
    }

    /// The newest versions that all members support. Returns `None` if a member does not answer.
    async fn supported_by_all(&self, members: &Membership) -> Option<Versions> {
        let own = self.replica.supported();
        if planted::is(Bug::RaiseEarly) {
            return Some(own);
        }
        let ask =
            |id: RaftId| async move { Some(self.peers.greet(id, members, REPLY_TIMEOUT).await?.versions) };
        let others = members.members.keys().copied().filter(|id| *id != self.peers.local());
        let answers: Option<Vec<Versions>> = join_all(others.map(ask)).await.into_iter().collect();
        Some(answers?.into_iter().fold(own, Versions::common))
    }
}
