//! Notices a service whose `make` hands out the live state, for example a clone of an `Arc<Mutex<_>>`. A replay would overwrite that state.
//!
//! The check runs before the first replay of a replica. It sees only a state that is shared as a whole.

use super::replay::{Replay, Source};
use crate::replica::digests::Hasher;
use crate::service::machine::Machine;
use crate::service::panics::contain;

/// The check applies at most this many records to make a replay differ from the live state.
const RECORDS_MAX: u64 = 256;

/// The live state is not hashed if its snapshot is larger than this, and than twice a new service's state.
const LARGE_BYTES: u64 = 1 << 20;

/// Whether a new service shares its state with `live`. Leaves that state as it was. `None` if the check can tell nothing yet.
pub(super) fn shares_state(source: &Source, live: &mut dyn Machine, version: u32) -> Option<bool> {
    let digest = |machine: &dyn Machine| Hasher::of_state(machine, version).map(|hasher| hasher.digest());
    let (bases, last) = (source.past.bases(), source.past.last_index());
    let base = *bases.iter().rfind(|base| base.index < last)?;
    let new = Hasher::of_state(&*Replay::initial(source).ok()?.machine, version)?;
    if bases.last()?.state_bytes > LARGE_BYTES.max(2 * u64::from(new.bytes)) || digest(live)? != new.digest()
    {
        return Some(false);
    }
    // The live state may only have returned to the initial one. So change a replay, and see whether the live state follows.
    let saved = contain(|| live.copy(version)).ok()?;
    if let Ok(mut replay) = Replay::begin(source, base) {
        let end = last.min(base.index + RECORDS_MAX);
        while digest(&*replay.machine) == Some(new.digest())
            && replay.index() < end
            && replay.step(source, |_| ()).is_ok()
        {}
    }
    let has_followed = digest(live).is_some_and(|now| now != new.digest());
    if has_followed {
        live.adopt(version, saved);
    }
    Some(has_followed)
}
