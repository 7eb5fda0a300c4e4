//! Prints answers to the standard output, and failures and progress to the standard error.
//!
//! With `--json`, progress also goes to the standard output, one object per line. The last line is the answer.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use lovebird::embed::json_line;
use serde_json::{Value, json};

use crate::failure::Failure;

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Json,
}

/// An answer in both formats.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Answer {
    /// One or more lines of text.
    pub(crate) text: String,
    /// A JSON object.
    pub(crate) json: Value,
}

/// Display of progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProgressStyle {
    /// Each progress line overwrites the previous one.
    InPlace,
    /// Prints a progress line every few seconds, for output that is kept in a file.
    Lines,
    /// Each progress line is a JSON object.
    Json,
}

impl ProgressStyle {
    /// True if it is time to print progress again. `since` is the time since the last progress line, or `None` before the first one.
    fn is_due(self, since: Option<Duration>) -> bool {
        let least = match self {
            ProgressStyle::InPlace => Duration::from_millis(100),
            ProgressStyle::Json => Duration::from_millis(400),
            ProgressStyle::Lines => Duration::from_secs(5),
        };
        since.is_none_or(|since| since >= least)
    }
}

/// Prints to the standard output and the standard error.
#[derive(Debug)]
pub(crate) struct Output {
    format: Format,
    style: ProgressStyle,
    /// Time of the last progress line.
    last_progress: Option<Instant>,
    /// True if the terminal shows a progress line that will be overwritten.
    line_is_open: bool,
}

impl Output {
    pub(crate) fn new(format: Format) -> Output {
        let style = match format {
            Format::Json => ProgressStyle::Json,
            Format::Text if io::stderr().is_terminal() => ProgressStyle::InPlace,
            Format::Text => ProgressStyle::Lines,
        };
        Output { format, style, last_progress: None, line_is_open: false }
    }

    pub(crate) fn answer(&mut self, answer: &Answer) -> Result<(), Failure> {
        self.close_line();
        match self.format {
            Format::Text => print(&answer.text),
            Format::Json => print(&line_of(&answer.json)),
        }
    }

    /// Like [`Output::answer`]. But in a terminal, the answer replaces everything on the screen.
    pub(crate) fn screen(&mut self, answer: &Answer) -> Result<(), Failure> {
        if self.format == Format::Json || !io::stdout().is_terminal() {
            return self.answer(answer);
        }
        // Moves to the top and overwrites line by line, so that nothing flickers. Long lines are cut.
        print(&format!("\x1b[?7l\x1b[H{}\x1b[J\x1b[?7h", answer.text.replace('\n', "\x1b[K\n")))
    }

    /// Prints a failure after which the command continues.
    pub(crate) fn warn(&mut self, failure: &Failure) {
        self.close_line();
        print_failure(failure, self.format);
    }

    /// Prints information that the user needs to answer a question. With text output, this information goes to the standard error, like the
    /// question. With JSON output, this information is a progress line.
    pub(crate) fn note(&mut self, note: &Answer) -> Result<(), Failure> {
        match self.format {
            Format::Text => writeln!(io::stderr(), "{}", note.text).map_err(Failure::Output),
            Format::Json => print(&line_of(&json!({ "progress": note.json }))),
        }
    }

    /// Prints a progress line that only programs want. Errors are ignored.
    pub(crate) fn detail(&mut self, detail: &Value) {
        if self.format == Format::Json {
            let _ = print(&line_of(&json!({ "progress": detail })));
        }
    }

    /// Shows progress, unless the last progress line was printed only a moment ago. Errors are ignored, because the command itself can
    /// continue.
    pub(crate) fn progress(&mut self, progress: &Answer) {
        if !self.style.is_due(self.last_progress.map(|last| last.elapsed())) {
            return;
        }
        self.last_progress = Some(Instant::now());
        let _ = match self.style {
            ProgressStyle::Json => print(&line_of(&json!({ "progress": progress.json }))).is_ok(),
            ProgressStyle::Lines => writeln!(io::stderr(), "{}", progress.text).is_ok(),
            ProgressStyle::InPlace => {
                self.line_is_open = true;
                write!(io::stderr(), "\r{}\x1b[K", progress.text).is_ok()
            }
        };
    }

    /// Clears the progress line.
    fn close_line(&mut self) {
        if std::mem::take(&mut self.line_is_open) {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.close_line();
    }
}

fn line_of(json: &Value) -> String {
    json_line(json.to_string())
}

fn print(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}").and_then(|()| out.flush()).map_err(Failure::Output)
}

/// Prints a failure. Errors are ignored, because there is no other place to report them.
pub(crate) fn print_failure(failure: &Failure, format: Format) {
    let _ = match format {
        Format::Text => writeln!(io::stderr(), "{failure}"),
        Format::Json => writeln!(io::stderr(), "{}", line_of(&failure.json())),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_interval_depends_on_the_style() {
        let due = |since| {
            [ProgressStyle::InPlace, ProgressStyle::Json, ProgressStyle::Lines]
                .map(|style| style.is_due(since))
        };
        assert_eq!(due(None), [true, true, true]);
        assert_eq!(due(Some(Duration::from_millis(99))), [false, false, false]);
        assert_eq!(due(Some(Duration::from_millis(100))), [true, false, false]);
        assert_eq!(due(Some(Duration::from_millis(500))), [true, true, false]);
        assert_eq!(due(Some(Duration::from_secs(5))), [true, true, true]);
    }
}
