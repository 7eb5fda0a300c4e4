//! The functions that search one text for another are the library's own. They must have SQLite's results, and heed the time limit.

use std::sync::Arc;

use lovebird::store::{Allowance, Store};
use lovebird_sqlite::SqliteStore;
use lovebird_sqlite::rusqlite::limits::Limit;
use lovebird_sqlite::rusqlite::{Connection, Row};

use crate::replicas::{Replica, context};

const PAIRWISE: [&str; 5] = ["instr", "unhex", "trim", "ltrim", "rtrim"];

fn letters(letter: char, count: usize) -> String {
    format!("printf('%.*c', {count}, '{letter}')")
}

/// Compares the rows or the error of each query with those of a plain connection that has the same limit on a value.
fn assert_like_sqlite(value_bytes: i32, queries: impl IntoIterator<Item = String>) {
    let plain = Connection::open_in_memory().unwrap();
    plain.set_limit(Limit::SQLITE_LIMIT_LENGTH, value_bytes).unwrap();
    let replica = Replica::new();
    let db = replica.begin(&context(1));
    db.limit_steps(u64::MAX);
    let text = |row: &Row<'_>| row.get::<_, String>(0);
    for sql in queries {
        let ours: Result<Vec<_>, _> =
            db.prepare(&sql).unwrap().query_map([], text).and_then(Iterator::collect);
        let theirs: Result<Vec<_>, _> =
            plain.prepare(&sql).unwrap().query_map([], text).and_then(Iterator::collect);
        match (ours, theirs) {
            (Ok(ours), Ok(theirs)) => {
                assert!(!ours.is_empty() && ours.len() == theirs.len(), "{sql}");
                ours.iter().zip(&theirs).for_each(|(ours, theirs)| assert_eq!(ours, theirs));
            }
            (ours, theirs) => assert_eq!(ours, theirs, "{sql}"),
        }
    }
}

#[test]
fn each_function_has_the_results_of_sqlite_for_all_pairs_of_odd_values() {
    let bytes = [
        "",
        "61",
        "6161",
        "616161",
        "616261",
        "2061",
        "00",
        "6100",
        "0061",
        "610061",
        "c3a4",
        "61c3a4c3a4",
        "c3",
        "a4",
        "a4a4",
        "a461",
        "c3a4a4",
        "c3c3a4",
        "c3a4c3",
        "c080",
        "efbfbd",
        "efbfbe",
        "eda080",
        "ff",
        "f09f9880",
        "fcbfbfbfbfbfbf",
        "3161",
        "31",
        "312d61",
        "31612d3262",
        "2d",
        "3161c3a43262",
        "3161c0803262",
        "3161003262",
        "3161efbfbe",
        "3161a4",
    ];
    let values = bytes.iter().flat_map(|hex| [format!("(x'{hex}')"), format!("(CAST(x'{hex}' AS TEXT))")]);
    let others = ["(NULL)", "(1)", "(-11)", "(1.0)", "(1e100)", "(0.1)"].map(String::from);
    let values = Vec::from_iter(values.chain(others)).join(",");
    let calls = PAIRWISE.iter().map(|name| format!("{name}(a.v, b.v)"));
    let replacing = ["NULL", "''", "'ä'", "x'0080'", "2.5"].map(|by| format!("replace(a.v, b.v, {by})"));
    let shown = |value: &str| format!("typeof({value}) || ' ' || hex({value})");
    assert_like_sqlite(
        16 << 20,
        calls.chain(replacing).map(|call| {
            let line = [format!("'{}'", call.replace('\'', "")), shown("a.v"), shown("b.v"), shown(&call)]
                .join(" || ', ' || ");
            format!("WITH t(v) AS (VALUES {values}) SELECT {line} FROM t a, t b")
        }),
    );
}

#[test]
fn each_function_fails_at_the_same_length_as_in_sqlite() {
    const LIMIT: usize = 256 << 10;
    let mut calls = Vec::new();
    for count in LIMIT - 2..=LIMIT + 1 {
        let text = format!("CAST(zeroblob({}) AS TEXT) || 'a'", count - 1);
        calls.extend(["''", "'b'", "'bb'", "'bbb'"].map(|by| format!("replace({text}, 'a', {by})")));
        calls.push(format!("replace({text}, '', 'b')"));
    }
    calls.extend((LIMIT / 12..LIMIT / 12 + 2).map(|count| format!("trim('a', {})", letters('ä', count))));
    // A recursive statement has the lower limit.
    let query = |call| {
        format!(
            "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2) SELECT '' || octet_length({call}) FROM n"
        )
    };
    assert_like_sqlite(LIMIT as i32, calls.into_iter().map(query));
}

/// SQLite's own functions need hours for these.
#[test]
fn a_search_in_long_values_takes_linear_time() {
    let replica = Replica::new();
    let db = replica.begin(&context(1));
    let long = letters('a', 4_000_000);
    let absent = format!("{} || 'b'", letters('a', 2_000_000));
    let dashes = format!("{} || '-'", letters('x', 1_000_000));
    for (call, expected) in [
        (format!("instr({long}, {absent})"), 0),
        (format!("length(replace({long}, {absent}, ''))"), 4_000_000),
        (format!("length(unhex({} || '61', {dashes}))", letters('-', 1_000_000)), 1),
    ] {
        assert_eq!(db.query_row(&format!("SELECT {call}"), [], |row| row.get(0)), Ok(expected));
    }
}

#[test]
fn each_function_ends_when_its_call_is_interrupted() {
    let replica = Replica::new();
    let calls = PAIRWISE.map(|name| format!("{name}(?1, ?2)"));
    for call in calls.into_iter().chain(["replace(?1, ?2, '')".to_owned()]) {
        let allowance = Arc::new(Allowance::default());
        let mut db = replica.begin(&context(1).with_allowance(allowance.clone()));
        // The interruption comes between two rows. For the second one, only the function looks at the time.
        let sql = format!("SELECT 1 UNION ALL SELECT {call} IS NULL");
        let texts = ["a".repeat(1 << 20), "b".repeat(1 << 20) + "a"];
        let interrupt = |row: &Row<'_>| row.get(0).map(|is_set| allowance.set_interrupted(is_set));
        db.prepare(&sql).unwrap().for_each(texts, interrupt).unwrap_err();
        allowance.set_interrupted(false);
        assert!(Allowance::is_exceeded(&SqliteStore::end_call(&mut db).unwrap_err()), "{call}");
    }
}

/// `trim` is the one whose time stays quadratic.
#[test]
fn a_trim_that_has_begun_is_interrupted() {
    let replica = Replica::new();
    let allowance = Arc::new(Allowance::default());
    let mut db = replica.begin(&context(1).with_allowance(allowance.clone()));
    let texts = ["a".repeat(1 << 20), "b".repeat(1 << 20) + "a"];
    std::thread::scope(|scope| {
        // The result is the same at any time. After this pause, the function is most likely running.
        scope.spawn(|| {
            std::thread::sleep(std::time::Duration::from_millis(200));
            allowance.set_interrupted(true);
        });
        db.execute("SELECT trim(?1, ?2)", texts).unwrap_err();
    });
    assert!(Allowance::is_exceeded(&SqliteStore::end_call(&mut db).unwrap_err()));
}
