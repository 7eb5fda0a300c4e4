//! Names versions in reports. The wrapper has one version more than the user's service, for a command of the
//! simulator. The user does not know that version, so no report shows its number.

use std::cell::Cell;
use std::fmt;

thread_local! {
    /// The newest version of the user's service. Each run has a thread of its own.
    static NEWEST: Cell<u32> = const { Cell::new(u32::MAX) };
}

pub(super) fn set_newest(version: u32) {
    NEWEST.set(version);
}

/// The version that the user's service sees while `version` is in force.
pub(super) fn of_user(version: u32) -> u32 {
    version.min(NEWEST.get())
}

/// Shows a version in a report that must tell the simulator's version from the user's newest one.
pub(crate) struct Version(pub(crate) u32);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = of_user(self.0);
        let addition = if shown < self.0 { " plus the simulator's own command" } else { "" };
        write!(f, "version {shown}{addition}")
    }
}
