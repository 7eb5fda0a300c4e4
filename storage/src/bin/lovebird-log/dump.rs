//! `dump`: prints the records, and optionally everything else in the log.
//!
//! The records appear in the order of the stream, each only once. So the records of entries that were written forward may follow newer
//! records of their group.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use lovebird_core::format::entry::{EntryId, EntryKind, Header};
use lovebird_core::format::identity::GroupId;
use lovebird_core::format::record::Number;
use lovebird_storage::Disk;
use lovebird_storage::log::inspect::{Change, EntryView, OperationView, RecordView, SegmentView, Segments};
use serde_json::{Value, json};

use crate::args::{Content, Dump, Format, Payload};
use crate::outcome::{Failure, Outcome};
use crate::output::{Output, print_error};
use crate::render;
use crate::target::Target;
use crate::truncations::{EntryStatus, Truncations};

const HEADING: &str = "group log-index term entry time session sequence bytes payload";

pub(crate) fn run(
    disk: &dyn Disk,
    target: &Target,
    options: &Dump,
    out: &mut Output,
) -> Result<Outcome, Failure> {
    let mut outcome = target.report_problems();
    if target.is_new() && !disk.exists(&target.log)? {
        return Ok(outcome);
    }
    let mut dump = Printer {
        out,
        format: options.target.format(),
        content: options.content(),
        payload: options.payload,
        indexes: options.indexes(),
        truncations: Truncations::find(disk, target)?,
        seen: SeenEntries::default(),
    };
    if (dump.format, dump.content) == (Format::Text, Content::Records) {
        dump.out.line(HEADING)?;
    }
    for segment in Segments::list(disk, &target.log)? {
        let segment = segment?;
        for frame in &segment.frames {
            for operation in frame.operations() {
                match operation {
                    Ok(operation) if options.group.is_none_or(|group| group == operation.group) => {
                        outcome = outcome.max(dump.operation(&segment, &operation)?);
                    }
                    // Ignore an operation that cannot be read. The tool already reports this operation as a problem of the segment.
                    Ok(_) | Err(_) => {}
                }
            }
        }
        outcome = outcome.max(report_segment(&segment));
    }
    dump.out.flush()?;
    Ok(outcome)
}

/// Reports the problems of a segment.
pub(crate) fn report_segment(segment: &SegmentView) -> Outcome {
    for problem in &segment.problems {
        print_error(&problem.to_string());
    }
    if let Some(worst) = segment.problems.iter().map(Outcome::of).max() {
        return worst;
    }
    if segment.torn_bytes > 0 {
        print_error(&format!(
            "{} ends at byte {}. The {} bytes after it are an unfinished write: a running node may still be writing it, otherwise \
             it was never acknowledged",
            segment.path.display(),
            segment.bytes_used,
            segment.torn_bytes
        ));
        return Outcome::Torn;
    }
    Outcome::Good
}

/// Prints the selected parts of each operation.
struct Printer<'a> {
    out: &'a mut Output,
    format: Format,
    content: Content,
    payload: Payload,
    indexes: Option<RangeInclusive<u64>>,
    truncations: Truncations,
    seen: SeenEntries,
}

/// The raft indexes of the entries that the dump has passed. Maps a group and the start of a range to the last raft index of this range.
#[derive(Default)]
struct SeenEntries(BTreeMap<(GroupId, u64), u64>);

impl SeenEntries {
    /// Adds an entry. Returns `false` if it was seen before.
    fn insert(&mut self, group: GroupId, raft_index: u64) -> bool {
        match self.0.range_mut((group, 0)..=(group, raft_index)).next_back() {
            Some((_, last)) if raft_index <= *last => return false,
            Some((_, last)) if raft_index == *last + 1 => *last = raft_index,
            _ => drop(self.0.insert((group, raft_index), raft_index)),
        }
        true
    }
}

/// Position of an item in the log.
#[derive(Clone, Copy)]
struct Location<'a> {
    segment: &'a SegmentView,
    offset: u64,
    group: GroupId,
}

impl Printer<'_> {
    fn operation(&mut self, segment: &SegmentView, operation: &OperationView) -> Result<Outcome, Failure> {
        let at = Location { segment, offset: operation.offset, group: operation.group };
        let (entries, is_copy) = match &operation.change {
            Change::Append(entries) => (&entries[..], false),
            Change::Forward(entries) => (&entries[..], true),
            _ => (&[][..], false),
        };
        if self.content == Content::Operations && !matches!(operation.change, Change::Append(_)) {
            let (kind, text, fields) = describe(&operation.change);
            self.print(at, kind, || text, || fields)?;
        }
        let mut outcome = Outcome::Good;
        for entry in entries {
            let raft_index = entry.entry.header.raft_index;
            let status = self.truncations.status(at.group, (segment.number, entry.offset), raft_index);
            let is_repeated = status == EntryStatus::Kept && !self.seen.insert(at.group, raft_index);
            if !(is_copy && is_repeated && self.content == Content::Records) {
                outcome = outcome.max(self.entry(Location { offset: entry.offset, ..at }, entry, status)?);
            }
        }
        Ok(outcome)
    }

    fn entry(&mut self, at: Location, view: &EntryView, status: EntryStatus) -> Result<Outcome, Failure> {
        let header = &view.entry.header;
        match self.content {
            Content::Records if status == EntryStatus::Truncated => return Ok(Outcome::Good),
            Content::Records => {}
            Content::Operations => {
                self.print(at, "entry", || entry_text(header, status), || entry_fields(header, status))?;
            }
        }
        for record in view.records() {
            match record {
                Ok(record) => self.record(at, header, status, &record)?,
                Err(error) => {
                    let (path, offset) = (at.segment.path.display(), at.offset);
                    print_error(&format!(
                        "{path} has an entry at byte {offset} whose records cannot be read: {error}"
                    ));
                    return Ok(Outcome::Damaged);
                }
            }
        }
        Ok(Outcome::Good)
    }

    fn record(
        &mut self,
        at: Location,
        header: &Header,
        status: EntryStatus,
        view: &RecordView,
    ) -> Result<(), Failure> {
        if let Some(indexes) = &self.indexes
            && !view.log_index.is_some_and(|index| indexes.contains(&index))
        {
            return Ok(());
        }
        let (record, payload) = (&view.record, render_payload(self.payload, &view.record.payload));
        let is_wake = header.kind == EntryKind::Wake;
        let text = || {
            let index = render::or_dash(view.log_index);
            let Header { term, raft_index, .. } = header;
            let time = render::time(header.time);
            let (Number { session, sequence, .. }, bytes) = (record.number, record.payload.len());
            let payload = if is_wake { Some("(wake)") } else { payload.as_deref() };
            let payload = payload.map_or(String::new(), |payload| format!(" {payload}"));
            format!("{index} {term} {raft_index} {time} {session} {sequence} {bytes}{payload}")
        };
        let fields = || {
            json!({
                "log_index": view.log_index,
                "term": header.term,
                "entry_number": header.raft_index,
                "time_ns": header.time,
                "session": record.number.session,
                "sequence": record.number.sequence,
                "window": record.number.window,
                "bytes": record.payload.len(),
                "payload": payload,
                "wake": is_wake,
                "cut_off": status == EntryStatus::Truncated,
            })
        };
        self.print(Location { offset: view.offset, ..at }, "record", text, fields)
    }

    fn print(
        &mut self,
        at: Location,
        kind: &str,
        text: impl FnOnce() -> String,
        fields: impl FnOnce() -> Value,
    ) -> Result<(), Failure> {
        let Location { segment, offset, group } = at;
        let file = segment.path.file_name().unwrap_or_default().to_string_lossy();
        match (self.format, self.content) {
            (Format::Text, Content::Records) => self.out.line(format_args!("{group} {}", text())),
            (Format::Text, Content::Operations) => {
                self.out.line(format_args!("{file}:{offset} {group} {kind} {}", text()))
            }
            (Format::Json, _) => {
                let mut line = json!({ "kind": kind, "file": file, "offset": offset, "group": group });
                if let (Value::Object(line), Value::Object(fields)) = (&mut line, fields()) {
                    line.extend(fields);
                }
                self.out.line(line)
            }
        }
    }
}

fn render_payload(payload: Payload, bytes: &[u8]) -> Option<String> {
    match payload {
        Payload::Hex => Some(bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut hex, byte| {
            for digit in [byte >> 4, byte & 15] {
                hex.extend(char::from_digit(digit.into(), 16));
            }
            hex
        })),
        Payload::Text => Some(String::from_utf8_lossy(bytes).escape_debug().to_string()),
        Payload::None => None,
    }
}

fn entry_text(header: &Header, status: EntryStatus) -> String {
    let Header { term, raft_index, record_count, first_index, body_bytes, .. } = *header;
    let mut text = format!("{term}:{raft_index} {}", render::kind(header.kind));
    if record_count > 0 {
        text += &format!(" of {record_count} {}", if record_count == 1 { "record" } else { "records" });
        text += &match first_index {
            0 => " that do not count".to_owned(),
            first => format!(" from log index {first}"),
        };
    }
    text += &format!(", {body_bytes} bytes");
    if status == EntryStatus::Truncated {
        text += ", cut off later";
    }
    text
}

fn entry_fields(header: &Header, status: EntryStatus) -> Value {
    json!({
        "entry_kind": render::kind(header.kind),
        "term": header.term,
        "entry_number": header.raft_index,
        "time_ns": header.time,
        "first_log_index": (header.first_index > 0).then_some(header.first_index),
        "records": header.record_count,
        "bytes": header.body_bytes,
        "cut_off": status == EntryStatus::Truncated,
    })
}

/// Describes an operation that is not an append. Returns the kind of the operation, a description as text, and the fields for JSON.
fn describe(change: &Change) -> (&'static str, String, Value) {
    let id = |id: &Option<EntryId>| id.map(render::entry);
    match change {
        Change::Append(entries) => ("append", format!("of {} entries", entries.len()), json!({})),
        Change::TruncateAfter(last) => {
            let text = last.map_or("all entries".to_owned(), |last| format!("after entry {last}"));
            ("truncate", text, json!({ "last": id(last) }))
        }
        Change::PurgeUpTo { last, last_index } => {
            let text = format!("up to entry {last}, log index {}", render::or_dash(*last_index));
            ("purge", text, json!({ "last": render::entry(*last), "last_log_index": last_index }))
        }
        Change::Forward(entries) => (
            "forward",
            format!("copies of {} older entries", entries.len()),
            json!({ "entries": entries.len() }),
        ),
        Change::Erase => ("erase", "the whole group".to_owned(), json!({})),
        Change::Vote(vote) => ("vote", render::vote_text(*vote), json!({ "vote": render::vote(*vote) })),
        Change::Committed(committed) => {
            let text = committed.map_or("nothing".to_owned(), |id| format!("entry {id}"));
            ("committed", text, json!({ "committed": id(committed) }))
        }
        Change::Checkpoint { purged, last, last_index, vote, committed } => {
            let text = format!(
                "purged up to {}, last entry {}, log index {}, committed {}, vote {}",
                render::or_dash(*purged),
                render::or_dash(*last),
                render::or_dash(*last_index),
                render::or_dash(*committed),
                render::or_dash(vote.map(render::vote_text)),
            );
            let fields = json!({
                "purged": id(purged),
                "last": id(last),
                "last_log_index": last_index,
                "committed": id(committed),
                "vote": vote.map(render::vote),
            });
            ("checkpoint", text, fields)
        }
    }
}
