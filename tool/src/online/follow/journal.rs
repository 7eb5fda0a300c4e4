//! The output of `export --follow`, which runs for months. The text has only what changes, and JSON has each
//! restore point as well.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird_backup::{Event, rfc3339};
use lovebird_core::ports::runtime::Instant;
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::render;

/// Shortest time between two equal warnings.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Following,
    Failing,
}

pub(super) struct Journal<'a> {
    place: String,
    output: &'a mut Output,
    phase: Phase,
    /// The recent warnings, and when they were printed.
    warnings: BTreeMap<String, Instant>,
}

impl<'a> Journal<'a> {
    pub(super) fn begin(place: String, keep: Option<Duration>, output: &'a mut Output) -> Self {
        let kept = keep.map_or_else(|| "ever".to_owned(), render::duration);
        let text = format!(
            "Archiving to {place} until you press Ctrl-C. Restore points are kept for {kept}, unless you change that with --keep-for."
        );
        let keep_for_seconds = keep.map(|time| time.as_secs_f64());
        let json = json!({ "event": "start", "place": place, "keep_for_seconds": keep_for_seconds });
        let mut journal = Journal { place, output, phase: Phase::Starting, warnings: BTreeMap::new() };
        journal.print(text, json);
        journal
    }

    /// Whether the archive has been up to date since the tool started.
    pub(super) fn has_worked(&self) -> bool {
        self.phase != Phase::Starting
    }

    pub(super) fn tell(&mut self, event: &Event) {
        match *event {
            Event::Point { number, time, pause, bytes } => {
                self.up_to_date(time, pause, json!({ "event": "point", "number": number, "bytes": bytes }));
            }
            Event::Unchanged { time, pause } => self.up_to_date(time, pause, json!({ "event": "unchanged" })),
            Event::Base { groups, bytes } => self.print(
                format!(
                    "Copied the state of {} ({}).",
                    render::count(groups as u64, "group"),
                    render::bytes(bytes)
                ),
                json!({ "event": "base", "groups": groups, "bytes": bytes }),
            ),
            Event::Expired { points } => self.print(
                format!("Deleted {}.", render::count(points as u64, "expired restore point")),
                json!({ "event": "expired", "points": points }),
            ),
            _ => {}
        }
    }

    /// Reports that the archive falls behind.
    pub(super) fn fail(&mut self, failure: &Failure) {
        if self.phase == Phase::Following {
            self.phase = Phase::Failing;
            // The last line says that all is well, so even a repeated failure is news.
            self.warnings.clear();
        }
        self.warn(failure);
    }

    pub(super) fn warn(&mut self, failure: &Failure) {
        self.warnings.retain(|_, printed| printed.until(Instant::now()) < REPEAT_AFTER);
        self.warnings.entry(failure.to_string()).or_insert_with(|| {
            self.output.warn(failure);
            Instant::now()
        });
    }

    fn up_to_date(&mut self, time: SystemTime, pause: Duration, mut json: Value) {
        let time = rfc3339(time);
        json["time"] = time.as_str().into();
        json["pause_seconds"] = pause.as_secs_f64().into();
        match std::mem::replace(&mut self.phase, Phase::Following) {
            Phase::Starting => {
                let check = format!("lovebird backups {}", self.place);
                self.print(format!("The archive is up to date at {time}.\nCheck: {check}"), json);
            }
            Phase::Failing => self.print(format!("The archive is up to date again at {time}."), json),
            Phase::Following => self.output.detail(&json),
        }
    }

    fn print(&mut self, text: String, json: Value) {
        // The archive must continue even if nobody reads the output any more.
        let _ = self.output.note(&Answer { text, json });
    }
}
