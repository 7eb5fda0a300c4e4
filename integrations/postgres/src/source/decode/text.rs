//! Reads PostgreSQL's text for arrays, bytes and timestamps. Each function returns `None` for any other text.

use std::borrow::Cow;

use time::{Date, Month};

/// PostgreSQL allows no more.
const DIMENSIONS_MAX: usize = 6;

/// One element of an array.
pub(super) enum Element<'a> {
    Null,
    Text(Cow<'a, str>),
    /// The text of the next dimension.
    Array(&'a str),
}

/// The further elements of an array. All at once, they would take many times the memory of their text.
pub(super) struct Elements<'a> {
    rest: Option<&'a str>,
    delimiter: char,
}

/// Splits the outermost dimension of a text such as `{1,NULL,"a b"}`.
pub(super) fn elements(text: &str, delimiter: char) -> Option<Elements<'_>> {
    // The bounds, as in `[0:1]={7,8}`, are shown if one does not begin at 1.
    let text = if text.starts_with('[') { text.split_once('=')?.1 } else { text };
    let inner = text.strip_prefix('{')?.strip_suffix('}')?;
    Some(Elements { rest: Some(inner).filter(|inner| !inner.is_empty()), delimiter })
}

impl<'a> Iterator for Elements<'a> {
    /// `None` for a malformed element.
    type Item = Option<Element<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        let text = self.rest.take()?;
        let Some(end) = end_of_element(text, self.delimiter) else { return Some(None) };
        self.rest = text[end..].strip_prefix(self.delimiter);
        Some(element(&text[..end]))
    }
}

fn end_of_element(text: &str, delimiter: char) -> Option<usize> {
    let mut depth: usize = 0;
    let mut is_quoted = false;
    let mut letters = text.char_indices();
    while let Some((at, letter)) = letters.next() {
        match letter {
            '\\' => _ = letters.next()?,
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '{' => depth = Some(depth + 1).filter(|depth| *depth < DIMENSIONS_MAX)?,
            '}' => depth = depth.checked_sub(1)?,
            _ if letter == delimiter && depth == 0 => return Some(at),
            _ => {}
        }
    }
    (depth == 0 && !is_quoted).then_some(text.len())
}

fn element(text: &str) -> Option<Element<'_>> {
    let Some(quoted) = text.strip_prefix('"') else {
        return Some(match text {
            "NULL" => Element::Null,
            _ if text.starts_with('{') => Element::Array(text),
            _ => Element::Text(text.into()),
        });
    };
    let mut letters = quoted.strip_suffix('"')?.chars();
    let mut plain = String::with_capacity(quoted.len());
    while let Some(letter) = letters.next() {
        plain.push(if letter == '\\' { letters.next()? } else { letter });
    }
    Some(Element::Text(plain.into()))
}

/// Reads a text such as `\x00ff`.
pub(super) fn bytes(text: &str) -> Option<Vec<u8>> {
    let digit = |letter: u8| char::from(letter).to_digit(16);
    let (pairs, []) = text.strip_prefix("\\x")?.as_bytes().as_chunks() else { return None };
    pairs.iter().map(|[high, low]| Some((digit(*high)? * 16 + digit(*low)?) as u8)).collect()
}

/// Turns `2001-02-03 04:05:06+00` into `2001-02-03T04:05:06Z`. A timestamp without a zone gets no `Z`.
pub(super) fn rfc_3339(text: &str) -> Option<String> {
    let (date, time) = text.split_once(' ').filter(|_| !text.ends_with("BC"))?;
    Some(format!("{date}T{}", time.replace("+00", "Z")))
}

/// The seconds and nanoseconds since 1970. A timestamp without a zone counts as UTC.
pub(super) fn unix_time(text: &str) -> Option<[u64; 2]> {
    let text = text.strip_suffix("+00").unwrap_or(text);
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let (year, rest) = whole.split_once('-')?;
    let parts: Vec<u8> = rest.split(['-', ' ', ':']).map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let [month, day, hour, minute, second] = parts[..] else { return None };
    let date = Date::from_calendar_date(year.parse().ok()?, Month::try_from(month).ok()?, day).ok()?;
    let seconds = date.with_hms(hour, minute, second).ok()?.assume_utc().unix_timestamp();
    Some([seconds.try_into().ok()?, format!("{fraction:0<9}").parse().ok()?])
}
