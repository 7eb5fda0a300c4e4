//! The versions with which a new further group begins.
//!
//! All members of a further group are members of the first group, so they support its version of the library's rules. And a hold of the
//! first group promises that the old build can still start. So a new group takes over both.

use std::sync::Arc;

use super::directory::LocalDirectory;
use crate::format::directory::Directory;
use crate::format::identity::GroupId;
use crate::format::versions::{VersionEntry, Versions};
use crate::instance::Instance;
use crate::members::activation::Inheritance;

/// `own_service` is the newest version of the group's service that this build supports.
pub(super) fn of(
    group: GroupId,
    own_service: u32,
    first: Arc<Instance>,
    local: Arc<LocalDirectory>,
) -> Inheritance {
    Box::new(move || {
        let first = first.clone();
        let local = local.clone();
        Box::pin(async move {
            // The hold may have been set a moment ago. A first group without a quorum cannot have a newer one for long.
            drop(first.catch_up(first.changer.election).await);
            let VersionEntry { versions, hold, .. } = first.replica.version_entry();
            VersionEntry {
                versions: Versions { library: versions.library, ..Versions::default() },
                hold: hold.map(|_| in_force_elsewhere(&local.get(), group).unwrap_or(own_service)),
                ..VersionEntry::default()
            }
        })
    })
}

/// The newest version that any group with the same state machine has in force. The old build supports it, if it has this machine at all.
fn in_force_elsewhere(directory: &Directory, group: GroupId) -> Option<u32> {
    let (_, own) = directory.name_of(group)?;
    let names = directory.live_names().filter(|(_, name)| name.machine == own.machine);
    let placements = names.flat_map(|(_, name)| directory.placements.range(name.groups()));
    let reported =
        placements.map(|(_, placement)| placement.versions).filter(|versions| versions.allow_hold());
    reported.map(|versions| versions.service).max()
}
