//! Versions of the rules by which replicas apply the log.
//!
//! A replay of a log must always give the same state, even with a newer build. But a new build may add commands to a service, change the
//! effect of old commands, or correct the rules of this library. So the log itself says which version of the rules to use. A *version
//! entry* in the log sets the version for all entries after it.
//!
//! - Each build supports all versions up to its newest ([`Versions::supported`]).
//! - The leader asks every member which versions it supports. Once all members support a newer version, the leader writes a version entry.
//!   Until then, all nodes follow the old rules, and you can go back to the old build.
//! - A new further group begins with the library's version and the hold of the first group, even while a member is down.
//! - `context.version()` tells the service which version of its rules applies to the current command. The leader refuses commands that need
//!   a later version ([`crate::service::state_machine::StateMachine::version_needed`]).
//! - An operator can set a *hold*, which keeps the versions from rising. So a rollback stays possible after all nodes run the new build.
//! - If a node reads a version entry that it does not support, it stops with an error that asks for an upgrade. A new member must support
//!   the versions in force.
//!
//! # Versions of the library
//!
//! | version | new rules |
//! |---:|---|
//! | 0 | the rules of release 0.1, which wrote no version entries |
//! | 1 | a replica that cannot decode a committed command stops (in version 0, it skips the command); the cluster never removes a session before the session expires; each new leader uses new session ids ([`crate::session`]); a membership entry lists the members that were replaced |
//! | 2 | the log may contain wakes; version entries and snapshots may contain a [`VersionEntry::hold`] |
//! | 3 | records may belong to links, and snapshots have the cursors of the links |
//! | 4 | records may have a plain or timed key, an expired name continues above its last number, and snapshots have both |
//! | 5 | the directory may have deleted names |
//! | 6 | records may be skipped; the budgets for keys and replies may be raised; the SQL layer has stricter rules |
//! | 7 | a group may be drained |
//! | 8 | each leader's records have a seed of their own |
//! | 9 | records may have notes; keys age by seen time, have no fixed budget, and may leave early; old verdicts of skips are forgotten; SQL's patterns keep the time limit |
//! | 10 | an entry may have many wakes; a wake may be skipped, and the next one then sets its timer aside |
//!
//! The library's version also decides which formats a node writes to its log, to its snapshots and to other nodes. A node writes a new
//! format only when its version is in force. Until then, an older build can read everything that a newer build has written.

use serde::{Deserialize, Serialize};

use crate::format::codec::{Bincode, Codec, CodecError};
use crate::planted::{self, Bug};

/// The newest version of the library's own rules. Each group switches to it as soon as all members support it, unless a hold is set.
pub const LIBRARY_VERSION: u32 = 10;

/// The version that links need.
pub const LINKS_VERSION: u32 = 3;

/// The version that plain and timed keys need.
pub(crate) const KEYS_VERSION: u32 = 4;

/// The version that the directory's group needs to delete a name.
pub(crate) const DELETION_VERSION: u32 = 5;

/// The version that skipped records, raised budgets and the stricter rules for SQL need.
#[doc(hidden)]
pub const SURVIVAL_VERSION: u32 = 6;

/// The version that a [drain](super::drain) needs.
pub const DRAIN_VERSION: u32 = 7;

/// The version from which the seed of a record depends on its leader. New records then never get the random numbers of lost ones.
#[doc(hidden)]
pub const FORK_VERSION: u32 = 8;

/// The version from which neither keys, nor the verdicts of skips, nor the work of one SQL function grow without a bound.
#[doc(hidden)]
pub const BOUNDS_VERSION: u32 = 9;

/// The version that many wakes in one entry need, and the skip of a wake.
#[doc(hidden)]
pub const WAKES_VERSION: u32 = 10;

/// The version of the library's rules, and the version of the service's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Versions {
    /// Version of this library's rules.
    pub library: u32,
    /// Version of the service's rules: [`crate::service::state_machine::StateMachine::VERSION`].
    pub service: u32,
}

/// The versions of a log without a version entry.
impl Default for Versions {
    fn default() -> Self {
        Versions { library: 0, service: 1 }
    }
}

impl Versions {
    /// The newest versions that this build supports. `service` is the newest version of the service's rules.
    pub fn supported(service: u32) -> Self {
        Versions { library: LIBRARY_VERSION, service }
    }

    /// Whether a node that supports these versions also supports `others`.
    pub fn supports(self, others: Versions) -> bool {
        self.library >= others.library && self.service >= others.service
    }

    /// Whether these versions allow a membership entry to list the replaced members ([`crate::format::identity::Membership::replaces`]).
    pub(crate) fn record_replacements(self) -> bool {
        self.library >= 1
    }

    /// Whether these versions allow wakes in the log.
    pub fn allow_wakes(self) -> bool {
        self.library >= 2
    }

    /// Whether these versions allow a [`VersionEntry::hold`].
    pub fn allow_hold(self) -> bool {
        self.library >= 2
    }

    /// Whether these versions allow the commands of links.
    pub(crate) fn allow_links(self) -> bool {
        self.library >= LINKS_VERSION
    }

    /// Whether these versions allow plain and timed keys.
    pub(crate) fn allow_once_keys(self) -> bool {
        self.library >= KEYS_VERSION
    }

    /// Whether these versions allow other budgets for keys than the default.
    pub(crate) fn allow_key_budgets(self) -> bool {
        self.library >= SURVIVAL_VERSION
    }

    /// Whether these versions allow [notes](super::note), and let keys [age](crate::session) by seen time and leave early.
    pub(crate) fn allow_notes(self) -> bool {
        self.library >= BOUNDS_VERSION
    }

    /// Whether these versions allow many wakes in one entry, and the skip of a wake.
    pub(crate) fn allow_single_timers(self) -> bool {
        self.library >= WAKES_VERSION
    }

    /// The newest versions that two nodes have in common. One node supports `self`, and the other node supports `others`.
    pub fn common(self, others: Versions) -> Versions {
        Versions { library: self.library.min(others.library), service: self.service.min(others.service) }
    }

    /// The later of the two library versions, and the later of the two service versions.
    pub fn latest(self, others: Versions) -> Versions {
        Versions { library: self.library.max(others.library), service: self.service.max(others.service) }
    }
}

/// The body of a version entry. Its versions apply to all entries after the version entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionEntry {
    /// The versions.
    pub versions: Versions,
    /// The leader draws this random number for the first version entry. It distinguishes clusters that have the same name and the same
    /// members. Before the first version entry, this field is 0.
    pub cluster_key: u64,
    /// The highest version of the service that an operator allows. During a hold, the library's version does not rise either. The
    /// encoding has this field at its end, and only if there is a hold.
    #[serde(skip)]
    pub hold: Option<u32>,
}

impl VersionEntry {
    /// Encodes the body of a version entry.
    pub fn encode(&self) -> Vec<u8> {
        let encoded = match self.hold {
            Some(hold) => Bincode::encode(&(self, hold)),
            None => Bincode::encode(self),
        };
        encoded.expect("a version entry is plain data")
    }

    /// Decodes the result of [`VersionEntry::encode`].
    pub fn decode(body: &[u8]) -> Result<Self, CodecError> {
        super::restored::decode_marked(body, Self::decode_fields)
    }

    fn decode_fields(body: &[u8]) -> Result<Self, CodecError> {
        Bincode::decode(body).or_else(|_| {
            Bincode::decode(body).map(|(entry, hold)| VersionEntry { hold: Some(hold), ..entry })
        })
    }

    /// Whether the log has no version entry.
    pub(crate) fn is_missing(&self) -> bool {
        *self == VersionEntry::default()
    }

    /// The versions that may come into force if all members support `supported`. They are never lower than the present ones.
    pub(crate) fn raised_to(&self, supported: Versions) -> Versions {
        let hold = self.hold.filter(|_| !planted::is(Bug::IgnoreHold));
        let limit = hold.map_or(supported, |service| Versions { service, ..self.versions });
        self.versions.latest(supported.common(limit))
    }

    /// Returns this entry with another hold. `None` releases the hold.
    ///
    /// # Errors
    /// Returns a sentence for the operator if the hold is not possible.
    pub(crate) fn with_hold(self, hold: Option<u32>) -> Result<Self, String> {
        let in_force = self.versions.service;
        match hold {
            Some(_) if !self.versions.allow_hold() => Err(NO_HOLD_YET.to_owned()),
            Some(version) if version < in_force => Err(format!(
                "version {in_force} is already in force, and a cluster cannot go back to version {version}"
            )),
            hold => Ok(VersionEntry { hold, ..self }),
        }
    }
}

/// Says why a cluster cannot store a hold; see [`Versions::allow_hold`].
const NO_HOLD_YET: &str = "a hold needs version 2 of Lovebird's rules, which not every member supports yet: \
                               to keep the way back open, leave one node on the old build";

/// Says how an operator gets a group to a version of the library's rules that a request needs.
pub(crate) const WAY_TO_VERSION: &str = "a group switches when its leader runs this release, all its members answer and support \
                                         the version, and no hold is set: see `lovebird versions --all`";

/// Says why a node cannot follow a log. The node supports `supported`, and the log needs `needed`. Returns `None` if the node can follow
/// the log.
pub(crate) fn unsupported_reason(supported: Versions, needed: Versions) -> Option<String> {
    if needed.library > supported.library {
        return Some(format!(
            "the log needs version {} of Lovebird's rules, and this build supports {}",
            needed.library, supported.library
        ));
    }
    (needed.service > supported.service).then(|| {
        format!(
            "the log needs version {} of the service, and this build supports {}",
            needed.service, supported.service
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(library: u32, service: u32, hold: Option<u32>) -> VersionEntry {
        VersionEntry { versions: Versions { library, service }, cluster_key: 7, hold }
    }

    #[test]
    fn a_hold_limits_the_service_and_freezes_the_library() {
        let newest = Versions { library: 3, service: 5 };
        assert_eq!(entry(2, 1, None).raised_to(newest), newest);
        assert_eq!(entry(2, 1, Some(1)).raised_to(newest), Versions { library: 2, service: 1 });
        assert_eq!(entry(2, 1, Some(4)).raised_to(newest), Versions { library: 2, service: 4 });
        assert_eq!(entry(2, 1, Some(9)).raised_to(newest), Versions { library: 2, service: 5 });
        assert_eq!(entry(2, 4, None).raised_to(Versions::default()), Versions { library: 2, service: 4 });
    }

    #[test]
    fn a_hold_cannot_go_back_and_needs_builds_that_can_read_it() {
        assert_eq!(entry(2, 3, None).with_hold(Some(3)), Ok(entry(2, 3, Some(3))));
        assert_eq!(entry(2, 3, Some(3)).with_hold(None), Ok(entry(2, 3, None)));
        assert!(entry(2, 3, None).with_hold(Some(2)).is_err());
        assert!(entry(1, 3, None).with_hold(Some(3)).is_err());
    }

    #[test]
    fn a_hold_follows_the_bytes_that_older_builds_know() {
        for (entry, bytes) in [(entry(1, 3, None), &[1, 3, 7][..]), (entry(2, 3, Some(4)), &[2, 3, 7, 4])] {
            assert_eq!(entry.encode(), bytes);
            assert_eq!(VersionEntry::decode(bytes).unwrap(), entry);
        }
    }
}
