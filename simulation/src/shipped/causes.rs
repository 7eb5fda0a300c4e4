//! Notes when each record was caused and written, for the checks of backups and restore points.
//!
//! Commands carry no ids. So a record counts as caused when any client or link first had a proposal with its value. That
//! is exact if no two commands are equal, and otherwise never too late.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use lovebird_core::service::outline::Outline;

use super::recording::{Record, RecordedGroup, Recording};
use super::verdict::value_of;
use crate::lock;
use crate::mixed::instants::{Instants, Timed};
use crate::world::true_time;

/// The true time at which each value was first proposed, by the name of its service. `None` in a run that does not need these times.
pub(super) struct Causes(Option<Mutex<BTreeMap<(String, Outline), SystemTime>>>);

impl Causes {
    pub(super) fn new(is_needed: bool) -> Causes {
        Causes(is_needed.then(Mutex::default))
    }

    pub(super) fn on_proposal(&self, group: &RecordedGroup, proposal: &[u8]) {
        if self.0.is_some() {
            self.on_value(group, value_of(group.family.types.proposal, proposal));
        }
    }

    pub(super) fn on_value(&self, group: &RecordedGroup, value: Outline) {
        if let Some(times) = &self.0 {
            lock(times).entry((group.family.name.clone(), value)).or_insert_with(true_time);
        }
    }

    /// The first replica has applied this record.
    pub(super) fn on_written(&self, group: &RecordedGroup, index: u64) {
        let Some(times) = &self.0 else { return };
        let mut history = group.history();
        let proposal = history.record(index).and_then(|record| history.proposal_of(record));
        let value = proposal.map(|proposal| value_of(group.family.types.proposal, proposal));
        if let Some(record) = history.record_mut(index) {
            record.caused_at =
                value.and_then(|value| lock(times).get(&(group.family.name.clone(), value)).copied());
            record.written_at = Some(true_time());
        }
    }
}

impl Recording {
    pub(super) fn instants(&self) -> Instants {
        let timed = |Record { place, caused_at, written_at, .. }: &Record| {
            let log_time = SystemTime::UNIX_EPOCH + Duration::from_nanos(place.time_ns);
            Some(Timed { index: place.index, log_time, caused_at: *caused_at, written_at: (*written_at)? })
        };
        let of_group = |group: &RecordedGroup| {
            (group.label_in_backup(), group.history().records.iter().filter_map(timed).collect())
        };
        Instants(self.groups.iter().map(of_group).collect())
    }
}
