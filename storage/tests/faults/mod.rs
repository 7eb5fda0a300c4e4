//! Tests every fault in the table of the crate's documentation. The test fails if the table does not match the results. With
//! `LOVEBIRD_WRITE_TABLE=1`, the test writes a new table. Review the new table before you commit it.

mod crashes;
mod damage;
mod disk_errors;
mod kill;
mod verdict;

use std::fmt::Write;

use verdict::Row;

const TABLE: &str = include_str!("../../src/faults.md");

fn render(sections: [(&str, Vec<Row>); 3]) -> String {
    let mut table = String::new();
    for (title, rows) in sections {
        if !table.is_empty() {
            table.push('\n');
        }
        writeln!(table, "| {title} | verdict |\n|---|---|").unwrap();
        for Row { fault, verdict } in rows {
            writeln!(table, "| {fault} | {verdict} |").unwrap();
        }
    }
    table
}

#[test]
#[ignore = "slow"]
fn table_of_faults_in_the_documentation_is_up_to_date() {
    let table = render([
        ("damage or loss on the disk", damage::rows()),
        ("failure of the disk", disk_errors::rows()),
        ("moment of a power loss", crashes::rows()),
    ]);
    if std::env::var_os("LOVEBIRD_WRITE_TABLE").is_some() {
        std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/src/faults.md"), &table).unwrap();
    } else {
        for (happens, written) in table.lines().zip(TABLE.lines()) {
            assert_eq!(
                happens, written,
                "src/faults.md is outdated: run this test with LOVEBIRD_WRITE_TABLE=1"
            );
        }
        assert_eq!(
            table.len(),
            TABLE.len(),
            "src/faults.md is outdated: run this test with LOVEBIRD_WRITE_TABLE=1"
        );
    }
}
