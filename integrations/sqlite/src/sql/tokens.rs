//! Splits SQL into tokens and statements. Quotes, comments and parameters must end exactly where SQLite ends them.

use super::CACHED_SQL_BYTES;

#[derive(Clone, Copy)]
pub(super) struct Token<'a> {
    text: &'a str,
    start: usize,
}

impl<'a> Token<'a> {
    /// Whether this is the given keyword or sign, without quotes.
    pub(super) fn is(self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }

    pub(super) fn is_any(self, words: &[&str]) -> bool {
        is_among(self.text, words)
    }

    pub(super) fn is_string(self) -> bool {
        self.text.starts_with('\'')
    }

    /// The text within any quotes. SQLite accepts even a string as a name.
    pub(super) fn name(self) -> &'a str {
        match self.text.as_bytes() {
            [b'\'' | b'"' | b'`' | b'[', .., b'\'' | b'"' | b'`' | b']'] => {
                &self.text[1..self.text.len() - 1]
            }
            _ => self.text,
        }
    }
}

pub(super) fn is_among(name: &str, names: &[&str]) -> bool {
    names.iter().any(|other| name.eq_ignore_ascii_case(other))
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

/// The length of the first token of `sql`, and whether it is only space or a comment.
fn measure(sql: &str) -> Option<(usize, bool)> {
    let bytes = sql.as_bytes();
    let past = |from: usize, end: &str| sql[from..].find(end).map_or(sql.len(), |at| from + at + end.len());
    let span = |from: usize, is_in: fn(u8) -> bool| {
        from + bytes[from..].iter().take_while(|&&byte| is_in(byte)).count()
    };
    Some(match bytes {
        [] => return None,
        [b' ' | b'\t'..=b'\r', ..] => (1, true),
        // A byte order mark.
        [0xef, 0xbb, 0xbf, ..] => (3, true),
        [b'-', b'-', ..] => (past(2, "\n"), true),
        [b'/', b'*', ..] => (past(2, "*/"), true),
        [b'[', ..] => (past(1, "]"), false),
        [b'x' | b'X', b'\'', ..] => (past(2, "'"), false),
        [quote @ (b'\'' | b'"' | b'`'), ..] => {
            let mut end = 0;
            while bytes.get(end) == Some(quote) {
                end = past(end + 1, &sql[..1]);
            }
            (end, false)
        }
        [b'?', ..] => (span(1, |byte| byte.is_ascii_digit()), false),
        [b'$' | b'@' | b':' | b'#', ..] => {
            // A parameter may end like an element of a Tcl array: `$name(any'thing)`.
            let end = span(1, is_in_word);
            (if bytes.get(end) == Some(&b'(') { past(end, ")") } else { end }, false)
        }
        _ => (span(0, is_in_word).max(1), false),
    })
}

pub(super) fn tokens(sql: &str) -> impl Iterator<Item = Token<'_>> {
    let mut end = 0;
    std::iter::from_fn(move || {
        loop {
            let (start, (length, is_space)) = (end, measure(&sql[end..])?);
            end += length;
            if !is_space {
                return Some(Token { text: &sql[start..end], start });
            }
        }
    })
}

/// Splits SQL into its keywords, names, values and signs, without the quotes around them, and without comments.
pub fn split_words(sql: &str) -> impl Iterator<Item = &str> {
    tokens(sql).map(Token::name)
}

/// Whether `sql` certainly has no semicolon, comment or byte order mark. Its only statement then needs no tokens.
fn is_bare(sql: &str) -> bool {
    sql.is_ascii() && !sql.contains(';') && !sql.contains("--") && !sql.contains("/*")
}

/// Splits SQL into its statements, without the semicolons, spaces and comments between them. A trigger stays whole.
pub fn split_statements(sql: &str) -> impl Iterator<Item = &str> {
    // A long script may be split piece by piece, and must not be searched to its end each time.
    let mut only = (sql.len() <= CACHED_SQL_BYTES && is_bare(sql)).then(|| sql.trim());
    let mut tokens = tokens(if only.is_some() { "" } else { sql });
    std::iter::from_fn(move || {
        if let Some(only) = only.take() {
            return (!only.is_empty()).then_some(only);
        }
        let first = tokens.find(|token| !token.is(";"))?;
        let (mut last, mut is_in_trigger) = (first, false);
        for (position, token) in tokens.by_ref().enumerate() {
            if token.is(";") && !is_in_trigger {
                break;
            }
            if position < 2 && token.is("TRIGGER") && last.is_any(&["CREATE", "TEMP", "TEMPORARY"]) {
                is_in_trigger = true;
            } else if token.is("END") && last.is(";") {
                is_in_trigger = false;
            }
            last = token;
        }
        // rusqlite's cache trims Unicode spaces. The rules must see the text that SQLite gets.
        Some(sql[first.start..last.start + last.text.len()].trim_end())
    })
}
