use std::any::type_name;
use std::collections::BTreeMap;
use std::marker::PhantomData;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use super::*;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Item<T> {
    value: T,
    #[serde(default, alias = "remark", skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(default)]
    max_count: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum External<T> {
    Add(Item<T>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal<T> {
    Add(Item<T>),
    Drop { id: u8 },
    Stop,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
enum Adjacent<T> {
    Add(Item<T>),
    Drop { id: u8 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged<T> {
    Range { from: u8, to: u8 },
    Add(Item<T>),
    Since { from: u8 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flat<T> {
    id: u8,
    #[serde(flatten)]
    rest: T,
}

type Read = fn(&str) -> Option<String>;

/// The error's text, if the reader refuses. Otherwise it has made the same value as serde_json.
fn refusal<T: DeserializeOwned + Serialize>(text: &str) -> Option<String> {
    let attempt = || match read::<T>(text.as_bytes()) {
        Ok(value) => {
            let plain: T = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&value).unwrap(), serde_json::to_string(&plain).unwrap());
            None
        }
        Err(failure) => {
            assert_eq!(failure.status(), StatusCode::BAD_REQUEST);
            failure.field("error").as_str().map(str::to_owned)
        }
    };
    let first = attempt();
    assert_eq!(attempt(), first, "with remembered verdicts");
    first
}

/// Reads the members of an `Item<T>` within each kind of type that serde derives. Returns each text with its refusal.
fn in_each_form<T: DeserializeOwned + Serialize>(members: &str) -> Vec<(String, Option<String>)> {
    let list = format!(r#"{{"type":"Add","value":[{}{{@}}]}}"#, r#"{"value":0},"#.repeat(20));
    let entries = String::from_iter((0..20).map(|key| format!(r#""{key}":{{"value":0}},"#)));
    let map = format!(r#"{{"type":"Add","value":{{{entries}"last":{{@}}}}}}"#);
    let forms: [(&str, Read); 12] = [
        ("{@}", refusal::<Item<T>>),
        (r#"{"Add":{@}}"#, refusal::<External<T>>),
        (r#"{"type":"Add",@}"#, refusal::<Internal<T>>),
        (r#"{@,"type":"Add"}"#, refusal::<Internal<T>>),
        (r#"{"type":"Add","content":{@}}"#, refusal::<Adjacent<T>>),
        (r#"{"content":{@},"type":"Add"}"#, refusal::<Adjacent<T>>),
        ("{@}", refusal::<Untagged<T>>),
        (r#"{"id":1,@}"#, refusal::<Flat<Item<T>>>),
        (r#"{"id":1,"type":"Add",@}"#, refusal::<Flat<Internal<T>>>),
        (r#"[{"type":"Stop"},{"type":"Add",@}]"#, refusal::<Vec<Internal<T>>>),
        (&list, refusal::<Internal<Vec<Item<T>>>>),
        (&map, refusal::<Internal<BTreeMap<String, Item<T>>>>),
    ];
    let read = |(form, read): (&str, Read)| (form.replace('@', members), read(&form.replace('@', members)));
    forms.into_iter().map(read).collect()
}

#[track_caller]
fn assert_kept<T: DeserializeOwned + Serialize>(members: &str) {
    for (text, refusal) in in_each_form::<T>(members) {
        assert_eq!(refusal, None, "{text} as {}", type_name::<T>());
    }
}

#[track_caller]
fn assert_refused<T: DeserializeOwned + Serialize>(members: &str, cause: &str) {
    for (text, refusal) in in_each_form::<T>(members) {
        assert!(
            refusal.as_ref().is_some_and(|it| it.contains(cause)),
            "{text} as {}: {refusal:?}",
            type_name::<T>()
        );
    }
}

#[test]
fn a_known_field_is_taken_in_each_form() {
    for more in ["", r#","note":null"#, r#","remark":"a""#, r#","max_count":0"#, r#","n\u006fte":"!poison""#]
    {
        assert_kept::<u8>(&format!(r#""value":1{more}"#));
    }
    assert_kept::<Value>(r#""value":{"any":[{"name":null}],"other":"$serde_json::private::RawValue"}"#);
}

#[test]
fn an_unknown_field_is_refused_with_the_nearest_one_in_each_form() {
    for (name, nearest) in
        [("nte", "note"), ("ntoe", "note"), ("remarks", "remark"), ("maxCount", "max_count")]
    {
        for value in ["null", "0", r#""a""#, r#"{"a":[1]}"#] {
            let cause = format!("unknown field `{name}` (the nearest known one is `{nearest}`)");
            assert_refused::<u8>(&format!(r#""value":1,"{name}":{value}"#), &cause);
            assert_refused::<Value>(&format!(r#""{name}":{value},"value":{{"{name}":1}}"#), &cause);
        }
    }
}

#[test]
fn a_field_that_is_near_to_none_gets_no_suggestion() {
    assert_refused::<u8>(r#""value":1,"colour":1"#, "unknown field `colour`");
    for (text, refusal) in in_each_form::<u8>(r#""value":1,"colour":1"#) {
        assert!(!refusal.unwrap().contains("nearest"), "{text}");
    }
    // The list is that of the struct in which the field stands, whatever has come before.
    let of_item = ["`max_count`, `note`, ", "`value`)"];
    for text in [r#"{"value":{"type":"Stop"},"colour":1}"#, r#"{"colour":1,"value":{"type":"Stop"}}"#] {
        let error = refusal::<Item<Internal<u8>>>(text).unwrap();
        assert!(
            error.contains("`colour` (known: ") && of_item.iter().all(|it| error.contains(it)),
            "{error}"
        );
    }
    let error = refusal::<Item<Internal<u8>>>(r#"{"value":{"type":"Stop","colour":1}}"#).unwrap();
    assert!(error.contains("unknown field `colour` at line"), "{error}");
}

#[test]
fn a_field_of_another_variant_is_unknown() {
    let cases: [(Read, &str, &str, &str); 6] = [
        (refusal::<Internal<u8>>, r#"{"id":1,"type":"Drop"}"#, r#"{"id":1,"type":"Stop"}"#, "id"),
        (
            refusal::<Internal<u8>>,
            r#"{"note":"a","value":1,"type":"Add"}"#,
            r#"{"note":"a","id":1,"type":"Drop"}"#,
            "note",
        ),
        (
            refusal::<Internal<Adjacent<u8>>>,
            r#"{"type":"Add","value":{"type":"Drop","content":{"id":1}}}"#,
            r#"{"type":"Add","value":{"type":"Add","content":{"id":1,"value":1}}}"#,
            "id",
        ),
        (
            refusal::<Vec<Untagged<u8>>>,
            r#"[{"from":1,"to":2},{"from":1}]"#,
            r#"[{"from":1,"to":2},{"to":2,"value":1}]"#,
            "to",
        ),
        (refusal::<Untagged<u8>>, r#"{"from":1,"to":2}"#, r#"{"from":1,"to":"z"}"#, "to"),
        (
            refusal::<Flat<Option<Item<u8>>>>,
            r#"{"id":1,"note":"a","value":1}"#,
            r#"{"id":1,"note":"a"}"#,
            "note",
        ),
    ];
    for (read, right, wrong, name) in cases {
        assert_eq!(read(right), None, "{right}");
        assert!(read(wrong).is_some_and(|it| it.contains(&format!("unknown field `{name}`"))), "{wrong}");
    }
}

#[test]
fn a_type_can_ask_for_any_field() {
    let members = String::from_iter((0..50).map(|key| format!(r#","{key}":{{"a":[{key}]}}"#)));
    assert_eq!(refusal::<Flat<BTreeMap<String, Value>>>(&format!(r#"{{"id":1{members}}}"#)), None);
    assert!(read::<Item<IgnoredAny>>(br#"{"value":{"a":{"b":1e-400}}}"#).is_ok());
    assert!(read::<IgnoredAny>(["[".repeat(5000), "]".repeat(5000)].concat().as_bytes()).is_ok());
    let raw = r#"[{"a":{"b":0.1234567890123456789012}},{"type":"Stop"}]"#;
    assert_eq!(refusal::<(BTreeMap<String, Box<RawValue>>, Internal<u8>)>(raw), None);
}

#[test]
fn a_mistake_has_its_place() {
    let failure = read::<Internal<u8>>(b"{\"type\":\"Add\",\n \"nte\":1,\"value\":1}").unwrap_err();
    let place = ["line", "column", "field"].map(|name| failure.field(name).clone());
    assert_eq!(place, [json!(2), json!(2), json!("nte")]);
    let error = refusal::<Internal<u8>>(r#"{"type":"Add","vaule":1}"#).unwrap();
    assert!(error.contains("missing field `value`") && error.contains("`vaule`"), "{error}");
}

#[test]
fn a_number_is_kept_or_refused_in_each_form() {
    type Checks = (fn(&str), fn(&str, &str));
    // Whether `f32`, `f64` and `Value` keep the number.
    for (number, kept) in [
        ("0.1", [true, true, true]),
        ("-1.50e3", [true, true, true]),
        ("-0", [true, true, true]),
        ("16777216", [true, true, true]),
        ("0.10000000149011612", [true, true, true]),
        ("25000000000000000000", [true, true, true]),
        ("16777217", [false, true, true]),
        ("0.123456789", [false, true, true]),
        ("1e-50", [false, true, true]),
        ("1e50", [false, true, true]),
        ("5e-324", [false, true, true]),
        ("9007199254740993", [false, false, true]),
        ("-9007199254740993", [false, false, true]),
        ("12345678901234567.89", [false, false, false]),
        ("0.123456789012345678901", [false, false, false]),
        ("25000000000000000001", [false, false, false]),
        ("1e-400", [false, false, false]),
    ] {
        let members = format!(r#""value":{number}"#);
        let checks: [Checks; 3] = [
            (assert_kept::<f32>, assert_refused::<f32>),
            (assert_kept::<f64>, assert_refused::<f64>),
            (assert_kept::<Value>, assert_refused::<Value>),
        ];
        for ((assert_kept, assert_refused), is_kept) in checks.into_iter().zip(kept) {
            if is_kept { assert_kept(&members) } else { assert_refused(&members, "would be rounded") }
        }
    }
    assert_kept::<u64>(r#""value":18446744073709551615"#);
    assert_eq!(refusal::<Item<u128>>(r#"{"value":25000000000000000001}"#), None);
}

#[test]
fn only_a_float_takes_its_value_with_needless_digits() {
    for number in ["0.10000000000000001", "18446744073709551616"] {
        assert_eq!(refusal::<f64>(number), None);
        assert!(refusal::<Value>(number).is_some());
    }
    assert!(refusal::<Value>("[0.1, 0.10000000000000001]").is_some());
    assert_eq!(refusal::<(u128, f64)>("[25000000000000000001, 2.5e19]"), None);
}

#[test]
fn each_float_passes_as_serde_json_and_rust_write_it() {
    let steps = (0..2000_u64).map(|step| step.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    // Two forms of 2⁻²⁵ are equally short and near. A cast rounds the other one twice.
    let doubles =
        steps.clone().map(f64::from_bits).chain([0.5_f64.powi(25)]).filter(|float| float.is_finite());
    for float in doubles {
        for text in [serde_json::to_string(&float).unwrap(), format!("{float:e}"), format!("{float}")] {
            assert_eq!(read::<Value>(text.as_bytes()).unwrap().as_f64(), Some(float), "{text}");
        }
    }
    let singles =
        steps.map(|bits| f32::from_bits((bits >> 32) as u32)).chain([7.038531e-26, 2.0_f32.powi(-12)]);
    for float in singles.filter(|float| float.is_finite()) {
        for text in
            [serde_json::to_string(&float).unwrap(), format!("{float:e}"), format!("{:e}", f64::from(float))]
        {
            assert_eq!(read::<f32>(text.as_bytes()).unwrap(), float, "{text}");
        }
    }
}

#[test]
fn a_private_name_of_serde_json_is_refused_in_each_spelling() {
    for name in [
        "$serde_json::private::RawValue",
        "$serde_json::private::Number",
        r"\u0024serde_json::private::RawValue",
        r"$serde\u005fjson::private::RawValu\u0065",
    ] {
        assert_refused::<Value>(&format!(r#""value":{{"{name}" : "1"}}"#), "reserved");
    }
}

#[test]
fn a_large_value_needs_few_trials() {
    thread_local!(static READINGS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
    struct Counted<T>(PhantomData<T>);
    impl<'de, T: Deserialize<'de>> Deserialize<'de> for Counted<T> {
        fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            READINGS.set(READINGS.get() + 1);
            T::deserialize(deserializer).map(|_| Counted(PhantomData))
        }
    }
    fn readings<T: DeserializeOwned>(text: &str) -> usize {
        READINGS.set(0);
        let Ok(Counted::<T>(_)) = read(text.as_bytes()) else { panic!("{text}") };
        READINGS.get()
    }
    #[derive(Deserialize)]
    #[serde(tag = "type")]
    #[expect(dead_code, reason = "only the reading counts")]
    enum Tree {
        Leaf,
        Fork { left: Box<Tree>, right: Box<Tree> },
    }

    let item =
        |key: u64| json!({ "type": "Add", "note": format!("{key}"), "value": 1_000_000_007_u64 * key });
    let list = Value::from_iter((0..500).map(item)).to_string();
    assert!(readings::<Vec<Internal<u64>>>(&list) < 20);
    assert_eq!(readings::<Vec<Internal<u64>>>(&list), 1, "the verdicts are remembered");
    let map = Value::from_iter((0..500_u64).map(|key| (key.to_string(), item(key)))).to_string();
    assert!(readings::<BTreeMap<u32, Internal<u64>>>(&map) < 40);
    assert_eq!(readings::<Item<Value>>(&format!(r#"{{"value":{map}}}"#)), 1);

    let leaf = json!({ "type": "Leaf" });
    let tree = (0..6).fold(leaf, |tree, _| json!({ "type": "Fork", "left": tree, "right": tree }));
    assert!(readings::<Tree>(&tree.to_string()) < 1500);
}
