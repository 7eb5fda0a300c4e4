//! Keeps the lines of reports short, however large the values in them are.

/// Most characters of a printed row, without its indentation.
const ROW_CHARS_MAX: usize = 160;

/// Most rows into which one line is broken.
const ROWS_MAX: usize = 10;

/// Indents all lines but the first. Breaks long lines, at spaces if possible, and cuts very long ones.
pub(crate) fn wrap(text: &str) -> String {
    text.lines().map(|line| rows(line).join("\n      ")).collect::<Vec<_>>().join("\n    ")
}

fn rows(mut line: &str) -> Vec<&str> {
    let mut rows = Vec::new();
    while let Some((limit, _)) = line.char_indices().nth(ROW_CHARS_MAX) {
        let (row, rest) = line.split_at(line[..limit].rfind(' ').unwrap_or(limit));
        rows.push(row);
        line = if rows.len() < ROWS_MAX { rest.trim_start() } else { "…" };
    }
    rows.push(line);
    rows
}

#[cfg(test)]
mod tests {
    use lovebird::check::engine::diff::abridge;

    use super::*;

    #[test]
    fn a_huge_value_takes_a_few_short_rows() {
        for value in ["é".repeat(4000), "wörd ".repeat(4000)] {
            let text = wrap(&format!("It differs.\n{value}\nDo this."));
            assert!(text.starts_with("It differs.\n") && text.ends_with("…\n    Do this."), "{text}");
            assert!(
                text.lines().count() == 13 && text.lines().all(|row| row.chars().count() < 170),
                "{text}"
            );
            assert_eq!(abridge(&value).chars().count(), 201);
        }
    }
}
