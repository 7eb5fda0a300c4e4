//! The OpenAPI document. The tool's tests of tenants check who sees what, and `tests/python/openapi` checks the replies.

use lovebird::schemas::Schemas;
use lovebird::tables::Table;
use lovebird_tests::harness::Cluster;
use serde_json::{Value, json};
use wallet::in_memory::Wallet;
use wallet::{Balance, Payment, server};

fn fields<'a>(document: &'a Value, name: &str) -> &'a Value {
    &document["components"]["schemas"][name]["properties"]
}

#[test]
fn the_document_has_the_json_of_each_direction() {
    let mut cluster = Cluster::of("market", 1, &[]);
    let node = cluster.node(1);
    node.launcher = vec!["env".into(), "MARKET_SAMPLES=1".into()];
    node.start();
    node.wait_for_readiness(200);
    let document = node.http.get("/openapi.json").unwrap().body;

    assert_eq!(fields(&document, "Sample")["ratio"]["type"], "number");
    assert_eq!(fields(&document, "Sample-Output")["ratio"]["type"], json!(["number", "null"]));
    assert_eq!(fields(&document, "Order")["count"]["maximum"], u64::MAX);
    assert_eq!(fields(&document, "Order2")["descending"]["type"], "boolean");
    // A primary takes requests, and its log has commands.
    let body = &document["paths"]["/commands"]["post"]["requestBody"];
    assert_eq!(body["content"]["application/json"]["schema"]["type"], "string");
    let command = &fields(&document, "service.Record")["command"];
    assert_eq!(command["anyOf"][0]["$ref"], "#/components/schemas/Order-Output");

    // openapi-generator needs these spellings.
    assert_eq!(fields(&document, "service.Record")["time_ms"]["format"], "int64");
    assert_eq!(fields(&document, "topic_orders.Committed")["reply"], json!({"const": null}));
    assert_eq!(fields(&document, "topic_orders.Record")["reply"], json!({"const": null}));
    let schemas = &document["components"]["schemas"];
    assert_eq!(schemas["StepOutcome-Output"]["oneOf"][0]["enum"], json!(["done", "invalid"]));
    assert_eq!(schemas["Size"]["enum"], json!(["Small", "Large"]));
    assert_eq!(fields(&document, "AnyValueChange-Output")["exists"]["type"], "boolean");
}

#[test]
fn a_file_in_the_spelling_of_an_earlier_release_stays_valid_and_finds_breaks() {
    let document = |schema: &Value| {
        let content = json!({"application/json": {"schema": schema}});
        let operation =
            json!({"requestBody": {"content": content}, "responses": {"200": {"content": content}}});
        json!({"paths": {"/": {"post": operation}}})
    };
    let integer =
        |format, maximum: u64| json!({"type": "integer", "format": format, "minimum": 0, "maximum": maximum});
    let string = |only| json!({"type": "string", "const": only});
    let strings = |all: &[&str]| json!({"type": "string", "enum": all});
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("openapi.json");
    for (old, same, other) in [
        (integer("uint64", u64::MAX), integer("int64", u64::MAX), integer("int64", i64::MAX as u64)),
        (integer("uint32", u32::MAX.into()), integer("int64", u32::MAX.into()), integer("int64", u64::MAX)),
        (
            json!({"anyOf": [{"type": "string"}, {"type": "null"}]}),
            json!({"type": ["string", "null"]}),
            json!({"type": "string"}),
        ),
        (json!({"type": "null"}), json!({"const": null}), json!({})),
        (json!({"oneOf": [string("a"), string("b")]}), strings(&["a", "b"]), strings(&["a"])),
    ] {
        let check = |before: &Value, after: &Value| {
            std::fs::write(&file, document(before).to_string()).unwrap();
            Schemas::from_openapi(document(after)).try_check(&file)
        };
        check(&old, &same).unwrap();
        for before in [&old, &same] {
            assert!(!check(before, &other).unwrap_err().breaks().is_empty(), "{before} to {other}");
        }
        // A new comment outdates the file, but the new spelling beside it is no break.
        let mut commented = same.clone();
        commented["description"] = "New.".into();
        assert_eq!(check(&old, &commented).unwrap_err().breaks(), [""; 0]);
    }
}

#[test]
fn routes_that_replace_described_ones_are_listed_without_types() {
    let described = server(Wallet::default)
        .other_groups("spare", 1, |_| Wallet::default())
        .described_service_routes::<Wallet, Payment>("spare");
    let before = described.openapi_document();
    let after = described.events::<Balance>().service_routes::<Wallet, Balance>("spare").openapi_document();
    for record in ["service.Record", "service_spare.Record"] {
        assert_eq!(fields(&before, record)["events"]["items"]["$ref"], "#/components/schemas/Payment-Output");
        let unknown = json!({"description": "The program has not described this type."});
        assert_eq!(fields(&after, record)["events"]["items"], unknown);
    }
}

#[test]
fn a_table_without_values_needs_no_body() {
    let document = server(Wallet::default)
        .other_groups("set", 1, |_| Table::<String, ()>::default())
        .described_table_routes::<Table<String, ()>>("set")
        .openapi_document();
    // The flag comes from the route's own answer to an empty body.
    assert_eq!(document["paths"]["/tables/set/rows/{key}"]["put"]["requestBody"]["required"], false);
}

#[test]
#[should_panic(expected = "the routes at /services/spare have another type")]
fn there_is_no_document_with_the_wrong_service() {
    server(Wallet::default)
        .other_groups("spare", 1, |_| lovebird::services::NoService::default())
        .described_service_routes::<Wallet, Payment>("spare")
        .openapi_document();
}
