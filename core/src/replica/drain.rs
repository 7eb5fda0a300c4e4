//! Tells how far a replica's group is [drained](crate::format::drain).

use super::{Replica, lock};
use crate::format::drain::{Drain, RETIRED, Stage, VACATED};
use crate::format::identity::ClusterId;

impl Replica {
    pub(crate) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The drain after the last applied entry.
    pub(crate) fn drain(&self) -> Drain {
        *lock(&self.applying.drain)
    }

    pub(crate) fn stage(&self) -> Stage {
        self.drain().stage_in(self.cluster)
    }

    /// Says why the state must not be read, if it is out of date for good.
    pub(crate) fn reason_not_to_read(&self) -> Option<&'static str> {
        let drain = self.drain();
        if drain.is_vacated {
            return Some(VACATED);
        }
        (drain.stage_in(self.cluster) == Stage::Retired).then_some(RETIRED)
    }
}
