//! Pairs of derived types. serde_json confirms each verdict: it passes samples from one type to the other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::num::{NonZeroI32, NonZeroU32};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::schemas::compare::breaks;
use crate::schemas::{JsonSchema, Schemas};

macro_rules! types {
    ($($item:item)*) => { $(#[derive(Serialize, Deserialize, JsonSchema)] $item)* };
}

struct Type {
    input: Value,
    output: Value,
    /// Reads JSON as this type, and writes it again.
    echo: fn(&str) -> Option<Value>,
}

fn of<T: JsonSchema + Serialize + DeserializeOwned>() -> Type {
    Type {
        input: Schemas::new().input::<T>("x").document,
        output: Schemas::new().output::<T>("x").document,
        echo: |json| serde_json::to_value(serde_json::from_str::<T>(json).ok()?).ok(),
    }
}

/// Whether `whole` has all that `part` says.
fn includes(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => {
            part.iter().all(|(key, part)| whole.get(key).is_some_and(|whole| includes(whole, part)))
        }
        _ => whole.to_string().trim_end_matches(".0") == part.to_string().trim_end_matches(".0"),
    }
}

#[track_caller]
fn assert_breaks(old: &Value, new: &Value, expected: &[&str]) {
    let found = breaks(old, new);
    let is_expected =
        found.len() == expected.len() && found.iter().zip(expected).all(|(line, it)| line.contains(it));
    assert!(is_expected, "expected {expected:#?}, found {found:#?}");
    assert!(breaks(old, &old.clone()).is_empty() && breaks(new, &new.clone()).is_empty());
}

/// Expects these breaks for callers and for readers. A sample must fail, or change its meaning, exactly if there is a break.
#[track_caller]
fn change(old: Type, new: Type, samples: Value, callers: &[&str], readers: &[&str]) {
    assert_breaks(&old.input, &new.input, callers);
    assert_breaks(&old.output, &new.output, readers);

    let samples = Vec::from_iter(samples.as_array().unwrap().iter().map(Value::to_string));
    let calls = Vec::from_iter(samples.iter().filter_map(|sample| {
        let meant = (old.echo)(sample)?;
        Some((new.echo)(sample).is_some_and(|read| includes(&read, &meant)))
    }));
    let reads = Vec::from_iter(samples.iter().filter_map(|sample| {
        let sent = (new.echo)(sample)?;
        Some((old.echo)(&sent.to_string()).is_some_and(|read| includes(&sent, &read)))
    }));
    assert!(!calls.is_empty() && !reads.is_empty(), "each type needs a sample");
    assert_eq!(calls.contains(&false), !callers.is_empty(), "serde_json disagrees about callers");
    assert_eq!(reads.contains(&false), !readers.is_empty(), "serde_json disagrees about readers");
}

/// Widening breaks only readers, and narrowing only callers.
#[track_caller]
fn widens(narrow: fn() -> Type, wide: fn() -> Type, samples: Value, expected: &[&str]) {
    change(narrow(), wide(), samples.clone(), &[], expected);
    change(wide(), narrow(), samples, expected, &[]);
}

types! {
    struct One<T> { a: T }
    struct Two<T> { a: u8, b: T }
}

#[test]
fn scalars() {
    widens(of::<u8>, of::<i16>, json!([1, -1]), &["0 to 255"]);
    widens(of::<u32>, of::<u64>, json!([1, u64::MAX]), &["0 to 18446744073709551615"]);
    widens(of::<u32>, of::<i64>, json!([u32::MAX, -1]), &["0 to 4294967295"]);
    widens(of::<i64>, of::<i128>, json!([1, u64::MAX]), &["the range"]);
    widens(of::<NonZeroU32>, of::<u32>, json!([0, 1]), &["1 to 4294967295"]);
    widens(of::<NonZeroI32>, of::<i32>, json!([0, 1]), &["the rule `not`"]);
    widens(of::<u32>, of::<f64>, json!([u32::MAX, 0.5]), &["a number with a fraction"]);
    widens(of::<char>, of::<String>, json!(["a", "ab"]), &["the length"]);
    widens(of::<Ipv4Addr>, of::<IpAddr>, json!(["127.0.0.1", "::1"]), &["the format"]);
    widens(of::<IpAddr>, of::<String>, json!(["::1", "a"]), &["the format"]);
    widens(of::<u8>, of::<Option<u8>>, json!([1, null]), &["null"]);
    change(of::<f64>(), of::<f32>(), json!([0.1]), &["the format was double, and is now float"], &[]);
    change(of::<u64>(), of::<f64>(), json!([u64::MAX, 0.5]), &["the format"], &["a fraction"]);
    change(of::<u64>(), of::<i64>(), json!([u64::MAX, -1]), &["the range"], &["the range"]);
    change(of::<usize>(), of::<u64>(), json!([1]), &[], &[]);
    change(of::<u8>(), of::<String>(), json!([1, "1"]), &["an integer is no longer"], &["a string may now"]);
}

#[test]
fn collections() {
    widens(of::<Vec<u8>>, of::<Vec<u32>>, json!([[1], [256]]), &["`[]`: the range"]);
    change(of::<Vec<u8>>(), of::<BTreeSet<u8>>(), json!([[1, 1]]), &["a repeated item"], &[]);
    assert_breaks(&of::<BTreeSet<u8>>().output, &of::<Vec<u8>>().output, &["a repeated item"]);
    widens(of::<(u8, u8)>, of::<(u8, u32)>, json!([[1, 1], [1, 256]]), &["`[1]`: the range"]);
    widens(of::<(u8, u8)>, of::<Vec<u8>>, json!([[1, 1], []]), &["the length"]);
    widens(of::<(u8, u8)>, of::<[u8; 2]>, json!([[1, 1]]), &[]);
    let longer = &["the length was 1, and is now 2"];
    change(of::<(u8,)>(), of::<(u8, u8)>(), json!([[1], [1, 1]]), longer, longer);

    let maps = || json!([{"1": 1}, {"-1": 1}, {"a": 1}, {"1": 256}]);
    widens(of::<BTreeMap<String, u8>>, of::<BTreeMap<String, u32>>, maps(), &["`*`: the range"]);
    widens(of::<BTreeMap<u8, u8>>, of::<BTreeMap<u8, u32>>, maps(), &["`*`: the range"]);
    widens(of::<BTreeMap<u8, u8>>, of::<BTreeMap<i16, u8>>, maps(), &["a key that matches"]);
    widens(of::<BTreeMap<u8, u8>>, of::<BTreeMap<String, u8>>, maps(), &["an arbitrary key"]);
}

#[test]
fn fields() {
    types! {
        struct Renamed { a: u8, c: Option<u8> }
        #[serde(deny_unknown_fields)]
        struct Strict { a: u8 }
        struct Skipped { #[serde(skip_serializing_if = "Option::is_none")] a: Option<u8> }
        struct Flat<T> { b: u8, #[serde(flatten)] rest: T }
        /// A comment.
        #[schemars(rename = "Größe / 100%")]
        struct Commented { #[doc = "Another."] b: u8, a: u8 }
    }
    let samples = || json!([{}, {"a": 1}, {"a": 1, "b": 2}, {"a": 256, "b": 2}]);
    let removed = &["`b`: the field was removed or renamed"];
    change(of::<One<u8>>(), of::<Two<u8>>(), samples(), &["`b`: it is now required"], &[]);
    change(of::<One<u8>>(), of::<Two<Option<u8>>>(), samples(), &[], &[]);
    change(of::<Two<u8>>(), of::<One<u8>>(), samples(), removed, removed);
    change(of::<Two<Option<u8>>>(), of::<Renamed>(), samples(), removed, removed);
    change(of::<One<Option<u8>>>(), of::<One<u8>>(), samples(), &["now required", "`a`: null"], &[]);
    assert_breaks(&of::<One<Option<u8>>>().output, &of::<Skipped>().output, &["`a`: it may now be missing"]);
    change(of::<Skipped>(), of::<One<Option<u8>>>(), samples(), &[], &[]);
    change(of::<One<u8>>(), of::<Strict>(), samples(), &["an unknown field is no longer"], &[]);
    change(of::<Strict>(), of::<One<u8>>(), samples(), &[], &[]);
    change(of::<Strict>(), of::<Two<Option<u8>>>(), samples(), &[], &["`b`: the field is new"]);
    widens(of::<Two<u8>>, of::<Flat<One<u8>>>, samples(), &[]);
    widens(of::<Flat<BTreeMap<String, u8>>>, of::<Flat<BTreeMap<String, u32>>>, samples(), &["`*`"]);
    widens(of::<Option<Two<u8>>>, of::<Option<Commented>>, samples(), &[]);
    assert_breaks(&of::<Two<u8>>().input, &of::<Value>().input, &[]);
    assert_breaks(&of::<Value>().output, &of::<Two<u8>>().output, &[]);
}

#[test]
fn defaults() {
    fn number<const N: u8>() -> u8 {
        N
    }
    types! {
        #[derive(Default)]
        struct Five { #[serde(default = "number::<5>")] a: u8 }
        struct Six { #[serde(default = "number::<6>")] a: u8 }
        #[derive(Default)]
        struct More { #[serde(default = "number::<5>")] a: u8, #[serde(default)] b: u8 }
        struct HasFive { #[serde(default)] inner: Five }
        struct HasMore { #[serde(default)] inner: More }
    }
    let samples = || json!([{}, {"a": 1}]);
    change(of::<One<u8>>(), of::<Five>(), samples(), &[], &[]);
    change(of::<Five>(), of::<One<u8>>(), samples(), &["`a`: it is now required"], &[]);
    change(of::<Five>(), of::<Six>(), samples(), &["`a`: the default was 5, and is now 6"], &[]);
    change(of::<HasFive>(), of::<HasMore>(), samples(), &[], &[]);
}

/// Widens a field of one variant, and adds another variant.
macro_rules! tagging {
    ($expected:expr $(, $key:ident = $value:tt)*) => {{
        types! {
            $(#[serde($key = $value)])* enum Old { Stop, Pay(One<u8>), Refund { b: u8 } }
            $(#[serde($key = $value)])* enum New { Refund { b: u8 }, #[doc = "A comment."] Stop, Pay(One<u32>), Close { c: u8 } }
        }
        let samples = json!([New::Stop, New::Refund { b: 1 }, New::Pay(One { a: 256 }), New::Close { c: 1 }]);
        widens(of::<Old>, of::<New>, samples, &$expected);
    }};
}

#[test]
fn enums_in_each_tagging() {
    tagging!(["`Pay.a`: the range", "the variant `Close`"]);
    tagging!(["`Pay.a`: the range", "the variant `Close`"], tag = "type");
    tagging!(["`Pay.with.a`: the range", "the variant `Close`"], tag = "type", content = "with");

    types! {
        #[serde(untagged)]
        enum Old { Pay(One<u8>), Refund { b: u8 } }
        #[serde(untagged)]
        enum New { Refund { b: u8 }, Pay(One<u32>), Note(String) }
    }
    widens(of::<Old>, of::<New>, json!([{"a": 256}, {"b": 1}, "a"]), &["`a`: the range", "a string"]);
}

#[test]
fn enums_that_change_their_tagging() {
    types! {
        enum External { Pay { a: u8 } }
        enum Mixed { Pay { a: u8 }, Refund(u8), #[serde(untagged)] Note(String) }
        #[serde(tag = "type")]
        enum Internal { Pay { a: u8 } }
    }
    let samples = || json!([{"Pay": {"a": 1}}, {"type": "Pay", "a": 1}, {"Refund": 1}]);
    widens(of::<External>, of::<Mixed>, samples(), &["the variant `Refund`", "a string"]);
    change(
        of::<External>(),
        of::<Internal>(),
        samples(),
        &["the variant `Pay`"],
        &["removed", "is new", "is new"],
    );
}

#[test]
fn unit_variants() {
    types! {
        enum Plain { A, B }
        enum Commented { #[doc = "A comment."] A, B }
        enum More { A, B, C }
    }
    let samples = || json!(["A", "B", "C", null]);
    widens(of::<Option<Plain>>, of::<Option<Commented>>, samples(), &[]);
    widens(of::<Commented>, of::<More>, samples(), &["the value \"C\""]);
    widens(of::<Plain>, of::<String>, samples(), &["a string"]);
}

#[test]
fn flattened_enums() {
    types! {
        enum Method<T> { Card(T), Cash(u8) }
        #[serde(tag = "speed")]
        enum Speed { Fast }
        struct Both<T> { #[serde(flatten)] method: T, #[serde(flatten)] speed: Speed }
    }
    let samples = json!([{"speed": "Fast", "Card": 256}, {"speed": "Fast", "Cash": 1}]);
    let expected = &["`Fast.Card`: the range"];
    widens(of::<Both<Method<u8>>>, of::<Both<Method<u32>>>, samples, expected);
    // An old reader would silently get `None`.
    assert_breaks(
        &of::<Both<Option<Method<u8>>>>().output,
        &of::<Both<Option<Method<u32>>>>().output,
        expected,
    );
}

#[test]
fn a_change_is_named_at_each_use_but_once_in_a_recursion() {
    types! {
        struct List<T> { next: Option<Box<List<T>>>, value: T }
        enum Term<T> { Sum(Vec<Term<T>>), Minus(Box<Term<T>>), Number(T) }
    }
    widens(of::<List<u8>>, of::<List<u32>>, json!([{"value": 1}, {"value": 256}]), &["`value`"]);
    widens(of::<Term<u8>>, of::<Term<u32>>, json!([{"Sum": []}, {"Minus": {"Number": 256}}]), &["`Number`"]);
    let samples = json!([[{"a": 1}, {"a": 1}], [{"a": 1}, {"a": 256}]]);
    widens(of::<(One<u8>, One<u8>)>, of::<(One<u32>, One<u32>)>, samples, &["`[0].a`", "`[1].a`"]);
}

/// serde ignores these attributes, so there are no samples.
#[test]
fn declared_bounds() {
    types! {
        struct Loose { #[schemars(range(max = u64::MAX - 1))] a: u64, b: String }
        struct Tight { #[schemars(range(max = u64::MAX - 2))] a: u64, #[schemars(length(max = 3), pattern("^a"))] b: String }
    }
    let expected =
        &["`a`: the range", "`b`: the length was 0 or more, and is now 0 to 3", "`b`: the rule `pattern`"];
    assert_breaks(&of::<Loose>().input, &of::<Tight>().input, expected);
    assert_breaks(&of::<Loose>().output, &of::<Tight>().output, &[]);
}

fn input(schema: Value) -> Value {
    json!({"x-inputs": {"x": schema}})
}

#[test]
fn keys_and_defaults_as_a_server_spells_them() {
    let map = |pattern| input(json!({"propertyNames": {"pattern": pattern}}));
    assert_breaks(&map(r"^\d+$"), &map(r"^-?\d+$"), &[]);
    assert_breaks(&map(r"^\d+$"), &input(json!({})), &[]);
    assert_breaks(&map(r"^-?\d+$"), &map(r"^\d+$"), &["a key that does not fit"]);
    let field = |default| input(json!({"properties": {"a": {"x-default": default}}}));
    assert_breaks(&field(5), &field(6), &["the default was 5, and is now 6"]);
}

#[test]
fn a_catch_all_does_not_hide_a_change_in_a_variant_behind_a_reference() {
    let query = |kind| {
        let fields = json!({"Get": {"type": kind}});
        let get = json!({"type": "object", "properties": fields, "required": ["Get"], "additionalProperties": false});
        input(json!({"anyOf": [{"$ref": "#/$defs/Get"}, {}], "$defs": {"Get": get}}))
    };
    assert_breaks(&query("string"), &query("null"), &["`Get`: a string is no longer accepted"]);
}

#[test]
fn what_the_check_does_not_understand_is_reported() {
    let behind = |kind| input(json!({"contains": {"$ref": "#/$defs/A"}, "$defs": {"A": {"type": kind}}}));
    assert_breaks(&behind("string"), &behind("null"), &["`contains` has changed"]);
    assert_breaks(&behind("string"), &input(json!({})), &["`contains` has changed"]);
    for unreadable in [json!({"$ref": "#/nowhere"}), json!({"type": "text"}), json!({"items": []})] {
        assert!(breaks(&input(unreadable), &input(json!({})))[0].contains("cannot read"));
    }
}

#[test]
fn thirty_types_that_contain_each_other_give_a_report_of_bounded_length() {
    let document = |kind: &str| {
        let mut fields =
            Value::from_iter((0..30).map(|n| (format!("f{n}"), json!({"$ref": format!("#/$defs/{n}")}))));
        fields["a"] = json!({"type": kind});
        let types = Value::from_iter(
            (0..30).map(|n| (n.to_string(), json!({"type": "object", "properties": fields}))),
        );
        input(json!({"$ref": "#/$defs/0", "$defs": types}))
    };
    assert!((30..200).contains(&breaks(&document("string"), &document("null")).len()));
}
