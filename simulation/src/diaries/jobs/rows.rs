//! The acknowledged writes to the table, and the checks of all who have read it. `None` stands for no row.

use std::collections::BTreeMap;

use lovebird_feeds::table::Row;

use super::setup::PageChange;
use crate::mixed::scene::Broken;

/// By page and log index. Each page begins without a row, at index 0.
#[derive(Clone, Default)]
pub(super) struct Writes(BTreeMap<String, BTreeMap<u64, Write>>);

#[derive(Clone, Copy, Debug, Default)]
struct Write {
    expected: Option<u64>,
    new: Option<u64>,
}

/// What one reader of the changelog has got, by page.
#[derive(Default)]
pub(super) struct Reading {
    values: BTreeMap<String, Vec<Option<u64>>>,
    /// What was acknowledged before it began.
    earlier: Writes,
    /// The number of values when it first said that it has caught up.
    caught_up: Option<BTreeMap<String, usize>>,
    pub(super) is_abandoned: bool,
}

impl Reading {
    pub(super) fn after(earlier: &Writes) -> Reading {
        Reading { earlier: earlier.clone(), ..Reading::default() }
    }

    pub(super) fn take(&mut self, changes: Vec<PageChange>, is_caught_up: bool) {
        changes.into_iter().for_each(|change| self.values.entry(change.key).or_default().push(change.value));
        if is_caught_up && self.caught_up.is_none() {
            self.caught_up =
                Some(self.values.iter().map(|(page, values)| (page.clone(), values.len())).collect());
        }
    }
}

impl Writes {
    pub(super) fn note(&mut self, page: &str, index: u64, expected: Option<u64>, new: Option<u64>) {
        let writes = self.0.entry(page.to_owned()).or_insert_with(|| [(0, Write::default())].into());
        let other = writes.insert(index, Write { expected, new });
        assert!(other.is_none(), "two writes of {page} were acknowledged as record {index}");
    }

    pub(super) fn version(&self, page: &str) -> u64 {
        self.0.get(page).and_then(|writes| writes.keys().next_back().copied()).unwrap_or(0)
    }

    pub(super) fn value(&self, page: &str) -> Option<u64> {
        self.0.get(page)?.values().next_back()?.new
    }

    /// Whether a page has had this value at the log index `since` of a write, or later.
    pub(super) fn has_had(&self, page: &str, since: u64, value: Option<u64>) -> bool {
        self.0
            .get(page)
            .map_or(value.is_none(), |writes| writes.range(since..).any(|(_, write)| write.new == value))
    }

    pub(super) fn check_table(&self, rows: &[Row<String, u64>]) -> Result<(), Broken> {
        for (page, writes) in &self.0 {
            if writes.values().zip(writes.values().skip(1)).any(|(one, next)| next.expected != one.new) {
                return Err(format!("a compare-and-set of {page} was lost: {writes:?}").into());
            }
        }
        let expected: Vec<_> =
            self.0.keys().filter_map(|page| Some((page, self.value(page)?, self.version(page)))).collect();
        if !rows.iter().map(|row| (&row.key, row.value, row.version)).eq(expected.iter().copied()) {
            return Err(format!("the table has {rows:?}, not {expected:?}").into());
        }
        Ok(())
    }

    /// A reader's values of a page must be those of consecutive writes. Unless it was abandoned, they must reach the last write.
    pub(super) fn check_reading(&self, reading: &Reading) -> Result<(), Broken> {
        for (page, writes) in &self.0 {
            let (indexes, all): (Vec<u64>, Vec<_>) =
                writes.iter().map(|(index, write)| (*index, write.new)).unzip();
            let got = reading.values.get(page).map_or(&[][..], Vec::as_slice);
            let fits = |start: usize| {
                // Whether the reader's copy is right after `count` values, and has the write at `index`.
                let has = |count: usize, index: u64| {
                    indexes[start + count - 1] >= index && (count > 0 || all[start - 1].is_none())
                };
                let caught_up =
                    reading.caught_up.as_ref().map(|counts| counts.get(page).copied().unwrap_or(0));
                all[start..].starts_with(got)
                    && caught_up.is_none_or(|count| has(count, reading.earlier.version(page)))
                    && (reading.is_abandoned || has(got.len(), self.version(page)))
            };
            if !(1..=all.len()).any(fits) {
                return Err(format!("has got {got:?} for {page}, whose values were {all:?}").into());
            }
        }
        Ok(())
    }
}
