//! Computes from the topic's records what the job must emit, and compares the output with that.

use std::collections::{BTreeMap, BTreeSet};

use lovebird_core::client::subscription::Logged;

use super::rows::Writes;
use super::setup::Shape;
use super::tally::{Click, Fact, Output, WINDOW_MS, millis_of};
use crate::mixed::scene::Broken;

pub(super) struct Model {
    /// By the id of the click.
    records: BTreeMap<u64, Record>,
    /// The windows up to here must close, and no later ones.
    watermark_ms: u64,
    has_idle_sources: bool,
}

#[derive(Debug)]
struct Record {
    click: Click,
    group: usize,
    index: u64,
    window_end_ms: u64,
    /// Whether its own log makes it late.
    is_late: bool,
}

/// How far some output has come in each source group, and in event time.
#[derive(Clone, Debug, Default)]
struct Cut {
    indexes: BTreeMap<usize, u64>,
    window_end_ms: u64,
}

/// Output in which nothing is wrong so far.
pub(super) struct Checked<'a> {
    model: &'a Model,
    ids: BTreeSet<u64>,
    /// The log index of each page's last click.
    last: BTreeMap<String, u64>,
    /// The clicks that wait for their window, by its end and its page.
    open: BTreeMap<(u64, String), Vec<u64>>,
    closed: BTreeSet<(u64, String)>,
    reached: Cut,
    /// `reached` at the last change of the version.
    cut: Cut,
    covered: Vec<&'static str>,
}

impl Model {
    pub(super) fn new(logs: Vec<Vec<Logged<Click>>>, shape: &Shape) -> Model {
        let (mut records, mut lowest_ms) = (BTreeMap::new(), u64::MAX);
        for (group, log) in logs.into_iter().enumerate() {
            let mut watermark_ms = 0;
            for Logged { index, time, command: click, .. } in log {
                watermark_ms = watermark_ms.max(click.time_ms.min(millis_of(time)) - shape.lateness_ms);
                let window_end_ms = (click.time_ms / WINDOW_MS + 1) * WINDOW_MS;
                let is_late = window_end_ms <= watermark_ms;
                records.insert(click.id, Record { click, group, index, window_end_ms, is_late });
            }
            lowest_ms = lowest_ms.min(watermark_ms);
        }
        let has_idle_sources = shape.idle_after.is_some();
        Model { records, watermark_ms: if has_idle_sources { u64::MAX } else { lowest_ms }, has_idle_sources }
    }

    /// `outputs` are in the order of their arrival.
    pub(super) fn check(&self, outputs: &[Output], writes: &Writes) -> Result<Checked<'_>, Broken> {
        let (ids, last, open, closed, reached, cut, covered) = Default::default();
        let (mut checked, mut version) =
            (Checked { model: self, ids, last, open, closed, reached, cut, covered }, 1);
        for output in outputs {
            if std::mem::replace(&mut version, output.version) != output.version {
                checked.cut = checked.reached.clone();
                checked.covered.push("changes of the version in the output");
            }
            let taken = match &output.fact {
                Fact::Click { id, row, is_late } => checked.take_click(*id, *row, *is_late, writes),
                Fact::Window { end_ms, ids } => checked.take_window(&output.page, *end_ms, ids),
            };
            checked.covered.push(taken.map_err(|wrong| format!("{output:?} {wrong}"))?);
        }
        Ok(checked)
    }
}

impl Checked<'_> {
    fn take_click(
        &mut self,
        id: u64,
        row: Option<u64>,
        is_late: bool,
        writes: &Writes,
    ) -> Result<&'static str, Broken> {
        let record = self.model.records.get(&id).ok_or("is not in the topic")?;
        let Record { click: Click { page, row_version, .. }, group, index, window_end_ms, .. } = record;
        if !self.ids.insert(id) {
            return Err("comes twice".into());
        }
        if self.last.insert(page.clone(), *index) > Some(*index) || self.cut.indexes.get(group) > Some(index)
        {
            return Err(format!("comes after a later click: it is {record:?}, after {:?}", self.cut).into());
        }
        if !writes.has_had(page, *row_version, row) {
            return Err(format!("has an outdated row: it is {record:?}").into());
        }
        let reached = self.reached.indexes.entry(*group).or_default();
        *reached = *index.max(reached);
        match (is_late, record.is_late) {
            (false, false) => {
                self.open.entry((*window_end_ms, page.clone())).or_default().push(id);
                Ok("clicks in time")
            }
            (true, true) => Ok("late clicks"),
            (true, false) if self.model.has_idle_sources => Ok("late clicks of idle sources"),
            _ => Err(format!("differs from {record:?}").into()),
        }
    }

    fn take_window(&mut self, page: &str, end_ms: u64, ids: &[u64]) -> Result<&'static str, Broken> {
        let window = (end_ms, page.to_owned());
        let expected = self.open.remove(&window).unwrap_or_default();
        self.reached.window_end_ms = self.reached.window_end_ms.max(end_ms);
        if !self.closed.insert(window) {
            Err("comes twice".into())
        } else if ids != expected {
            Err(format!("should have the clicks {expected:?}").into())
        } else if end_ms <= self.cut.window_end_ms {
            Err(format!("comes after another version has reached {:?}", self.cut).into())
        } else if end_ms > self.model.watermark_ms {
            Err(format!("is beyond the watermark {}", self.model.watermark_ms).into())
        } else {
            Ok("windows")
        }
    }

    /// Returns the kind of each output, for the summary.
    pub(super) fn if_complete(self) -> Result<Vec<&'static str>, Broken> {
        if let Some(record) = self.model.records.values().find(|record| !self.ids.contains(&record.click.id))
        {
            return Err(format!("the output lacks {record:?}").into());
        }
        match self.open.iter().find(|((end_ms, _), _)| *end_ms <= self.model.watermark_ms) {
            Some(window) => Err(format!("the output lacks the window {window:?}").into()),
            None => Ok(self.covered),
        }
    }
}
