//! `verify`: checks everything and says what to do.

use lovebird_storage::Disk;
use lovebird_storage::log::OpenError;
use lovebird_storage::log::inspect::{self, Report, SegmentReport, Verdict};
use lovebird_storage::repair::further_damage;
use lovebird_storage::snapshot::inspect::{Depth, SnapshotView, State};
use serde_json::{Value, json};

use crate::args::Format;
use crate::list::{orders, snapshots};
use crate::outcome::{Failure, Outcome};
use crate::output::Output;
use crate::render;
use crate::target::Target;

pub(crate) fn run(
    disk: &dyn Disk,
    target: &Target,
    format: Format,
    out: &mut Output,
) -> Result<Outcome, Failure> {
    let found = Findings::collect(disk, target)?;
    let (outcome, advice) = (found.outcome(), found.advice());
    let printed = match format {
        Format::Json => out.line(found.json(outcome, &advice)),
        Format::Text => found.text(&advice, out),
    };
    match printed.and_then(|()| out.flush()) {
        // The program that reads the output has closed the pipe. The exit code still reports the result.
        Err(Failure::Output(e)) if e.kind() == std::io::ErrorKind::BrokenPipe => Ok(outcome),
        printed => printed.map(|()| outcome),
    }
}

/// All results of the checks.
struct Findings<'a> {
    target: &'a Target,
    /// Report about the log. `None` if the log does not exist yet, because the node has never started.
    log: Option<Report>,
    snapshots: Vec<SnapshotView>,
    /// The damage in all other files. A store that has a snapshot is checked with it.
    further: Vec<String>,
}

impl Findings<'_> {
    fn collect<'a>(disk: &dyn Disk, target: &'a Target) -> Result<Findings<'a>, Failure> {
        let exists = disk.exists(&target.log)?;
        let log = match exists {
            true => Some(inspect::verify(disk, &target.log)?),
            false if target.is_new() => None,
            false => {
                let verdict = Verdict::Refused(OpenError::NoLog { dir: target.log.clone() });
                Some(Report { verdict, segments: Vec::new(), groups: Vec::new() })
            }
        };
        let empty = |report: &Report| matches!(&report.verdict, Verdict::Refused(OpenError::NoLog { .. }));
        let log = log.filter(|report| !(target.is_new() && empty(report)));
        if let Some(Report { verdict: Verdict::Refused(newer @ OpenError::Version { .. }), .. }) = &log {
            return Err(Failure::Read(newer.to_string()));
        }
        // Read the log first, and then the snapshots. A node writes a snapshot before it purges the same data from its log. So if some data
        // was already purged when the tool read the log, the tool now finds this data in a snapshot.
        let snapshots = match &target.node {
            Some(node) => snapshots(disk, &node.snapshots, Depth::Everything)?,
            None => Vec::new(),
        };
        let further = match &target.node {
            Some(_) => further_damage(disk, &target.dir, log.as_ref(), &snapshots)?,
            None => Vec::new(),
        };
        let newer = snapshots.iter().find_map(|view| match &view.state {
            State::Newer(message) => Some(message.clone()),
            _ => None,
        });
        match newer {
            Some(message) => Err(Failure::Read(message)),
            None => Ok(Findings { target, log, snapshots, further }),
        }
    }

    fn refused(&self) -> impl Iterator<Item = &str> {
        let snapshots = self.snapshots.iter().filter_map(|view| match &view.state {
            State::Refused(message) => Some(message.as_str()),
            _ => None,
        });
        snapshots.chain(self.further.iter().map(String::as_str))
    }

    fn log_outcome(&self) -> Outcome {
        match self.log.as_ref().map(|report| &report.verdict) {
            None | Some(Verdict::Good) => Outcome::Good,
            Some(Verdict::Torn { .. }) => Outcome::Torn,
            Some(Verdict::Refused(_)) => Outcome::Damaged,
        }
    }

    fn identity_error(&self) -> Option<&str> {
        self.target.node.as_ref()?.identity.as_ref().err().map(String::as_str)
    }

    fn outcome(&self) -> Outcome {
        let damaged = self.identity_error().is_some() || self.refused().next().is_some();
        let rest = if damaged { Outcome::Damaged } else { Outcome::Good };
        self.log_outcome().max(rest)
    }

    /// Says what to do about the worst problem.
    fn advice(&self) -> String {
        let refusal = self.log.as_ref().filter(|_| self.log_outcome() == Outcome::Damaged);
        let worst = refusal.map(|report| report.verdict.to_string());
        let worst =
            worst.or_else(|| self.identity_error().or_else(|| self.refused().next()).map(str::to_owned));
        match (worst, &self.log) {
            (Some(worst), _) => worst,
            (None, Some(report)) if self.log_outcome() == Outcome::Torn => report.verdict.to_string(),
            (None, Some(_)) => "everything verifies: there is nothing to do".to_owned(),
            (None, None) => "no node has started from here yet: there is nothing to do".to_owned(),
        }
    }

    fn text(&self, advice: &str, out: &mut Output) -> Result<(), Failure> {
        if let Some(Ok(identity)) = self.target.node.as_ref().map(|node| &node.identity) {
            out.line(render::identity_text(identity))?;
        }
        let log = self.target.log.display();
        match &self.log {
            None => out.line(format_args!("log {log}: none yet"))?,
            Some(report) => {
                out.line(format_args!(
                    "log {log}: {}, {}",
                    self.log_outcome().name(),
                    totals(&report.segments)
                ))?;
                for group in &report.groups {
                    out.line(render::group_text(group))?;
                }
            }
        }
        for view in &self.snapshots {
            let state = match &view.state {
                State::Finished { meta, .. } => format!("good, log index {}", meta.numbering.last_index),
                other => render::snapshot_state(other).to_owned(),
            };
            out.line(format_args!("snapshot {}: {state}, {} bytes", view.path.display(), view.bytes))?;
        }
        // Print all problems, the worst one last.
        for message in self.identity_error().into_iter().chain(self.refused()) {
            if message != advice {
                out.line(message)?;
            }
        }
        out.line(advice)
    }

    fn json(&self, outcome: Outcome, advice: &str) -> Value {
        let log = self.log.as_ref().map(|report| log(self.target, report, self.log_outcome()));
        let views = self.snapshots.iter().zip(orders(&self.snapshots));
        json!({
            "directory": self.target.dir.display().to_string(),
            "verdict": outcome.name(),
            "advice": advice,
            "identity": self.target.node.as_ref().map(|node| render::identity(&node.identity)),
            "log": log,
            "snapshots": views.map(|(view, order)| render::snapshot(view, order)).collect::<Vec<_>>(),
        })
    }
}

fn totals(segments: &[SegmentReport]) -> String {
    let frames: u64 = segments.iter().map(|segment| segment.frames).sum();
    let operations: u64 = segments.iter().map(|segment| segment.operations).sum();
    format!("{} segments, {frames} frames, {operations} operations", segments.len())
}

fn log(target: &Target, report: &Report, outcome: Outcome) -> Value {
    let segments = report.segments.iter().map(|segment| {
        json!({
            "number": segment.number,
            "file": segment.path.display().to_string(),
            "bytes_used": segment.bytes_used,
            "frames": segment.frames,
            "operations": segment.operations,
            "end": render::seal(segment.seal),
        })
    });
    let mut value = json!({
        "directory": target.log.display().to_string(),
        "verdict": outcome.name(),
        "segments": segments.collect::<Vec<_>>(),
        "groups": report.groups.iter().map(render::group).collect::<Vec<_>>(),
    });
    match &report.verdict {
        Verdict::Good => {}
        Verdict::Torn { path, offset, bytes } => {
            value["torn"] = json!({ "file": path.display().to_string(), "offset": offset, "bytes": bytes });
        }
        Verdict::Refused(error) => {
            value["reason"] = json!(error.to_string());
            value["kind"] = json!(kind(error));
        }
    }
    value
}

fn kind(error: &OpenError) -> &'static str {
    match error {
        OpenError::Damaged { .. } => "damaged",
        OpenError::Missing { .. } | OpenError::MissingEntries { .. } | OpenError::NoLog { .. } => "missing",
        OpenError::Foreign { .. } => "foreign",
        OpenError::Version { .. } => "version",
        OpenError::Contradiction { .. } => "contradiction",
    }
}
