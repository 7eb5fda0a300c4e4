//! The lengths and precisions of PostgreSQL's types. The database would cut, pad or round a value beyond them.

use crate::Cell;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    /// `character varying(n)`.
    Characters(usize),
    /// `character(n)`, to which spaces at the end mean nothing.
    Padded(usize),
    /// `numeric(p,s)`, as the digits before and after the point.
    Digits { whole: usize, fraction: usize },
    /// `timestamp(p)`.
    SecondDigits(usize),
    /// One that this build does not understand, such as a negative scale. It allows no value.
    Other,
}

impl Limit {
    /// Splits a type's name, as PostgreSQL's `format_type` prints it, into the name without the limit, and the limit.
    pub(crate) fn split(type_name: &str) -> Option<(String, Limit)> {
        let (before, rest) = type_name.split_once('(')?;
        let (numbers, after) = rest.split_once(')')?;
        let numbers: Vec<usize> =
            numbers.split(',').map(str::parse).collect::<Result<_, _>>().unwrap_or_default();
        let limit = match (before, &numbers[..]) {
            ("character", &[length]) => return Some((format!("text{after}"), Limit::Padded(length))),
            ("character varying", &[length]) => Limit::Characters(length),
            ("numeric", &[all, fraction]) if all >= fraction => {
                Limit::Digits { whole: all - fraction, fraction }
            }
            ("timestamp", &[digits]) => Limit::SecondDigits(digits),
            _ => Limit::Other,
        };
        Some((format!("{before}{after}"), limit))
    }

    /// Whether the database stores the cell as it is. The cell must suit the type without the limit.
    pub(crate) fn allows(self, cell: &Cell) -> bool {
        let number;
        let text = match cell {
            Cell::Text(text) => text,
            Cell::Float(float) => {
                number = float.to_string();
                &number
            }
            Cell::Null | Cell::Integer(_) | Cell::Bytes(_) => return false,
        };
        let (before_point, after_point) = text.split_once('.').unwrap_or((text, ""));
        match self {
            Limit::Characters(length) => text.chars().count() <= length,
            Limit::Padded(length) => text.chars().count() == length && !text.ends_with(' '),
            Limit::Digits { whole, fraction } => {
                text.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'-' | b'.'))
                    && before_point.trim_start_matches(['-', '0']).len() <= whole
                    && after_point.trim_end_matches('0').len() <= fraction
            }
            Limit::SecondDigits(digits) => {
                after_point.bytes().take_while(u8::is_ascii_digit).skip(digits).all(|digit| digit == b'0')
            }
            Limit::Other => false,
        }
    }
}
