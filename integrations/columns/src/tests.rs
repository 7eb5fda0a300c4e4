//! Which columns a type gets, and which cells a record becomes.

use std::collections::{BTreeMap, BTreeSet};

use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_feeds::table::Change;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::kind::{Fit, Kind};
use crate::record::Written;
use crate::rows::{Builder, last_of_each_key};
use crate::value::Value;
use crate::*;

fn table(layout: Layout) -> Table {
    Table::new(Dialect::Postgres, None, "t".to_owned(), layout)
}

fn table_of<T: JsonSchema>() -> Table {
    table(Layout::of_records::<T>())
}

fn column(name: &str, type_name: &str) -> Column {
    Column {
        name: name.to_owned(),
        type_name: type_name.to_owned(),
        is_required: false,
        default: None,
        is_generated: false,
        is_strict: false,
    }
}

fn columns(table: &Table) -> Vec<Column> {
    table.layout.columns.iter().map(|(name, kind)| column(name, table.dialect.type_name(*kind))).collect()
}

fn types(table: &Table) -> Json {
    columns(table)
        .into_iter()
        .filter(|column| column.name != names::EXACT)
        .map(|column| (column.name, column.type_name))
        .collect()
}

/// The cells that are not null.
fn row_in(table: &Table, existing: &[Column], item: impl Serialize) -> Result<Json, Misfit> {
    let mut builder = Builder::new(table, existing);
    builder.end_row(Record::of(&item)?)?;
    let cells = builder.finish()?.columns.into_iter().filter_map(|(column, mut cells)| {
        let cell = match cells.remove(0) {
            Cell::Null => return None,
            Cell::Integer(number) => json!(number),
            Cell::Float(number) => json!(number),
            Cell::Text(text) => json!(text),
            Cell::Bytes(bytes) => json!(bytes),
        };
        Some((column.name.clone(), cell))
    });
    Ok(cells.collect())
}

fn row<T: JsonSchema + Serialize>(item: T) -> Json {
    let table = table_of::<T>();
    row_in(&table, &columns(&table), item).unwrap()
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Sale {
    cents: u32,
}

#[derive(Serialize, JsonSchema)]
enum Größe {
    Small,
    /// A comment changes the form of the schema.
    Large,
}

#[derive(Serialize, JsonSchema)]
enum Event {
    Opened,
    Sold(Sale),
    Refunded { cents: u64, size: Option<Größe> },
    Counted(BTreeMap<String, u8>),
}

#[test]
fn the_variants_of_an_enum_share_the_columns_of_their_fields() {
    assert_eq!(
        types(&table_of::<Event>()),
        json!({"_variant": "text", "cents": "numeric", "size": "text", "Counted": "jsonb"})
    );
    assert_eq!(row(Event::Opened), json!({"_variant": "Opened"}));
    assert_eq!(row(Event::Sold(Sale { cents: 1 })), json!({"_variant": "Sold", "cents": "1"}));
    let refund = Event::Refunded { cents: 2, size: Some(Größe::Large) };
    assert_eq!(row(refund), json!({"_variant": "Refunded", "cents": "2", "size": "Large"}));
    assert_eq!(row(Größe::Small), json!({"_variant": "Small"}));
}

#[test]
fn a_build_that_lacks_a_variant_makes_the_same_row_of_it() {
    let existing = columns(&table_of::<Event>());
    for event in
        [Event::Opened, Event::Sold(Sale { cents: 1 }), Event::Counted([("cents".to_owned(), 1)].into())]
    {
        assert_eq!(row_in(&table_of::<Größe>(), &existing, &event).unwrap(), row(event));
    }
}

#[test]
fn the_tag_of_an_enum_is_a_field() {
    #[derive(Serialize, JsonSchema)]
    #[serde(tag = "type")]
    enum Tagged {
        Sold(Sale),
        Named { cents: String },
        Closed,
    }
    assert_eq!(row(Tagged::Closed), json!({"type": "Closed"}));
    assert_eq!(types(&table_of::<Tagged>()), json!({"type": "text", "cents": "jsonb"}));
    assert_eq!(row(Tagged::Sold(Sale { cents: 1 })), json!({"type": "Sold", "cents": "1"}));
    assert_eq!(row(Tagged::Named { cents: "1".to_owned() }), json!({"type": "Named", "cents": "\"1\""}));
}

#[test]
fn a_record_need_not_be_a_struct() {
    #[derive(Serialize, JsonSchema)]
    struct Newtype(Sale);
    assert_eq!(row(Newtype(Sale { cents: 1 })), json!({"cents": 1}));
    assert_eq!(row(7), json!({"_value": 7}));
    assert_eq!(row(()), json!({}));
    assert_eq!(row(("a", true)), json!({"_value_0": "a", "_value_1": 1}));
    assert_eq!(row(json!({"a": 1})), json!({"_value": r#"{"a":1}"#}));
    assert_eq!(row(BTreeMap::from([((1, 2), f64::NAN)])), json!({"_value": r#"{"[1,2]":"NaN"}"#}));
}

#[test]
fn flattened_and_recursive_types_lose_nothing() {
    #[derive(Serialize, JsonSchema)]
    struct Node {
        #[serde(flatten)]
        sale: Sale,
        #[serde(flatten)]
        size: Größe,
        #[serde(flatten)]
        rest: BTreeMap<String, u8>,
        #[serde(skip_serializing_if = "Option::is_none")]
        next: Option<Box<Node>>,
    }
    let node = |key: &str, next| Node {
        sale: Sale { cents: 1 },
        size: Größe::Small,
        rest: [(key.to_owned(), 2)].into(),
        next,
    };
    assert_eq!(
        row(node("a", Some(Box::new(node("b", None))))),
        json!({"cents": 1, "Small": 1, "_extra": r#"{"a":2}"#, "next": r#"{"cents":1,"Small":null,"b":2}"#})
    );
    let table = table_of::<Node>();
    assert!(matches!(row_in(&table, &columns(&table), node("cents", None)), Err(Misfit::Twice { .. })));
}

#[test]
fn a_key_has_columns_of_its_own() {
    assert_eq!(types(&table(Layout::of_table::<String, u8>())), json!({"_key": "text", "_value": "bigint"}));
    assert_eq!(
        types(&table(Layout::of_table::<(bool, [u8; 4]), ()>())),
        json!({"_key_0": "boolean", "_key_1": "bytea"})
    );
    assert_eq!(
        types(&table(Layout::of_table::<Sale, Sale>())),
        json!({"_key_cents": "bigint", "cents": "bigint"})
    );
}

#[test]
fn only_the_last_change_of_a_key_counts() {
    let put = |key: u8| Record::change(&key, Some(Value::Null));
    let delete = |key: u8| Record::change(&key, None);
    let last = last_of_each_key((0..).zip([put(1), delete(2), put(1), put(2), delete(1)]).collect()).unwrap();
    assert_eq!(Vec::from_iter(last.iter().map(|(number, _)| *number)), [3, 4]);
}

#[test]
fn an_unknown_field_needs_a_column_only_if_it_has_a_value() {
    let table = table_of::<Sale>();
    let kept = row_in(&table, &columns(&table), json!({"note": null})).unwrap();
    assert_eq!(kept, json!({"_exact": r#"{"note":null}"#}));
    assert!(
        matches!(row_in(&table, &[], json!({"note": "a"})), Err(Misfit::UnknownField { field, .. }) if field == "note")
    );
    assert_eq!(
        row_in(&table, &[column("note", "text")], json!({"note": "a"})).unwrap(),
        json!({"note": "a"})
    );
}

#[test]
fn a_column_refuses_what_the_database_would_change_and_the_remedy_fits() {
    let table = table_of::<Sale>();
    for (type_name, value, wider) in [
        ("integer", json!(u32::MAX), "bigint"),
        ("bigint", json!(u64::MAX), "numeric"),
        ("bigint", json!(1.5), "numeric"),
        ("bigint", json!("7"), "text"),
        ("numeric", json!("007"), "text"),
        ("numeric(5,1)", json!("1.25"), "numeric"),
        ("real", json!(0.1), "double precision"),
        ("boolean", json!("yes"), "text"),
        ("character varying(2)", json!("ab "), "character varying"),
        ("character(2)", json!("a"), "text"),
        ("timestamp(3) with time zone", json!("2024-01-01T00:00:00.0001Z"), "timestamp with time zone"),
    ] {
        let attempt = |type_name| row_in(&table, &[column("cents", type_name)], json!({"cents": value}));
        let Err(Misfit::Type { remedy, .. }) = attempt(type_name) else {
            panic!("{type_name} takes {value}")
        };
        assert_eq!(remedy, format!(r#"ALTER TABLE "t" ALTER "cents" TYPE {wider}"#));
        attempt(wider).unwrap();
    }
}

#[test]
fn a_timestamp_is_exact_only_in_microseconds_of_utc() {
    let fit = |clock: &str| Kind::Timestamp.fit(Value::Text(format!("2024-02-29T{clock}")));
    let micros = Cell::Text("2024-02-29T23:59:59.999999Z".to_owned());
    assert_eq!(fit("23:59:59.999999000Z"), Fit::Exact(micros.clone()));
    assert!(matches!(fit("23:59:59.999999999Z"), Fit::Rounded { cell, .. } if cell == micros));
    assert!(matches!(fit("12:00:00+02:00"), Fit::Rounded { .. }));
    for clock in ["23:59:60Z", "12:00:00+23:00", "12:00:0éZ", "12:00:00.Z"] {
        assert!(matches!(fit(clock), Fit::Refused(_)), "{clock}");
    }
}

#[test]
fn different_fields_get_different_valid_names_in_every_release() {
    let long = "é".repeat(40);
    let fields = ["", "\0", "xmin", "xmin~23d0e93041c2", "_FEED", "_key_0", &long, &format!("{long}x")];
    let columns = BTreeSet::from(fields.map(|field| names::of_field(field.to_owned())));
    assert_eq!(columns.len(), fields.len());
    assert!(columns.iter().all(|name| name.len() <= 63 && name.contains('~') && !name.contains('\0')));
    assert_eq!(names::of_field("xmin".to_owned()), "xmin~23d0e93041c2");
    assert_eq!(names::of_field("It's \"so\"".to_owned()), "It's \"so\"");
}

#[test]
fn some_never_looks_like_none() {
    #[derive(Serialize, JsonSchema)]
    struct One<T> {
        it: T,
    }
    assert_eq!(row(One { it: None::<()> }), json!({}));
    assert_eq!(row(One { it: Some(()) }), json!({"it": 1}));
    assert_eq!(row(One { it: Some(None::<bool>) }), json!({"_exact": r#"{"it":{"Some":null}}"#}));
    let nested = json!({"it": "[null,null]", "_exact": r#"{"it":[null,{"Some":null}]}"#});
    assert_eq!(row(One { it: [None, Some(())] }), nested);
    assert_eq!(row(Some(())), json!({"_exact": r#"{"_value":{"Some":null}}"#}));
}

#[test]
fn a_flattened_variant_shows_even_if_its_content_is_null() {
    #[derive(Serialize, JsonSchema)]
    enum State {
        Open(()),
        Closed(Option<u8>),
    }
    #[derive(Serialize, JsonSchema)]
    struct Door {
        locked: Option<()>,
        #[serde(flatten)]
        state: State,
    }
    let door = |state| row(Door { locked: None, state });
    assert_eq!(door(State::Open(())), json!({"Open": 1}));
    assert_eq!(door(State::Closed(None)), json!({"_exact": r#"{"Closed":{"Some":null}}"#}));
    let table = table_of::<Door>();
    let newer = row_in(&table, &columns(&table), json!({"Ajar": null})).unwrap();
    assert_eq!(newer, json!({"_extra": r#"{"Ajar":null}"#}));
}

#[test]
fn the_change_of_a_table_is_read_as_it_was_written() {
    fn check<V: Serialize>(value: Option<V>) {
        let change = Change::new(7, value);
        let read: Written<Change<u8, Sale>> = Bincode::decode(&Bincode::encode(&change).unwrap()).unwrap();
        assert_eq!(read.into_value().unwrap(), Value::of(&change).unwrap());
    }
    check(Some(json!({"cents": 1, "coupon": "new"})));
    check(Some((u128::MAX, f64::INFINITY, BTreeMap::from([(1, 2)]))));
    check(Some(()));
    check(None::<()>);
}

#[test]
fn records_and_a_mirror_refuse_each_others_table() {
    for (table, foreign) in [(table_of::<Sale>(), "_row"), (table(Layout::of_table::<u8, Sale>()), "_item")] {
        let existing = [column("_feed", "text"), column(foreign, "text")];
        assert!(matches!(table.migration(&existing, "sales", true), Err(Misfit::Shared { .. })));
    }
}

#[test]
fn only_a_start_accepts_a_table_with_another_identity() {
    let table = table_of::<Sale>();
    assert_ne!(table.migration(&[], "sales", true).unwrap(), table.migration(&[], "sales", true).unwrap());
    let created = [Column { default: Some("'none~2'::text".to_owned()), ..column("_feed", "text") }];
    let identity = Identity::new(&table, &created, "sales", 1);
    assert_eq!(identity.parameters(), ["table of sales/1", "table of sales/", "none~2"]);
    assert_eq!(identity.check(Some("none~2"), false).unwrap(), None);
    for noted in ["none~1", ""] {
        assert!(matches!(identity.check(Some(noted), false), Err(Misfit::TableReplaced { .. })));
        assert!(identity.check(Some(noted), true).unwrap().is_some());
    }
    let copy = [column("_feed", "text")];
    assert!(Identity::new(&table, &copy, "sales", 1).check(Some("none~1"), false).unwrap().is_some());
}

#[test]
fn the_remedy_for_a_field_that_has_become_json_keeps_strings_apart() {
    let misfit = row_in(&table_of::<Json>(), &[column("_value", "boolean")], "true").unwrap_err();
    assert!(misfit.to_string().contains(r#"TYPE jsonb USING to_jsonb("_value")"#), "{misfit}");
}

#[test]
fn the_notes_of_proofs_never_change() {
    for last in ["nothing", "unknown", "record 7 1700000000000001", "key 7 00ff", "key 7 "] {
        let text = format!("16384 00000000000000ab {last}");
        assert_eq!(Proof::parse(&format!("{text} by 731")).unwrap().to_string(), text);
    }
    assert!(Proof::parse("16384 00000000000000ab key 7 00'").is_none());
}

#[test]
fn a_note_counts_only_for_its_own_cursor() {
    let cursor = |index: u64| format!("0:{index}-00000000000000ab-0000000000000005");
    let note = format!("16384 00000000000000cd nothing at {} by 731", cursor(7));
    let cases = [
        (7, Some(note.as_str()), "16384 00000000000000cd nothing", true),
        (9, Some(note.as_str()), "16384 00000000000000cd index 9", false),
        (9, None, " 00000000000000ab index 9", false),
    ];
    for (index, noted, expected, is_up_to_date) in cases {
        let proof = Proof::at(cursor(index).parse().unwrap(), noted);
        assert_eq!(proof.to_string(), expected);
        assert_eq!(proof.is_up_to_date("16384"), is_up_to_date);
        assert_eq!(Proof::parse(expected).unwrap().to_string(), expected);
    }
}
