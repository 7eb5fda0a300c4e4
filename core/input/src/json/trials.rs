//! Finds out what a type does with one part of a text, by letting it read the text again with that part changed.
//!
//! For `flatten`, and for tagged and untagged enums, serde copies the input into a buffer. Nobody sees what the type takes from there.
//! But its [objections](super::objection) show.

use std::iter;
use std::ops::Range;

use super::decimals;
use super::numbers::Float;
use super::objection::{Reason, recording};
use super::watched::{POISON, Watch};
use crate::names;

/// Only a type that takes any JSON takes this.
const MIXTURE: &[u8] = br#"[null,{"":[true]},"",0.5]"#;

/// How serde describes the tag of an enum: when it reads it directly, and from a buffer.
const TAGS: [&str; 2] = ["variant identifier", "string or map"];

/// A longer name gets no guesses.
const GUESSED_BYTES_MAX: usize = 40;

/// Reads a text as the type in question, and says whether that has worked.
pub(super) type Reader = fn(&Watch<'_>, &[u8]) -> bool;

/// What a type does with a member of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Its value chooses a variant.
    Tag,
    /// The type knows its name.
    Field,
    /// It goes into a map.
    Entry,
}

/// What a value becomes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// A type that takes any JSON.
    Any,
    Float(Float),
    Decimal,
    Other,
}

pub(super) struct Trials<'a> {
    pub(super) json: &'a [u8],
    pub(super) reader: Reader,
    /// The objections to the unchanged text, which the type has accepted in the end.
    pub(super) usual: &'a [Reason],
    /// The number of trials so far.
    pub(super) count: usize,
}

struct Outcome {
    is_accepted: bool,
    reasons: Vec<Reason>,
}

impl Trials<'_> {
    /// `None` if the type drops the member. `name` and `member` begin at the same byte.
    pub(super) fn role(&mut self, name: Range<usize>, member: Range<usize>) -> Option<Role> {
        let json = self.json;
        let before = name.start..name.start;
        // The member comes twice, first with poison. A map refuses the poison. A struct refuses that, or else the repetition.
        let poisoned = self.run(before.clone(), &[&json[name], b":", POISON.as_bytes(), b","].concat());
        if !self.is_noticed(&poisoned) {
            return None;
        }
        let repeated = self.run(before, &[&json[member], b","].concat());
        Some(match self.expected(&poisoned) {
            _ if repeated.is_accepted && !repeated.reasons.contains(&Reason::Repeated) => Role::Entry,
            Some(expected) if TAGS.contains(&expected) => Role::Tag,
            _ => Role::Field,
        })
    }

    /// For a number or a string.
    pub(super) fn target_of_scalar(&mut self, value: Range<usize>) -> Target {
        let poisoned = self.run(value, POISON.as_bytes());
        match self.expected(&poisoned) {
            Some("f32") => Target::Float(Float::Single),
            Some("f64") => Target::Float(Float::Double),
            Some(decimals::DESCRIPTION) => Target::Decimal,
            _ => Target::Other,
        }
    }

    /// For an array or an object.
    pub(super) fn target_of_collection(&mut self, value: Range<usize>) -> Target {
        let mixed = self.run(value, MIXTURE);
        if mixed.is_accepted && mixed.reasons == self.usual { Target::Any } else { Target::Other }
    }

    /// The [hint](names::hint) for the field `unknown`, which begins at the byte `at`. `others` are the names of its object.
    pub(super) fn hint(&mut self, unknown: &str, at: usize, others: Vec<String>) -> String {
        // A reading that ends before the name fails within its object. A struct that is read directly has told its fields by then.
        let watch = Watch::default();
        (self.reader)(&watch, &self.json[..at]);
        let fields = watch.fields.get();
        if !fields.is_empty() {
            return names::hint(unknown, fields.iter().copied());
        }

        // For one behind a buffer, there are only guesses.
        let mut near = [guesses(unknown), others].concat();
        near.retain(|name| names::is_near(unknown, name));
        near.sort_by_cached_key(|name| names::distance(unknown, name));

        // One trial tests many names: the type notices their poison if it knows any of them.
        let counts = Vec::from_iter(1..=near.len());
        let first_known = counts.partition_point(|count| {
            let member = |name: &String| format!("{}:{POISON},", serde_json::Value::from(name.as_str()));
            let poisoned = self.run(at..at, String::from_iter(near[..*count].iter().map(member)).as_bytes());
            !self.is_noticed(&poisoned)
        });
        names::hint(unknown, near.get(first_known).map(String::as_str))
    }

    fn run(&mut self, replaced: Range<usize>, by: &[u8]) -> Outcome {
        self.count += 1;
        let text = [&self.json[..replaced.start], by, &self.json[replaced.end..]].concat();
        let start = text.as_ptr().addr() + replaced.start;
        let watch = Watch { changed: start..start + by.len(), ..Watch::default() };
        let (is_accepted, reasons) = recording(|| (self.reader)(&watch, &text));
        Outcome { is_accepted, reasons }
    }

    /// Whether the change has reached the value that the type builds. A variant that lacks a field fails with or without the change.
    fn is_noticed(&self, outcome: &Outcome) -> bool {
        let is_alike = |(usual, new): (&Reason, &Reason)| usual == new || matches!(usual, Reason::Missing(_));
        !outcome.is_accepted
            || outcome.reasons.len() != self.usual.len()
            || !iter::zip(self.usual, &outcome.reasons).all(is_alike)
    }

    /// The description of the type that has raised the first new objection.
    fn expected<'o>(&self, outcome: &'o Outcome) -> Option<&'o str> {
        let same = iter::zip(self.usual, &outcome.reasons).take_while(|(usual, new)| usual == new).count();
        match outcome.reasons.get(same)? {
            Reason::Expected(expected) => Some(expected),
            _ => None,
        }
    }
}

/// The names that differ from this one by one slip of the hand, or by their style.
fn guesses(name: &str) -> Vec<String> {
    if !name.is_ascii() || name.len() > GUESSED_BYTES_MAX {
        return Vec::new();
    }
    let mut guesses = Vec::new();
    for at in 0..=name.len() {
        let (head, tail) = name.split_at(at);
        let rest = tail.get(1..).unwrap_or_default();
        guesses.push([head, rest].concat());
        guesses.extend(rest.get(..1).map(|next| [head, next, &tail[..1], &rest[1..]].concat()));
        for letter in ('a'..='z').chain('A'..='Z').chain(['_', '-']) {
            guesses.extend([format!("{head}{letter}{tail}"), format!("{head}{letter}{rest}")]);
        }
    }
    let mut snake = String::new();
    let mut camel = String::new();
    for (before, letter) in iter::zip(iter::once(' ').chain(name.chars()), name.chars()) {
        snake.extend((before.is_ascii_lowercase() && letter.is_ascii_uppercase()).then_some('_'));
        snake.push(if letter == '-' { '_' } else { letter.to_ascii_lowercase() });
        match (before, letter) {
            (_, '_' | '-') => {}
            ('_' | '-', _) => camel.push(letter.to_ascii_uppercase()),
            _ => camel.push(letter),
        }
    }
    guesses.extend([snake.replace('_', "-"), snake, camel]);
    guesses
}
