//! Tells how far a replica's group is [drained](crate::format::drain).

use std::time::Duration;

use super::{Replica, lock};
use crate::format::drain::{DRAINED, Drain, RETIRED, Stage, VACATED};
use crate::format::identity::ClusterId;
use crate::monitoring::metrics;

const ALARM: &str = "reshape";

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

    /// Tells operators of a stop. Only the first group does so, because it gets each order before the others.
    pub(crate) fn report_stage(&self) {
        let (stage, telemetry) = (self.stage(), self.telemetry());
        telemetry.labels.gauge(metrics::RESHAPE_STAGE).set(stage as u8);
        match stage {
            Stage::Open => telemetry.end_alarm(ALARM),
            Stage::Draining | Stage::Frozen => {
                telemetry.raise_alarm(ALARM, DRAINED.to_owned(), Duration::MAX)
            }
            Stage::Retired => telemetry.raise_alarm(ALARM, RETIRED.to_owned(), Duration::MAX),
        }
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
