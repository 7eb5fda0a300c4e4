//! When the records of one cluster were caused and written, by the simulator's true clock. These times show whether a backup or a restore
//! point (a *point*) is one instant of that cluster's history.
//!
//! `ends` has the label of each group of a point, and its last log index. A group that is not listed has no record there.

use std::time::{Duration, SystemTime};

use crate::check::Broken;

/// The applied records, by the label of their group.
pub(crate) struct Instants(pub(crate) Vec<(String, Vec<Timed>)>);

/// A record, which was committed between its two true times.
#[derive(Clone, Copy)]
pub(crate) struct Timed {
    pub(crate) index: u64,
    pub(crate) log_time: SystemTime,
    /// When a client or a link could first send its command. `None` if that is not known.
    pub(crate) caused_at: Option<SystemTime>,
    /// When the first replica applied it. No client has its reply before that.
    pub(crate) written_at: SystemTime,
}

impl Instants {
    fn all(&self) -> impl Iterator<Item = &Timed> {
        self.0.iter().flat_map(|(_, records)| records)
    }

    /// The records that a point has (`is_within`), or those that it lacks.
    fn of_point<'a>(
        &'a self,
        ends: &'a [(String, u64)],
        is_within: bool,
    ) -> impl Iterator<Item = (&'a str, &'a Timed)> {
        self.0.iter().flat_map(move |(label, records)| {
            let end = ends.iter().find(|(known, _)| known == label).map_or(0, |(_, end)| *end);
            records.iter().filter(move |it| (it.index <= end) == is_within).map(move |it| (&**label, it))
        })
    }

    /// Whether a point has all records that were written before `time`.
    pub(crate) fn is_complete(&self, ends: &[(String, u64)], time: SystemTime) -> bool {
        self.of_point(ends, false).all(|(_, record)| record.written_at >= time)
    }

    /// Whether the records prove that log time was never far ahead of true time up to `time`.
    pub(crate) fn has_true_log_time(&self, time: SystemTime, tolerance: Duration) -> bool {
        self.0.iter().all(|(_, records)| records.iter().any(|it| it.caused_at > Some(time)))
            && self.all().all(|it| it.log_time <= it.written_at + tolerance)
    }

    /// Whether log time was far behind true time at any record.
    pub(crate) fn has_late_log_time(&self, tolerance: Duration) -> bool {
        self.all().any(|it| Some(it.log_time + tolerance) < it.caused_at)
    }

    /// Checks that the logs can have had these ends at one instant, which was not after `latest`.
    pub(crate) fn check(&self, ends: &[(String, u64)], latest: Option<SystemTime>) -> Result<(), Broken> {
        let caused =
            self.of_point(ends, true).filter_map(|(label, it)| Some((it.caused_at?, label, it.index)));
        let Some((caused_at, label, index)) = caused.max() else { return Ok(()) };
        let has = format!("it has record {index} of group {label}");
        if let Some((other, older)) = self.of_point(ends, false).find(|(_, it)| it.written_at <= caused_at) {
            let lacked = format!("the earlier record {} of group {other}", older.index);
            return Err(format!("it is not one instant: {has}, but not {lacked}").into());
        }
        match latest.and_then(|latest| caused_at.duration_since(latest).ok()) {
            Some(late) => Err(format!("{has}, whose cause came {late:?} after the point's time").into()),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(second)
    }

    /// The record of `a` is written at second 2. That of `b` is caused at this second, and written at second 4.
    fn logs(caused: u64) -> Instants {
        let record = |caused, written| Timed {
            index: 1,
            log_time: at(written),
            caused_at: Some(at(caused)),
            written_at: at(written),
        };
        Instants(vec![("a".to_owned(), vec![record(1, 2)]), ("b".to_owned(), vec![record(caused, 4)])])
    }

    fn ends(a: u64, b: u64) -> [(String, u64); 2] {
        [("a".to_owned(), a), ("b".to_owned(), b)]
    }

    #[test]
    fn a_point_has_each_record_that_was_written_before_the_cause_of_another() {
        assert!(logs(3).check(&ends(1, 0), None).is_ok());
        assert!(logs(3).check(&ends(0, 1), None).is_err());
        assert!(logs(1).check(&ends(0, 1), None).is_ok(), "these two records were on their way together");
    }

    #[test]
    fn a_point_has_all_that_came_before_it_and_nothing_that_came_after_it() {
        assert!(logs(3).check(&ends(1, 1), Some(at(4))).is_ok());
        assert!(logs(3).check(&ends(1, 1), Some(at(2))).is_err());
        assert!(logs(3).is_complete(&ends(1, 0), at(4)));
        assert!(!logs(3).is_complete(&ends(1, 0), at(5)));
    }
}
