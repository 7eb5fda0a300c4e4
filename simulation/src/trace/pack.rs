//! Packs events as rows of numbers for the page's script.
//!
//! A row is `[time, kind, detail, …]`. The time is in nanoseconds. In the first row, it is the time since the start of the run. In all
//! other rows, it is the time since the previous row. Words are stored in one list, and a row contains only their positions in this list.
//! The text in `detail` is stored in the same way. The first word in the list is empty. The other numbers depend on the variant of
//! [`EventKind`]:
//!
//! | kind | | fields |
//! |---|---|---|
//! | 0 | fault | kind, list of nodes |
//! | 1 | lifecycle | node, its run, transition (0 start, 1 ready, 2 killed, 3 stopped, 4 refused) |
//! | 2 | status | node, role, term, committed, applied |
//! | 3 | message | from, to, kind, bytes, nanoseconds until it arrives or -1 |
//! | 4 | sync | node, nanoseconds that it lasts |
//! | 5 | applied | node, its run, log index, digest |
//! | 6 | executed | node, its run, term |
//! | 7 | restored | node, its run, log index, digest |
//! | 8 | operation | client, number, kind, stage (0 begins, 1 succeeded, 2 failed, 3 unknown), log index if it succeeded |
//! | 9 | subscription | subscriber, kind, log index |
//! | 10 | violation | invariant, list of nodes |
//!
//! Digests are hexadecimal texts, because numbers in JavaScript have only 53 bits.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::explain::Heading;
use crate::trace::{Event, EventKind, Stage, Transition};

/// All different words so far, and the position of each word.
#[derive(Default)]
struct Words {
    list: Vec<String>,
    positions: HashMap<String, usize>,
}

impl Words {
    fn position(&mut self, word: &str) -> usize {
        if let Some(position) = self.positions.get(word) {
            return *position;
        }
        let position = self.list.len();
        self.list.push(word.to_owned());
        self.positions.insert(word.to_owned(), position);
        position
    }
}

/// The data for the page's script: `title`, `facts`, `words` and `rows`.
pub(super) fn pack(heading: &Heading, events: &[Event]) -> Value {
    let mut ordered: Vec<&Event> = events.iter().collect();
    // The sort is stable, so events with the same time stay in the order in which they happened.
    ordered.sort_by_key(|event| event.at_nanos);
    let mut words = Words::default();
    words.position("");
    let mut before = 0;
    let rows: Vec<Value> = ordered
        .into_iter()
        .map(|event| {
            let since = event.at_nanos - before;
            before = event.at_nanos;
            row(event, since, &mut words)
        })
        .collect();
    json!({ "title": heading.title, "facts": heading.facts, "words": words.list, "rows": rows })
}

fn row(event: &Event, since: u64, words: &mut Words) -> Value {
    let detail = words.position(&event.detail);
    let (kind, fields) = match &event.kind {
        EventKind::Fault { kind, nodes } => (0, vec![json!(words.position(kind)), json!(nodes)]),
        EventKind::Lifecycle { node, run, transition } => {
            (1, numbers(&[*node, *run, transition_number(*transition)]))
        }
        EventKind::Status { node, role, term, committed, applied } => {
            (2, numbers(&[*node, words.position(role) as u64, *term, *committed, *applied]))
        }
        EventKind::Message { from, to, kind, bytes, arrival_nanos } => {
            let mut fields = numbers(&[*from, *to, words.position(kind) as u64, *bytes]);
            // A delay is never negative, so -1 can stand for a lost message.
            fields.push(arrival_nanos.map_or(json!(-1), |at| json!(at.saturating_sub(event.at_nanos))));
            (3, fields)
        }
        EventKind::Sync { node, duration_nanos } => (4, numbers(&[*node, *duration_nanos])),
        EventKind::Apply { node, run, index, digest } => (5, with_digest(&[*node, *run, *index], *digest)),
        EventKind::Execute { node, run, term } => (6, numbers(&[*node, *run, *term])),
        EventKind::Restore { node, run, index, digest } => (7, with_digest(&[*node, *run, *index], *digest)),
        EventKind::Operation { client, number, kind, stage } => {
            let mut fields = numbers(&[*client, *number, words.position(kind) as u64]);
            fields.extend(stage_numbers(*stage));
            (8, fields)
        }
        EventKind::Subscription { subscriber, kind, index } => {
            (9, numbers(&[*subscriber, words.position(kind) as u64, *index]))
        }
        EventKind::Violation { invariant, nodes } => {
            (10, vec![json!(words.position(invariant)), json!(nodes)])
        }
    };
    let mut row = vec![json!(since), json!(kind), json!(detail)];
    row.extend(fields);
    Value::Array(row)
}

fn numbers(numbers: &[u64]) -> Vec<Value> {
    numbers.iter().map(|number| json!(number)).collect()
}

fn with_digest(first: &[u64], digest: u64) -> Vec<Value> {
    let mut fields = numbers(first);
    fields.push(json!(format!("{digest:x}")));
    fields
}

fn transition_number(transition: Transition) -> u64 {
    match transition {
        Transition::Start => 0,
        Transition::Ready => 1,
        Transition::Killed => 2,
        Transition::Stopped => 3,
        Transition::Refused => 4,
    }
}

fn stage_numbers(stage: Stage) -> Vec<Value> {
    match stage {
        Stage::Start => numbers(&[0]),
        Stage::Succeeded(index) => numbers(&[1, index]),
        Stage::Failed => numbers(&[2]),
        Stage::Unknown => numbers(&[3]),
    }
}
