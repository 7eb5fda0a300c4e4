//! Finds the parts of a JSON text, as they are written. serde_json shows neither their places nor the digits of a number.

use std::borrow::Cow;
use std::iter;
use std::ops::Range;

/// The places of the strings, numbers, words and brackets. The text need not be valid.
pub fn tokens(json: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let is_gap = |byte: &u8| matches!(byte, b',' | b':') || byte.is_ascii_whitespace();
    let is_bracket = |byte: &u8| matches!(byte, b'[' | b']' | b'{' | b'}');
    let mut at = 0;
    iter::from_fn(move || {
        let start = at + json.get(at..)?.iter().position(|byte| !is_gap(byte))?;
        at = start + 1;
        if json[start] == b'"' {
            while let Some(&byte) = json.get(at) {
                at += if byte == b'\\' { 2 } else { 1 };
                if byte == b'"' {
                    break;
                }
            }
        } else if !is_bracket(&json[start]) {
            at += json[at..].iter().take_while(|byte| !is_gap(byte) && !is_bracket(byte)).count();
        }
        Some(start..at.min(json.len()))
    })
}

/// Whether the token is the name of a field.
pub(super) fn is_name(json: &[u8], token: &Range<usize>) -> bool {
    json[token.start] == b'"' && json[token.end..].trim_ascii_start().starts_with(b":")
}

/// The text of a string, without its quotes and escapes.
pub fn unquoted(string: &[u8]) -> Cow<'_, str> {
    match string {
        [b'"', text @ .., b'"'] if !text.contains(&b'\\') => String::from_utf8_lossy(text),
        _ => serde_json::from_slice::<String>(string).unwrap_or_default().into(),
    }
}

/// The token, if it is a number.
pub fn as_number(token: &[u8]) -> Option<&str> {
    matches!(token.first(), Some(b'-' | b'0'..=b'9')).then(|| str::from_utf8(token).ok()).flatten()
}

/// The values and names of a valid text, numbered in their order. The whole value has the number 0.
pub(super) struct Outline(Vec<Part>);

struct Part {
    span: Range<usize>,
    /// The number of the first part behind this one and all that it contains.
    next: usize,
}

impl Outline {
    pub(super) fn of(json: &[u8]) -> Outline {
        let mut parts: Vec<Part> = Vec::new();
        let mut open = Vec::new();
        for span in tokens(json) {
            let next = parts.len();
            match json[span.start] {
                b']' | b'}' => {
                    let Some(closed) = open.pop() else { break };
                    let Part { span: Range { start, .. }, .. } = parts[closed];
                    parts[closed] = Part { span: start..span.end, next };
                }
                first => {
                    open.extend(matches!(first, b'[' | b'{').then_some(next));
                    parts.push(Part { span, next: next + 1 });
                }
            }
        }
        Outline(parts)
    }

    pub(super) fn span(&self, part: usize) -> Range<usize> {
        self.0[part].span.clone()
    }

    /// The items of an array. For an object, each name is followed by its value.
    pub(super) fn children(&self, part: usize) -> impl Iterator<Item = usize> {
        let within = move |child: usize| (child < self.0[part].next).then_some(child);
        iter::successors(within(part + 1), move |child| within(self.0[*child].next))
    }

    /// The names of an object. The value of each is the next part.
    pub(super) fn names(&self, object: usize) -> impl Iterator<Item = usize> {
        self.children(object).step_by(2)
    }
}
