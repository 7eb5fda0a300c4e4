//! The OpenAPI document. The tool's tests of tenants check who sees what, and `tests/python/openapi` checks the replies.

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
#[should_panic(expected = "the routes at /services/spare have another type")]
fn there_is_no_document_with_the_wrong_service() {
    server(Wallet::default)
        .other_groups("spare", 1, |_| lovebird::NoService::default())
        .described_service_routes::<Wallet, Payment>("spare")
        .openapi_document();
}
