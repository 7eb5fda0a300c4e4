//! Replaces the SQL functions that compare each part of one text with another text. One call of SQLite's own can take hours, and
//! nothing interrupts it.
//!
//! Old logs replay through these, so each has exactly the results and the errors of its original, also for text that is not UTF-8.
//! `like` and `glob` stay SQLite's own, because its planner uses no index for a replacement, and another plan can give other results.
//! `work` bounds those.

use std::collections::HashSet;
use std::ffi::CStr;
use std::iter;
use std::sync::Arc;

use lovebird_sqlite_vfs::{Answer, Argument, create_text_function};
use memchr::memmem;
use rusqlite::{Connection, Result};

use super::hooks::Shared;

/// A function checks the time before it handles this many bytes.
const UNCHECKED_BYTES_MAX: usize = 1 << 16;

/// What SQLite's `trim` allocates for each character of its set. That counts against the length of a value.
const TRIM_BYTES_PER_CHARACTER: usize = size_of::<usize>() + size_of::<u32>();

type Arguments<'a> = [Option<Argument<'a>>; 3];

/// `None` stands for `NULL`.
type Function = for<'a> fn(Arguments<'a>, &mut Bounds<'_>) -> Option<Answer<'a>>;

struct Bounds<'a> {
    shared: &'a Shared,
    /// The length of the longest value that the statement may make.
    length_max: usize,
    unchecked_bytes: usize,
}

impl Bounds<'_> {
    /// Counts work, and says whether the call has time for it.
    fn allow(&mut self, bytes: usize) -> bool {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes < UNCHECKED_BYTES_MAX {
            return true;
        }
        self.unchecked_bytes = 0;
        self.shared.guard.limits.check().is_ok()
    }
}

pub(super) fn install(raw: &Connection, shared: &Arc<Shared>) -> Result<()> {
    let functions: [(&CStr, u8, Function); 6] = [
        (c"instr", 2, instr),
        (c"replace", 3, replace),
        (c"unhex", 2, unhex),
        (c"ltrim", 2, |arguments, bounds| trim(arguments, bounds, &[End::Left])),
        (c"rtrim", 2, |arguments, bounds| trim(arguments, bounds, &[End::Right])),
        (c"trim", 2, |arguments, bounds| trim(arguments, bounds, &[End::Left, End::Right])),
    ];
    for (name, count, function) in functions {
        let shared = shared.clone();
        create_text_function(
            raw,
            name,
            count,
            Box::new(move |arguments, length_max| {
                let mut bounds = Bounds { shared: &shared, length_max, unchecked_bytes: 0 };
                if !bounds.allow(arguments.iter().flatten().map(|argument| argument.bytes.len()).sum()) {
                    return Answer::Interrupted;
                }
                function(arguments, &mut bounds).unwrap_or(Answer::Null)
            }),
        )?;
    }
    Ok(())
}

fn instr<'a>([haystack, needle, _]: Arguments<'a>, _: &mut Bounds<'_>) -> Option<Answer<'a>> {
    let haystack = haystack?;
    let needle = needle?;
    let position = match memmem::find(haystack.bytes, needle.bytes) {
        None => 0,
        Some(at) if at == 0 || haystack.is_blob && needle.is_blob => at + 1,
        // In a text, a match must begin with a character, and the position counts characters.
        Some(_) if continues(needle.bytes[0]) => 0,
        Some(at) => 1 + haystack.bytes[1..=at].iter().filter(|byte| !continues(**byte)).count(),
    };
    Some(Answer::Integer(position as i64))
}

fn replace<'a>([text, pattern, replacement]: Arguments<'a>, bounds: &mut Bounds<'_>) -> Option<Answer<'a>> {
    let text = text?.bytes;
    let pattern = pattern?.bytes;
    if matches!(pattern, [] | [0, ..]) {
        return Some(Answer::Text(text.into()));
    }
    let replacement = replacement?.bytes;
    if text.len() >= bounds.length_max {
        return Some(Answer::TooBig);
    }
    let mut result = Vec::with_capacity(text.len());
    let mut copied = 0;
    for at in memmem::find_iter(text, pattern) {
        result.extend_from_slice(&text[copied..at]);
        result.extend_from_slice(replacement);
        copied = at + pattern.len();
        if result.len() + (text.len() - copied) > bounds.length_max {
            return Some(Answer::TooBig);
        }
    }
    result.extend_from_slice(&text[copied..]);
    Some(Answer::Text(result.into()))
}

#[derive(Clone, Copy)]
enum End {
    Left,
    Right,
}

fn trim<'a>([text, set, _]: Arguments<'a>, bounds: &mut Bounds<'_>, ends: &[End]) -> Option<Answer<'a>> {
    let mut text = text?.bytes;
    let set = before_nul(set?.bytes);
    if characters(set).count() * TRIM_BYTES_PER_CHARACTER > bounds.length_max {
        return Some(Answer::TooBig);
    }
    for end in ends {
        // In broken UTF-8, several characters of the set can match. The first one counts.
        while let Some(rest) = characters(set).find_map(|character| match end {
            End::Left => text.strip_prefix(character),
            End::Right => text.strip_suffix(character),
        }) {
            if !bounds.allow(set.len()) {
                return Some(Answer::Interrupted);
            }
            text = rest;
        }
    }
    Some(Answer::Text(text.into()))
}

fn unhex<'a>([text, ignored, _]: Arguments<'a>, bounds: &mut Bounds<'_>) -> Option<Answer<'a>> {
    let text = text?.bytes;
    let ignored = ignored?.bytes;
    if text.len() / 2 >= bounds.length_max {
        return Some(Answer::TooBig);
    }
    let mut codes = HashSet::new();
    for character in characters(ignored) {
        codes.insert(code_of(character));
    }
    let digit = |character: &[u8]| char::from(character[0]).to_digit(16);
    let mut blob = Vec::new();
    let mut rest = characters(before_nul(text));
    while let Some(character) = rest.next() {
        match digit(character) {
            Some(high) => blob.push((high << 4 | digit(rest.next()?)?) as u8),
            None if codes.contains(&code_of(character)) => {}
            None => return None,
        }
    }
    Some(Answer::Blob(blob))
}

fn continues(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

fn before_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// For SQLite, a leading byte takes all continuation bytes behind it, however many there are.
fn characters(mut text: &[u8]) -> impl Iterator<Item = &[u8]> {
    iter::from_fn(move || {
        let (first, others) = text.split_first()?;
        let more = others.iter().take_while(|byte| *first >= 0xc0 && continues(**byte)).count();
        text.split_off(..more + 1)
    })
}

/// SQLite's `sqlite3Utf8Read`.
fn code_of(character: &[u8]) -> u32 {
    let first = character[0];
    if first < 0xc0 {
        return first.into();
    }
    let bits = u32::from(first) & (0x7f >> first.leading_ones());
    let code = character[1..].iter().fold(bits, |code, byte| code << 6 | u32::from(byte & 0x3f));
    if code < 0x80 || (0xd800..0xe000).contains(&code) { char::REPLACEMENT_CHARACTER.into() } else { code }
}
