//! A binary search for the largest batch that a destination takes.

/// The search ends when it has found the size to within this fraction.
const PRECISION: usize = 16;

/// From then on, the refused size is tried again now and then: at the latest after this many batches.
const PROBE_INTERVAL_MAX: u32 = 64;

#[derive(Default)]
pub(super) struct SizeSearch {
    /// The largest number of records that is believed to pass.
    accepted: usize,
    ceiling: Option<Ceiling>,
}

struct Ceiling {
    /// The smallest number of records that was refused.
    records: usize,
    /// The batches that have passed since then.
    passed: u32,
    probe_interval: u32,
}

impl SizeSearch {
    pub(super) fn limit(&self) -> Option<usize> {
        let ceiling = self.ceiling.as_ref()?;
        Some(if ceiling.records - self.accepted > 1.max(self.accepted / PRECISION) {
            self.accepted.midpoint(ceiling.records)
        } else if ceiling.passed >= ceiling.probe_interval {
            ceiling.records
        } else {
            self.accepted
        })
    }

    pub(super) fn has_accepted(&self, records: usize) -> bool {
        records <= self.accepted
    }

    pub(super) fn accepted(&mut self, records: usize) {
        self.accepted = self.accepted.max(records);
        self.ceiling.take_if(|ceiling| records >= ceiling.records);
        if let Some(ceiling) = &mut self.ceiling {
            ceiling.passed = ceiling.passed.saturating_add(1);
        }
    }

    /// `records` must be at least 2.
    pub(super) fn refused(&mut self, records: usize) {
        // The records have grown, or the destination's limit has shrunk.
        if self.has_accepted(records) {
            self.accepted = records / 2;
        }
        let confirmed = self.ceiling.take().filter(|ceiling| ceiling.records == records);
        let probe_interval =
            confirmed.map_or(4, |ceiling| PROBE_INTERVAL_MAX.min(4 * ceiling.probe_interval));
        self.ceiling = Some(Ceiling { records, passed: 0, probe_interval });
    }
}
