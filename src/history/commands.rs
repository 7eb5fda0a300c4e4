//! The debugger's commands.

use std::io::{self, Write};
use std::time::Duration;

use lovebird_core::format::reply::{Reply, replies};
use lovebird_core::ports::transport::{HistoryReply, Question, RecordText};
use lovebird_core::service::text::STATE_TEXT_BYTES_MAX;
use similar::TextDiff;

use super::arguments::{Arguments, Command, Index};
use super::origin::Origin;
use super::{Debugger, Subject};
use crate::security::{Identities, Tls};

/// A difference shows this many equal lines around each change.
const CONTEXT_LINES: usize = 2;

/// After this time, a difference is still right, but perhaps not the shortest one.
const DIFF_TIMEOUT: Duration = Duration::from_secs(5);

struct Session<'a> {
    subject: &'a Subject,
    origin: Origin,
    out: &'a mut dyn Write,
    has_warned_of_cut: bool,
}

pub(super) fn run(debugger: &Debugger, arguments: Arguments, out: &mut dyn Write) -> io::Result<()> {
    let Arguments { command, place, group, tls, identities } = arguments;
    let tls = tls.map(|[ca, certificate, key]| {
        Tls::from_files_with(
            ca,
            certificate,
            key,
            identities.map(Identities::from_file).transpose()?.unwrap_or_default(),
        )
    });
    let (origin, ref subject) = Origin::open(place, group.as_deref(), tls, debugger)?;
    let (first, last) = (origin.first, origin.last);
    let existing = |index: Index| match index.unwrap_or(last) {
        index if index > last => {
            Err(io::Error::other(format!("there is no record {index}: the last one is {last}")))
        }
        index => Ok(index),
    };
    let mut session = Session { subject, origin, out, has_warned_of_cut: false };
    match command {
        Command::Range => writeln!(session.out, "The states at the log indexes {first} to {last} are kept."),
        Command::At { index, query: None } => {
            let state = session.state(existing(index)?)?;
            session.out.write_all(state.as_bytes())
        }
        Command::At { index, query: Some(query) } => {
            let answer = session.answer(existing(index)?, &session.encode(&query)?)?;
            writeln!(session.out, "{answer}")
        }
        Command::Retry { record } => super::retry::run(&session.origin, &record, session.out),
        Command::Diff { from, to } => session.diff(existing(from)?, existing(to)?),
        Command::Step { first, last } => session.step(existing(first)?, existing(last.unwrap_or(first))?),
        Command::Blame { query, last } => session.blame(&session.encode(&query)?, existing(last)?),
    }
}

impl Session<'_> {
    fn encode(&self, query: &str) -> io::Result<Vec<u8>> {
        (self.subject.encode_query)(query)
            .map_err(|reason| io::Error::other(format!("invalid query `{query}`: {reason}")))
    }

    fn state(&mut self, index: u64) -> io::Result<String> {
        let HistoryReply::State { text, is_cut, .. } =
            self.origin.ask(index, Question::State { index: Some(index) })?
        else {
            return Err(unfit());
        };
        if is_cut && !std::mem::replace(&mut self.has_warned_of_cut, true) {
            eprintln!(
                "history: only the first {} MiB of the state are shown and compared",
                STATE_TEXT_BYTES_MAX >> 20
            );
        }
        Ok(text)
    }

    fn answer(&mut self, index: u64, query: &[u8]) -> io::Result<String> {
        let HistoryReply::Answer(batch) =
            self.origin.ask(index, Question::Query { index, query: query.to_vec().into() })?
        else {
            return Err(unfit());
        };
        match replies(batch).next().ok_or_else(unfit)? {
            Reply::Reply(answer) => Ok((self.subject.describe_answer)(&answer)),
            Reply::Undecodable(reason) => Err(io::Error::other(reason)),
        }
    }

    fn show_record(&mut self, index: u64) -> io::Result<()> {
        let HistoryReply::Record(record) =
            self.origin.ask(index.saturating_sub(1), Question::Record { index })?
        else {
            return Err(unfit());
        };
        self.out.write_all(record_lines(&record).as_bytes())
    }

    fn diff(&mut self, from: u64, to: u64) -> io::Result<()> {
        let (before, after) = (self.state(from)?, self.state(to)?);
        match difference(&before, &after) {
            lines if lines.is_empty() => writeln!(self.out, "The states at {from} and {to} are equal."),
            lines => write!(self.out, "--- at {from}\n+++ at {to}\n{lines}"),
        }
    }

    fn step(&mut self, first: u64, last: u64) -> io::Result<()> {
        if first == 0 {
            return Err(io::Error::other("there is no record 0: the first record has the log index 1"));
        }
        if first > last {
            return Err(io::Error::other(format!(
                "record {first} comes after record {last}: name the earlier one first"
            )));
        }
        let mut before = self.state(first - 1)?;
        for index in first..=last {
            self.show_record(index)?;
            let after = self.state(index)?;
            let lines = difference(&before, &after);
            if lines.is_empty() {
                writeln!(self.out, "  the state stays as it is")?;
            }
            lines.lines().try_for_each(|line| writeln!(self.out, "  {line}"))?;
            before = after;
        }
        Ok(())
    }

    fn blame(&mut self, query: &[u8], last: u64) -> io::Result<()> {
        let now = self.answer(last, query)?;
        match self.origin.ask(last, Question::Blame { last, query: query.to_vec().into() })? {
            HistoryReply::Blamed { index: Some(index), .. } => {
                let before = self.answer(index.saturating_sub(1), query)?;
                self.show_record(index)?;
                writeln!(self.out, "It has changed the answer from {before} to {now}.")
            }
            HistoryReply::Blamed { first: 0, .. } => {
                writeln!(self.out, "The answer has been {now} from the beginning.")
            }
            HistoryReply::Blamed { first, .. } => {
                writeln!(
                    self.out,
                    "The answer has been {now} since log index {first}, where the history begins."
                )
            }
            _ => Err(unfit()),
        }
    }
}

pub(super) fn record_lines(RecordText { index, time, command, reply, events }: &RecordText) -> String {
    let mut lines = format!("record {index}, {}\n", utc(*time));
    lines +=
        &command.as_ref().map_or("  a wake for the timers\n".to_owned(), |it| format!("  command  {it}\n"));
    lines.extend(reply.iter().filter(|_| command.is_some()).map(|reply| format!("  reply    {reply}\n")));
    lines.extend(events.iter().map(|event| format!("  event    {event}\n")));
    lines
}

fn unfit() -> io::Error {
    io::Error::other("the node has answered another question")
}

/// The lines in which two texts differ, as in a unified diff. Empty if they are equal.
pub fn difference(before: &str, after: &str) -> String {
    TextDiff::configure()
        .timeout(DIFF_TIMEOUT)
        .diff_lines(before, after)
        .unified_diff()
        .context_radius(CONTEXT_LINES)
        .to_string()
}

/// Formats nanoseconds since the Unix epoch.
fn utc(time: u64) -> String {
    let time = time::UtcDateTime::UNIX_EPOCH + Duration::from_nanos(time);
    let (year, month, day, (hour, minute, second, ms)) =
        (time.year(), u8::from(time.month()), time.day(), time.as_hms_milli());
    format!("{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{ms:03} UTC")
}
