//! No call of one of SQLite's own functions escapes the time limit: it is refused before it begins, or is short.

use std::ops::Range;
use std::sync::Arc;

use lovebird::store::{Allowance, CallEnd, Store};
use lovebird_sqlite::rusqlite::{self, ErrorCode, Row};
use lovebird_sqlite::{Connection, SqliteStore};

use crate::replicas::{Replica, Replicas, context};

/// An object with a key for each number.
fn object(numbers: Range<u32>, value: &str) -> String {
    format!("{{{}}}", Vec::from_iter(numbers.map(|number| format!("\"k{number:05}\":{value}"))).join(","))
}

/// The length of an array of zeros is about twice their number.
fn zeros(count: usize) -> String {
    format!("[{}0]", "0,".repeat(count - 1))
}

fn calls(names: &[&str], arguments: &str) -> Vec<String> {
    names.iter().map(|name| format!("{name}({arguments})")).collect()
}

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| text.to_string()).collect()
}

/// Expressions, with the values of `?1` and `?2`. They are only a few times over the limit, so that a missing refusal is no endless test.
fn hostile_calls() -> Vec<(Vec<String>, [String; 2])> {
    let readers = ["json_extract", "jsonb_extract", "json_remove", "jsonb_remove"];
    let writers = ["set", "insert", "replace", "array_insert"]
        .map(|verb| [format!("json_{verb}"), format!("jsonb_{verb}")]);
    let writers = Vec::from_iter(writers.iter().flatten().map(String::as_str));
    let patches = texts(&["json_patch(?1, ?2)", "jsonb_patch(?1, ?2)", "json_patch(jsonb(?1), jsonb(?2))"]);
    let letters = "a".repeat(200_000);
    let almost = "a".repeat(40_000) + "b";
    let dots = ".".repeat(200_000);
    let empty_keys = format!("{{{}\"z\":0}}", "\"\":0,".repeat(200_000));
    let line_breaks = format!("$.\"{}b\"", "\\\n".repeat(100_000));
    // All parts go into one object of the target.
    let parts = |key: &dyn Fn(u32) -> String| {
        let part =
            |number: u32| format!("\"{}\":{}", key(number), object(100 * number..100 * number + 100, "0"));
        format!("{{{}}}", Vec::from_iter((0..400).map(part)).join(","))
    };
    vec![
        (
            texts(&["?1 LIKE ?2", "?1 LIKE ?2 ESCAPE '!'", "?1 LIKE CAST(?2 AS BLOB)"]),
            [letters.clone(), format!("%{almost}")],
        ),
        (texts(&["?1 GLOB '*' || ?2", "?1 GLOB '*[^' || ?2 || ']'"]), [letters, almost]),
        // Many paths.
        (
            [
                calls(&readers, &format!("?1{}", ", ?2".repeat(998))),
                calls(&writers, &format!("?1{}", ", ?2, 0".repeat(499))),
            ]
            .concat(),
            [zeros(5_000_000), "$[#-1]".to_owned()],
        ),
        // One path, which is slow to compare with each key.
        (
            [
                calls(&readers, "?1, ?2"),
                calls(&writers, "?1, ?2, 0"),
                calls(&["json_type", "json_array_length"], "?1, ?2"),
                texts(&["?1 -> ?2", "?1 ->> ?2", "(SELECT count(*) FROM json_each(?1, ?2))"]),
                texts(&["(SELECT count(*) FROM jsonb_each(?1, ?2))"]),
            ]
            .concat(),
            [empty_keys.clone(), line_breaks],
        ),
        (
            texts(&["(SELECT path FROM json_tree(?1, ?2))", "(SELECT path FROM jsonb_tree(?1, ?2))"]),
            [format!("{{\"{dots}\":0}}"), format!("$.\"{dots}\"")],
        ),
        // Each key of the patch is searched among the target's keys, or among the earlier ones of the patch.
        (patches.clone(), [empty_keys, object(0..15_000, "null")]),
        (patches.clone(), ["{}".to_owned(), object(0..40_000, "0")]),
        (patches.clone(), ["{}".to_owned(), parts(&|_| "a".to_owned())]),
        (patches.clone(), ["{}".to_owned(), parts(&|number| "\\\n".repeat(number as usize) + "a")]),
        // Each key of the patch moves the rest of the target.
        (
            patches,
            [
                format!("{{\"a\":0,\"b\":\"{}\"}}", "x".repeat(10_000_000)),
                format!("{{{}\"a\":0}}", "\"a\":0,\"a\":\"a longer value\",".repeat(15_000)),
            ],
        ),
        // Linear work, on very many arguments.
        (
            vec![
                format!("max(?1 COLLATE NOCASE{})", ", ?1".repeat(998)),
                format!("printf(?2{})", ", ?1".repeat(998)),
            ],
            ["1".repeat(5_000_000), "%d".repeat(998)],
        ),
    ]
}

#[track_caller]
fn assert_refused<T>(result: rusqlite::Result<T>, sql: &str) {
    let Err(error) = result else { panic!("{sql:.80} has run") };
    assert_eq!(error.sqlite_error_code(), Some(ErrorCode::TooBig), "{sql:.80}: {error}");
    assert!(error.to_string().contains("too much work"), "{sql:.80}: {error}");
}

#[test]
fn a_call_that_would_take_too_long_is_refused_in_writes_and_queries() {
    let replica = Replica::new();
    replica.write("CREATE TABLE t (a)");
    let mut view = replica.store.view().unwrap();
    // Queries need no version.
    SqliteStore::begin_query(&mut view, &context(1).with_library_version(8)).unwrap();
    let mut db = replica.begin(&context(2));
    for (calls, [first, second]) in hostile_calls() {
        for call in calls {
            let select = format!("SELECT {call} WHERE ?2 NOT NULL");
            assert_refused(view.execute(&select, (&first, &second)), &call);
            assert_refused(db.execute(&format!("INSERT INTO t {select}"), (&first, &second)), &call);
        }
    }
    // A refusal is a reply like any other error.
    SqliteStore::end_query(&mut view).unwrap();
    assert_eq!(SqliteStore::end_call(&mut db).unwrap(), CallEnd::Kept);
}

#[test]
fn all_replicas_refuse_a_call_wherever_it_stands() {
    let slow = "printf('%.*c', 200000 + a, 'a') LIKE printf('%%%.*cb', 40000, 'a')";
    let mut replicas = Replicas::with(&format!(
        "CREATE TABLE t (a); INSERT INTO t VALUES (0);
        CREATE VIEW v AS SELECT {slow} FROM t;
        CREATE TABLE checked (a CHECK (a = 0 OR {slow}));
        CREATE TABLE stored (a, b AS ({slow}) STORED);
        CREATE TRIGGER slow AFTER UPDATE ON t BEGIN SELECT * FROM v; END"
    ));
    for sql in [
        "INSERT INTO t SELECT * FROM v",
        "INSERT INTO checked VALUES (0), (1)",
        "INSERT INTO stored VALUES (1)",
        "UPDATE t SET a = 1",
        &format!("CREATE INDEX i ON t ({slow})"),
    ] {
        replicas.refuses(sql, "too much work");
    }
    assert!(replicas.query("SELECT * FROM v").contains("too much work"));
}

/// The estimate for these calls is too high, but they are quick.
#[test]
fn a_write_keeps_its_result_before_version_9() {
    let replica = Replica::new();
    let text = "b".repeat(200_000);
    let pattern = format!("%{}", "a".repeat(40_000));
    let like = |db: &Connection| db.query_row("SELECT ?1 LIKE ?2", (&text, &pattern), |row| row.get(0));
    assert_eq!(like(&replica.begin(&context(2).with_library_version(8))), Ok(false));
    assert_refused(like(&replica.begin(&context(3).with_library_version(9))), "LIKE");

    // SQLite's planner makes this call, to compare its result with the statistics of the index.
    replica.write(&format!(
        "CREATE TABLE t (a); CREATE INDEX i ON t (a); INSERT INTO t VALUES (0), (1), (2); ANALYZE;
        CREATE VIEW v AS SELECT a FROM t WHERE a = ('{text}' LIKE '{pattern}')"
    ));
    let sql = "SELECT * FROM v";
    replica.begin(&context(4).with_library_version(8)).prepare(sql).unwrap();
    assert_refused(replica.begin(&context(5).with_library_version(9)).prepare(sql), sql);
}

#[test]
fn ordinary_calls_on_large_values_work() {
    let replica = Replica::new();
    let db = replica.begin(&context(1));
    let text = "x".repeat(10_000_000);
    let array = zeros(1_000_000);
    let sets = String::from_iter((0..100).map(|index| format!(", '$[{index}]', 7")));
    let sets = format!("json_set(?1{sets}) ->> ?2");
    let rows = |value: &str| format!("{{\"rows\":[{}]}}", vec![object(0..10, value); 5000].join(","));
    let records = |value: &str| object(0..2000, &object(0..10, value));
    for (call, first, second, expected) in [
        ("?1 LIKE ?2", text.clone(), format!("%{}%", "word ".repeat(50)), 0),
        ("?1 GLOB ?2", text, "x".repeat(40_000) + "*", 1),
        (sets.as_str(), array.clone(), "$[99]".to_owned(), 7),
        ("(SELECT atom FROM json_tree(?1, ?2))", array, "$[999999]".to_owned(), 0),
        ("json_patch(?1, ?2) ->> '$.rows[4999].k00009'", rows("0"), rows("7"), 7),
        ("json_patch(?1, ?2) ->> '$.k01999.k00009'", records("0"), records("77"), 77),
        // A huge precision takes no time unless it makes a text, and a text has a limit.
        ("length(printf(?1, ?2))", "%.16000000g".repeat(100_000), "7".to_owned(), 100_000),
    ] {
        let result = db.query_row(&format!("SELECT {call}"), [first, second], |row| row.get(0));
        assert_eq!(result, Ok(expected), "{call:.80}");
    }
}

#[test]
fn a_pattern_with_a_prefix_uses_an_index() {
    let replicas = Replicas::with("CREATE TABLE t (a TEXT UNIQUE, b TEXT COLLATE NOCASE UNIQUE)");
    for condition in ["a GLOB 'ab*'", "b LIKE 'ab%'"] {
        let plan = replicas.query(&format!("EXPLAIN QUERY PLAN SELECT * FROM t WHERE {condition}"));
        assert!(plan.contains("SEARCH t USING INDEX"), "{condition}: {plan}");
    }
}

#[test]
fn no_function_begins_after_the_time_is_over() {
    let replica = Replica::new();
    // It is too short for the check of the allocator.
    let value = " ".repeat(20_000) + "1";
    let short_calls = vec![format!("length('{}')", "a".repeat(1000)); 40].join(" + ");
    for call in [
        "length(?1)",
        "abs(?1)",
        "substr(?1, -1)",
        "max(?1, ?1)",
        "printf('%d', ?1)",
        "?1 LIKE '%b'",
        "?1 GLOB '*b'",
        "json_valid(?1)",
        "?1 ->> '$'",
        "SELECT count(*) FROM json_each(?1)",
        &short_calls,
    ] {
        let allowance = Arc::new(Allowance::default());
        // The interruption comes between two rows. The second one is too short for the progress handler.
        let sql = format!("SELECT 1 UNION ALL SELECT ({call}) IS NULL WHERE ?1 NOT NULL");
        let run = |db: &Connection| {
            let interrupt = |row: &Row<'_>| row.get(0).map(|is_set| allowance.set_interrupted(is_set));
            let result = db.prepare(&sql).unwrap().for_each([&value], interrupt);
            assert!(result.is_err(), "{call:.80}");
            allowance.set_interrupted(false);
        };
        // An interruption is never a reply, so it needs no version.
        let limited = context(1).with_library_version(8).with_allowance(allowance.clone());
        let mut db = replica.begin(&limited);
        run(&db);
        assert!(Allowance::is_exceeded(&SqliteStore::end_call(&mut db).unwrap_err()), "{call:.80}");
        let mut view = replica.store.view().unwrap();
        SqliteStore::begin_query(&mut view, &limited).unwrap();
        run(&view);
        assert!(Allowance::is_exceeded(&SqliteStore::end_query(&mut view).unwrap_err()), "{call:.80}");
    }
}
