//! Formats numbers, lists and tables for people.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird::NodeId;
use lovebird::operations::Standing;

/// Formats node ids: `node 1`, `nodes 1 and 2`, `nodes 1, 2 and 3`.
pub(crate) fn nodes(ids: impl IntoIterator<Item = NodeId>) -> String {
    let ids: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    match ids.split_last() {
        None => "no node".to_owned(),
        Some((only, [])) => format!("node {only}"),
        Some((last, others)) => format!("nodes {} and {last}", others.join(", ")),
    }
}

/// Formats a list for a table: `1,2,3`, or `-` if it is empty.
pub(crate) fn commas(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "-".to_owned() } else { items.join(",") }
}

/// Formats the beginning of a list that may be long: `a, b, c, d, e and 7 more`.
pub(crate) fn first_few(items: &[String]) -> String {
    const SHOWN: usize = 5;
    match items.split_at_checked(SHOWN) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => items.join(", "),
    }
}

/// Formats the labels of groups at the beginning of a line: `Group 0`, `Groups 0, orders/1`.
pub(crate) fn groups(labels: &[String]) -> String {
    format!("{} {}", if labels.len() == 1 { "Group" } else { "Groups" }, first_few(labels))
}

/// Formats ascending numbers as ranges: `1-4, 7`.
pub(crate) fn ranges(numbers: &[u32]) -> String {
    let range = |run: &[u32]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => commas(run),
    };
    numbers.chunk_by(|a, b| a + 1 == *b).map(range).collect::<Vec<_>>().join(", ")
}

/// Returns each number once, in ascending order.
pub(crate) fn distinct(numbers: impl Iterator<Item = u32>) -> Vec<u32> {
    numbers.collect::<BTreeSet<u32>>().into_iter().collect()
}

/// Formats a count with its noun: `1 record`, `2 records`.
pub(crate) fn count(number: u64, one: &str) -> String {
    format!("{number} {one}{}", if number == 1 { "" } else { "s" })
}

/// Formats a duration as a whole number of the unit that fits best.
pub(crate) fn duration(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0 => format!("{} ms", time.as_millis()),
        1..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}

/// Formats a size in the largest unit that fits.
pub(crate) fn bytes(number: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let Some((power, unit)) = units.into_iter().find(|(power, _)| number >> power > 0) else {
        return count(number, "byte");
    };
    format!("{:.1} {unit}", number as f64 / (1_u64 << power) as f64)
}

/// Returns `part` as a percentage of `whole`; 100 if `whole` is 0.
pub(crate) fn percent(part: u64, whole: u64) -> u64 {
    let percent = (u128::from(part) * 100).checked_div(whole.into()).unwrap_or(100);
    u64::try_from(percent).unwrap_or(u64::MAX).min(100)
}

/// Formats an optional value; `-` if there is none.
pub(crate) fn or_dash(what: Option<impl ToString>) -> String {
    what.map_or_else(|| "-".to_owned(), |what| what.to_string())
}

pub(crate) fn standing(standing: Standing) -> &'static str {
    match standing {
        Standing::Voter => "voter",
        Standing::Joining => "joining",
        Standing::Leaving => "leaving",
        Standing::Learner => "learner",
    }
}

/// Formats a table. Each column is as wide as its longest cell. There is one exception: if a row has fewer cells than the heading, the last
/// cell of this row may be wider than its column.
pub(crate) fn table(heading: &[&str], rows: &[Vec<String>]) -> String {
    let heading: Vec<String> = heading.iter().map(|title| (*title).to_owned()).collect();
    let rows = || std::iter::once(&heading).chain(rows);
    let cells = |row: &Vec<String>| if row.len() < heading.len() { row.len() - 1 } else { row.len() };
    let width = |column: usize| {
        let whole = rows().filter(|row| column < cells(row));
        whole.filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max()
    };
    let widths: Vec<usize> = (0..heading.len()).map(|column| width(column).unwrap_or(0)).collect();
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_read_as_sentences_do() {
        assert_eq!(nodes([]), "no node");
        assert_eq!(nodes([4]), "node 4");
        assert_eq!(ranges(&[1, 2, 3, 5, 7, 8]), "1-3, 5, 7-8");
        assert_eq!(nodes([1, 4]), "nodes 1 and 4");
        assert_eq!(nodes([1, 2, 4]), "nodes 1, 2 and 4");
        assert_eq!((count(0, "record"), count(1, "record")), ("0 records".to_owned(), "1 record".to_owned()));
    }

    #[test]
    fn times_and_sizes_use_the_best_unit() {
        let shown =
            [0, 999, 1000, 119_999, 120_000, 7_199_999, 7_200_000].map(Duration::from_millis).map(duration);
        assert_eq!(shown, ["0 ms", "999 ms", "1 s", "119 s", "2 min", "119 min", "2 h"]);
        let shown = [0, 1, 1023, 1024, 1536, 64 << 20, 5 << 30, 3 << 40, u64::MAX].map(bytes);
        let expected = [
            "0 bytes",
            "1 byte",
            "1023 bytes",
            "1.0 KiB",
            "1.5 KiB",
            "64.0 MiB",
            "5.0 GiB",
            "3.0 TiB",
            "16777216.0 TiB",
        ];
        assert_eq!(shown, expected);
        assert_eq!([percent(0, 0), percent(0, 3), percent(2, 3), percent(9, 3)], [100, 0, 66, 100]);
        assert_eq!(percent(u64::MAX, u64::MAX), 100);
    }

    #[test]
    fn columns_are_as_wide_as_they_need() {
        let row = |cells: &[&str]| cells.iter().map(|cell| (*cell).to_owned()).collect::<Vec<_>>();
        let rows =
            [row(&["a:1", "1", "leader"]), row(&["b:22", "it does not answer"]), row(&["c:1", "12", "-"])];
        let expected = "\
address  node  role
a:1      1     leader
b:22     it does not answer
c:1      12    -";
        assert_eq!(table(&["address", "node", "role"], &rows), expected);
    }
}
