//! Reads the value of `--until`.
//!
//! A time follows RFC 3339, or one of the similar forms that `history`, `date` and PostgreSQL print. It must
//! name its zone, because a wrong guess would restore a state that is hours off.

use std::time::SystemTime;

use lovebird_backup::Until;
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;

/// The separators are optional, because the names of backups have none.
const FORM: &[BorrowedFormatItem<'_>] = format_description!(
    version = 2,
    "[year][optional [-]][month][optional [-]][day][first [T] [ ]]\
     [hour][optional [:]][minute][optional [[optional [:]][second][optional [[first [.] [,]][subsecond]]]]]\
     [optional [ ]][offset_hour sign:mandatory][optional [[optional [:]][offset_minute]]]"
);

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
    let text = match text.strip_suffix('Z').or(text.strip_suffix("UTC")) {
        Some(local) => &format!("{local}+00"),
        None => text,
    };
    OffsetDateTime::parse(text, FORM).ok().map(SystemTime::from)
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
