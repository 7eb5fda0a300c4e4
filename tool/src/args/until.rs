//! Reads the value of `--until`.
//!
//! A time follows RFC 3339, or one of the similar forms that `history`, `date` and PostgreSQL print. It must
//! name its zone, because a wrong guess would restore a state that is hours off.

use std::str::FromStr;
use std::time::SystemTime;

use lovebird_backup::Until;
use time::{Date, Month, Time, UtcOffset};

const NANOSECOND_DIGITS: usize = 9;

pub(super) fn parse(text: &str) -> Result<Until, &'static str> {
    let text = text.trim().to_ascii_uppercase();
    if let Ok(index) = text.parse() {
        return Ok(Until::Index(index));
    }
    match instant(&text) {
        Some(time) if time < SystemTime::UNIX_EPOCH => Err("the time lies before 1970"),
        Some(time) => Ok(Until::Time(time)),
        None if instant(&format!("{text}Z")).is_some() => {
            Err("the time lacks its zone: add Z for UTC, or an offset such as +01:00")
        }
        None => Err("expected a log index, or a time such as 2026-12-30T14:05:00Z"),
    }
}

fn instant(text: &str) -> Option<SystemTime> {
    let (day, rest) = text.split_once(['T', ' '])?;
    let (clock, zone) = rest.split_at(rest.find(['Z', 'U', '+', '-', ' '])?);
    Some(date(day)?.with_time(time_of_day(clock)?).assume_offset(offset(zone.trim())?).into())
}

fn date(text: &str) -> Option<Date> {
    let (year, rest) = field(text, 4, '-')?;
    let (month, day) = field(rest, 2, '-')?;
    let month = Month::try_from(digits::<u8>(month, 2)?).ok()?;
    Date::from_calendar_date(digits(year, 4)?, month, digits(day, 2)?).ok()
}

fn time_of_day(text: &str) -> Option<Time> {
    let (hour, rest) = field(text, 2, ':')?;
    let (minute, rest) = field(rest, 2, ':')?;
    let rest = if rest.is_empty() { "00" } else { rest };
    let (second, fraction) = rest.split_once(['.', ',']).unwrap_or((rest, ""));
    let nanosecond = digits(&format!("{fraction:0<NANOSECOND_DIGITS$}"), NANOSECOND_DIGITS)?;
    Time::from_hms_nano(digits(hour, 2)?, digits(minute, 2)?, digits(second, 2)?, nanosecond).ok()
}

fn offset(text: &str) -> Option<UtcOffset> {
    let (sign, rest) = match text.split_at_checked(1)? {
        _ if ["Z", "UTC"].contains(&text) => return Some(UtcOffset::UTC),
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let (hours, minutes) = field(rest, 2, ':')?;
    let minutes: i8 = if minutes.is_empty() { 0 } else { digits(minutes, 2)? };
    UtcOffset::from_hms(sign * digits::<i8>(hours, 2)?, sign * minutes, 0).ok()
}

/// Splits off `width` characters. The separator is optional, because the names of backups have none.
fn field(text: &str, width: usize, separator: char) -> Option<(&str, &str)> {
    let (field, rest) = text.split_at_checked(width)?;
    Some((field, rest.strip_prefix(separator).unwrap_or(rest)))
}

/// Reads a number with exactly `count` digits.
fn digits<T: FromStr>(text: &str, count: usize) -> Option<T> {
    text.parse().ok().filter(|_| text.len() == count && text.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use lovebird_backup::rfc3339;

    use super::*;

    #[test]
    fn times_are_read_as_people_and_programs_write_them() {
        for (text, seconds) in [
            ("2026-12-30T14:05:07Z", "07.000"),
            ("20261230T140507Z", "07.000"),
            ("2026-12-30t14:05z", "00.000"),
            ("2026-12-30 14:05:07.118 UTC", "07.118"),
            ("2026-12-30 15:05:07.5+01", "07.500"),
            ("2026-12-30 10:35:07 -0330", "07.000"),
            ("2026-12-31T00:05:07,123456789+10:00", "07.123"),
        ] {
            let Ok(Until::Time(time)) = parse(text) else { panic!("{text} is no time") };
            assert_eq!(rfc3339(time), format!("2026-12-30T14:05:{seconds}Z"));
        }
        assert!(matches!(parse("17"), Ok(Until::Index(17))));
    }

    #[test]
    fn nothing_is_guessed() {
        assert!(parse("2026-12-30 14:05:07").unwrap_err().contains("lacks its zone"));
        for text in ["", "-1", "2026-12-30", "2026-02-30T14:05Z", "2026-12-30 14:05 CET", "1969-01-01T00:00Z"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
