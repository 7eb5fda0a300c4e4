//! The JSON routes of topics, tables, jobs and further services.

use super::*;

#[test]
fn each_kind_of_name_has_its_routes() {
    let mut cluster = stopped_with("market", 1);
    start(&mut cluster);
    let call = |method: &str, path: &str, body: &str| {
        let sign = if path.contains('?') { '&' } else { '?' };
        let url = format!("{}{path}{sign}timeout_ms=50000", cluster.http(1).address());
        send(curl().args(["-X", method, &url, "--data-binary", body]))
    };

    let order = json!({ "item": "tea", "count": 3 }).to_string();
    let first = post(&cluster, 1, "/topics/orders", "one", &order);
    assert_eq!((first.0, &first), (200, &post(&cluster, 1, "/topics/orders", "one", &order)));
    assert_eq!(call("POST", "/topics/orders", &order).1["index"], 2);
    assert_eq!(call("POST", "/topics/orders", "{}").0, 400);
    until("the job has both", || {
        (call("POST", "/jobs/totals/queries", "\"tea\"").1["answer"] == 6).then_some(())
    });
    assert_eq!(call("POST", "/services/visits/commands", "\"tea\"").1["reply"], 1);
    assert_eq!(call("POST", "/services/visits/queries", "\"tea\"").1["answer"], 1);

    for key in ["7", "a%20%C3%A4%3F", "b/c", "events"] {
        assert_eq!(call("PUT", &format!("/tables/prices/rows/{key}"), "[1]").0, 200);
    }
    assert_eq!(call("GET", "/tables/prices/rows/b%2Fc", "").1["value"], json!([1]));
    assert_eq!(call("DELETE", "/tables/prices/rows/events", "").0, 200);
    assert_eq!(call("GET", "/tables/prices/rows/events", "").0, 404);
    let keys = |query: &str| {
        let page = call("GET", &format!("/tables/prices/rows?{query}"), "").1;
        Value::from_iter(page["rows"].as_array().unwrap().iter().map(|row| row["key"].clone()))
    };
    assert_eq!(keys("limit=2"), json!(["7", "a ä?"]));
    assert_eq!(keys("after=7"), json!(["a ä?", "b/c"]));
    assert_eq!(call("GET", "/tables/prices/rows?limit=0", "").0, 400);
}

#[test]
fn a_query_beyond_the_limit_is_the_callers_fault() {
    let mut cluster = stopped_with("market", 1);
    cluster.node(1).flags.push("--body-bytes=20000000".into());
    start(&mut cluster);
    let reply = cluster.http(1).post("/queries", format!("\"{}\"", "x".repeat(17 << 20))).unwrap();
    assert_eq!(reply.status, 413, "{}", reply.body);
}
