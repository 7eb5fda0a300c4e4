//! Finds the items in the body of a batch, without building a tree of its JSON.

use std::ops::Range;

use axum::http::StatusCode;
use lovebird_core::ports::access::Rejection;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::serve::{Failure, json};

/// The most items in one request. The place of an item must fit into a session's window of 16 bits.
pub(in crate::serve) const ITEMS_MAX: usize = 10_000;

/// The items of a body. Their JSON is not checked yet.
pub(super) struct Items<'a> {
    body: &'a [u8],
    ranges: Vec<Range<usize>>,
    is_array: bool,
    count_max: usize,
}

impl<'a> Items<'a> {
    /// A body that begins with `[` is an array, unless the request says that it `has_lines`.
    pub(super) fn of(body: &'a [u8], has_lines: bool, count_max: usize) -> Result<Self, Failure> {
        let body = json::without_mark(body);
        let start = body.len() - body.trim_ascii_start().len();
        // A NUL after the bracket shows UTF-16. The error of the first line names that cause.
        let is_array = !has_lines && body.get(start) == Some(&b'[') && body.get(start + 1) != Some(&0);
        let mut items = Items { body, ranges: Vec::new(), is_array, count_max };
        match body.get(start) {
            None => {
                let text = "the body is empty: send a JSON array, or one item in each line";
                return Err(Failure::refusal(StatusCode::BAD_REQUEST, Rejection::Malformed, text));
            }
            Some(_) if is_array => items.split_array(start + 1)?,
            Some(_) => items.split_lines()?,
        }
        Ok(items)
    }

    pub(super) fn len(&self) -> usize {
        self.ranges.len()
    }

    /// The size of one item's JSON.
    pub(super) fn bytes(&self, place: usize) -> usize {
        self.ranges[place].len()
    }

    /// Reads one item. The failure has the line and the column within the whole body.
    pub(super) fn read<T: DeserializeOwned>(&self, place: usize) -> Result<T, Failure> {
        let range = self.ranges[place].clone();
        let item = &self.body[range.clone()];
        json::read(item).map_err(|unplaced| {
            let failure = json::read::<T>(&self.alone(range)).err().unwrap_or(unplaced);
            if self.is_array || is_one_value(item) {
                return failure;
            }
            let reason = failure.field("error").as_str().unwrap_or_default();
            let text = format!("{reason}. Each line must have one whole item, unless the body is one array");
            failure.with("error", text)
        })
    }

    /// Says to which item a failure belongs.
    pub(super) fn blame(&self, place: usize, failure: Failure) -> Failure {
        let failure = failure.of_item(place);
        if !failure.field("line").is_null() {
            return failure;
        }
        failure.with("line", self.line_and_column(self.ranges[place].start).0)
    }

    /// A [hash](digest_of) of all items. It is the same for an array and for lines.
    pub(super) fn digest(&self) -> u64 {
        digest_of(self.ranges.iter().map(|range| &self.body[range.clone()]))
    }

    fn split_lines(&mut self) -> Result<(), Failure> {
        let (body, mut start) = (self.body, 0);
        for line in body.split(|byte| *byte == b'\n') {
            // Files that were joined have a byte order mark within.
            let item = json::without_mark(line).trim_ascii_start();
            if !item.is_empty() {
                self.push(start + line.len() - item.len()..start + line.len())?;
            }
            start += line.len() + 1;
        }
        Ok(())
    }

    /// Splits at the commas that are outside of all strings and brackets. The first item begins at `start`.
    fn split_array(&mut self, mut start: usize) -> Result<(), Failure> {
        let (body, mut at, mut depth) = (self.body, start, 0_usize);
        while let Some(&byte) = body.get(at) {
            match byte {
                b'[' | b'{' => depth += 1,
                b']' | b'}' if depth > 0 => depth -= 1,
                b',' | b']' if depth == 0 => {
                    let item = body[start..at].trim_ascii_start();
                    if !json::without_mark(item).trim_ascii().is_empty() {
                        self.push(at - item.len()..at)?;
                    } else if byte == b',' || !self.ranges.is_empty() {
                        return Err(self.malformed(at, "expected a value").of_item(self.len()));
                    }
                    start = at + 1;
                    if byte == b']' {
                        return self.check_end(start);
                    }
                }
                _ => {}
            }
            at += token_length(&body[at..]);
        }
        let start = body.len() - body[start..].trim_ascii_start().len();
        Err(self.malformed(start, "the body ends within this item or within its array").of_item(self.len()))
    }

    fn check_end(&self, end: usize) -> Result<(), Failure> {
        let text =
            "more follows the array (if each line is an item, send Content-Type: application/x-ndjson)";
        match self.body[end..].trim_ascii_start() {
            [] => Ok(()),
            rest => Err(self.malformed(self.body.len() - rest.len(), text)),
        }
    }

    fn push(&mut self, range: Range<usize>) -> Result<(), Failure> {
        if self.len() == self.count_max {
            let text = format!("the body has too many items: at most {} are allowed", self.count_max);
            return Err(Failure::refusal(StatusCode::PAYLOAD_TOO_LARGE, Rejection::Malformed, text));
        }
        self.ranges.push(range);
        Ok(())
    }

    /// The body up to the end of an item, with spaces in place of all before the item. So a parser's error has the true line and column.
    fn alone(&self, range: Range<usize>) -> Vec<u8> {
        let before = self.body[..range.start].iter().map(|byte| if *byte == b'\n' { b'\n' } else { b' ' });
        before.chain(self.body[range].iter().copied()).collect()
    }

    fn malformed(&self, at: usize, what: &str) -> Failure {
        let (line, column) = self.line_and_column(at);
        let text = format!("invalid JSON: {what} at line {line} column {column}");
        Failure::refusal(StatusCode::BAD_REQUEST, Rejection::Malformed, text)
            .with("line", line)
            .with("column", column)
    }

    /// The line and the column of the byte at this offset. Both count from 1.
    fn line_and_column(&self, at: usize) -> (usize, usize) {
        let lines = self.body[..at].split(|byte| *byte == b'\n');
        lines.fold((0, 0), |(count, _), line| (count + 1, line.len() + 1))
    }
}

fn is_one_value(json: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(json).is_ok()
}

/// The length of the string with which `json` begins, or else 1. A string without an end takes all the rest.
fn token_length(json: &[u8]) -> usize {
    if json[0] != b'"' {
        return 1;
    }
    let mut at = 1;
    while let Some(byte) = json.get(at) {
        match byte {
            b'"' => return at + 1,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    json.len()
}

/// A JSON string with only those escapes that JSON requires.
fn respelled(string: &[u8]) -> Option<Vec<u8>> {
    serde_json::to_vec(&serde_json::from_slice::<String>(string).ok()?).ok()
}

/// A hash of values that are valid JSON. It is the same with any spaces, any escapes and any order of an object's fields. Stored keys
/// depend on this hash, so never change it.
pub(in crate::serve) fn digest_of<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut hash = FNV_BASIS;
    // For each open object: the hash of what came before it, and the sum of its fields' hashes. `None` for an array.
    let mut open: Vec<Option<(u64, u64)>> = Vec::new();
    for mut rest in values {
        while !rest.is_empty() {
            let token;
            (token, rest) = rest.split_at(token_length(rest));
            hash = match (token[0], open.last_mut()) {
                (byte, _) if byte.is_ascii_whitespace() => hash,
                (b'"', _) if token.contains(&b'\\') => {
                    fnv(hash, respelled(token).as_deref().unwrap_or(token))
                }
                (b'{', _) => {
                    open.push(Some((hash, 0)));
                    FNV_BASIS
                }
                (b'[', _) => {
                    open.push(None);
                    fnv(hash, token)
                }
                (b',', Some(Some((_, sum)))) => {
                    *sum = sum.wrapping_add(mix(hash));
                    FNV_BASIS
                }
                (b'}' | b']', _) => match open.pop().flatten() {
                    Some((before, sum)) => fnv(before, &sum.wrapping_add(mix(hash)).to_le_bytes()),
                    None => fnv(hash, token),
                },
                _ => fnv(hash, token),
            };
        }
        hash = fnv(hash, b"\n");
    }
    hash
}

const FNV_BASIS: u64 = 0xcbf2_9ce4_8422_2325;

/// Continues a hash by FNV-1a.
fn fnv(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

/// The last step of SplitMix64. Without it, two fields could swap their values and keep their sum.
fn mix(hash: u64) -> u64 {
    let hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ hash >> 31
}
