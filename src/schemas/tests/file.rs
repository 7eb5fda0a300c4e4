//! The life of the committed file.

use std::fs;

use serde_json::{Value, json};

use crate::schemas::file::{Mode, check};
use crate::schemas::{JsonSchema, Schemas};

fn accepting<T: JsonSchema>() -> Value {
    Schemas::new().input::<T>("commands").document
}

#[test]
fn a_missing_or_outdated_file_fails_until_it_is_updated() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("api/schemas.json");
    for (document, expected) in [(accepting::<u8>(), "does not exist"), (accepting::<u16>(), "out of date")] {
        let before = fs::read(&path).ok();
        let failure = check(&document, &path, &Mode::Compare).unwrap_err();
        assert!(failure.to_string().contains(expected) && failure.breaks().is_empty(), "{failure}");
        assert_eq!(fs::read(&path).ok(), before);
        check(&document, &path, &Mode::Update).unwrap();
        check(&document, &path, &Mode::Compare).unwrap();
    }
    let failure = check(&accepting::<u8>(), &path, &Mode::Compare).unwrap_err();
    assert_eq!(failure.breaks(), ["input `commands`: the range was 0 to 65535, and is now 0 to 255"]);
}

#[test]
fn a_break_is_recorded_only_with_the_value_from_its_own_report() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("schemas.json");
    check(&accepting::<u32>(), &path, &Mode::Update).unwrap();

    let report = check(&accepting::<u16>(), &path, &Mode::Update).unwrap_err().to_string();
    let value = report.split(' ').find_map(|word| word.strip_prefix("LOVEBIRD_SCHEMAS=")).unwrap();
    let accept = Mode::parse(value, "").unwrap();
    check(&accepting::<u8>(), &path, &accept).unwrap_err();
    check(&accepting::<u32>(), &path, &Mode::Compare).unwrap();

    check(&accepting::<u16>(), &path, &accept).unwrap();
    check(&accepting::<u16>(), &path, &Mode::Compare).unwrap();
}

#[test]
fn ci_and_a_mistyped_variable_write_nothing() {
    assert_eq!(Mode::parse("", "true"), Ok(Mode::Compare));
    assert_eq!(Mode::parse("update", "false"), Ok(Mode::Update));
    assert!(Mode::parse("update", "true").is_err());
    assert!(Mode::parse("accept", "").is_err());
}

#[test]
fn a_reformatted_file_of_another_release_passes_and_stays_as_it_is() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let document = json!({"info": {"version": "2"}, "x-inputs": {"a": {"minimum": 1.0, "type": "number"}}});
    let text = "\u{feff}{\r\n\t\"x-inputs\":{\"a\":{\"type\":\"number\",\"minimum\":1}},\"info\":{}}\r\n\r\n";
    fs::write(&file, text).unwrap();
    check(&document, file.path(), &Mode::Compare).unwrap();
    check(&document, file.path(), &Mode::Update).unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), text);
}

#[test]
fn an_update_does_not_replace_a_damaged_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (bytes, expected) in [
        (&b"\n"[..], "is empty"),
        (b"{\r\n<<<<<<< HEAD\r\n", "merge conflict in line 2"),
        (b"{\"x-inputs\":", "is not JSON"),
        (b"{}", "has no routes"),
        (b"[1]", "has no routes"),
        (b"\xff\xfe{\0}\0", "Save it as UTF-8"),
    ] {
        fs::write(&file, bytes).unwrap();
        let failure = check(&accepting::<u8>(), file.path(), &Mode::Update).unwrap_err();
        assert!(failure.to_string().contains(expected), "{failure}");
        assert_eq!(fs::read(&file).unwrap(), bytes);
    }
}

#[test]
fn a_file_from_before_the_batches_stays_valid_until_something_else_changes() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let old = json!({"paths": {"/commands": {"post": {}}}, "components": {"schemas": {}, "parameters": {}}});
    fs::write(&file, old.to_string()).unwrap();
    let mut new = old;
    new["paths"]["/batch"] =
        json!({"post": {"parameters": [{"$ref": "#/components/parameters/keep-replies"}]}});
    new["components"]["parameters"]["keep-replies"] = json!({"name": "keep-replies", "in": "query"});
    new["components"]["schemas"]["service.Batch"] = json!({"type": "object"});
    check(&new, file.path(), &Mode::Compare).unwrap();

    new["paths"]["/own/batch"] = json!({"post": {}});
    assert!(check(&new, file.path(), &Mode::Compare).unwrap_err().to_string().contains("out of date"));
}
