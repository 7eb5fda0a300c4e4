//! Many commands in one request.

use super::*;
use crate::support::{at, run, run_program};

fn market() -> Cluster {
    let mut cluster = stopped_with("market", 1);
    start(&mut cluster);
    cluster
}

/// One field of each result.
fn each(body: &Value, field: &str) -> Value {
    let results = body["results"].as_array().unwrap_or_else(|| panic!("no results in {body}"));
    results.iter().map(|result| result[field].clone()).collect()
}

fn post_bytes(cluster: &Cluster, path: &str, header: &str, body: &[u8]) -> (u16, Value) {
    let file = cluster.directory().join("body");
    std::fs::write(&file, body).unwrap();
    let url = format!("{}{path}?timeout_ms=50000", cluster.http(1).address());
    send(curl().args([&url, "-H", header, "--data-binary", &format!("@{}", file.display())]))
}

fn orders(count: u64) -> Value {
    (0..count).map(|number| json!({ "item": format!("item {}", number % 7), "count": number })).collect()
}

#[test]
fn services_topics_and_tables_take_batches_in_order() {
    let cluster = market();
    for path in ["/batch", "/services/visits/batch"] {
        let (status, body) = post(&cluster, 1, path, "", r#"["tea","rum","tea"]"#);
        assert_eq!((status, &body["failed"], each(&body, "reply")), (200, &json!(0), json!([1, 1, 2])));
    }
    for key in ["", "orders"] {
        let (status, body) = post(&cluster, 1, "/topics/orders/batch", key, &orders(70).to_string());
        assert_eq!(status, 200, "{body}");
        for group in 0..2 {
            let results = body["results"].as_array().unwrap().iter().filter(|it| it["group"] == group);
            let indexes: Vec<_> = results.map(|result| result["index"].as_u64().unwrap()).collect();
            assert!(!indexes.is_empty() && indexes.is_sorted_by(|a, b| a < b), "{body}");
        }
    }
    let put = |key, value| json!({ "put": { "key": key, "value": value } });
    let steps = json!([put("a", 1), put("b", 1), put("a", 2), { "delete": { "key": "b" } }]);
    assert_eq!(post(&cluster, 1, "/tables/prices/batch", "steps", &steps.to_string()).0, 200);
    let rows = cluster.http(1).get("/tables/prices/rows?timeout_ms=50000").unwrap().body["rows"].take();
    assert_eq!((&rows[0]["value"], &rows[1]), (&json!(2), &Value::Null), "{rows}");
    assert_eq!(post(&cluster, 1, "/jobs/totals/batch", "", "[]").0, 404);
    assert_eq!(cluster.http(1).get("/batch").unwrap().status, 405);

    let document = cluster.http(1).get("/openapi.json").unwrap().body;
    for path in ["/batch", "/services/visits/batch", "/topics/orders/batch", "/tables/prices/batch"] {
        let body = &document["paths"][path]["post"]["requestBody"]["content"]["application/json"]["schema"];
        assert!(body["maxItems"] == 10_000 && body["items"].is_object(), "{path}: {body}");
    }
}

#[test]
fn a_body_is_read_as_people_save_it_and_a_bad_item_is_named() {
    let cluster = market();
    let good = [
        ("[]", 0),
        (" [\r\n] \n", 0),
        ("\"a\"", 1),
        ("\"a\"\n\"b\"\n", 2),
        ("\u{feff}\"a\"\r\n\r\n \t\r\n\"b\"", 2),
        ("\u{feff}\"a\"\n\u{feff}\"b\"\n\u{feff}\n", 2),
        ("\u{feff}[\r\n  \"a\",\r\n  \"b\"\r\n]\r\n", 2),
        (r#"["],[", "\"{", "\\", "ä"]"#, 4),
    ];
    for (body, count) in good {
        let (status, answer) = post(&cluster, 1, "/batch", "", body);
        assert_eq!((status, each(&answer, "index").as_array().unwrap().len()), (200, count), "{body:?}");
    }

    // Each with the item, the line and the column of its mistake.
    let bad: [(&[u8], Value, &str); 13] = [
        (b"", json!([null, null, null]), "the body is empty"),
        (b"\r\n\n", json!([null, null, null]), "the body is empty"),
        (b"[\"x\",\n 7]", json!([1, 2, 2]), "expected a string"),
        (b"\"x\"\r\n\r\n7\r\n", json!([1, 3, 1]), "at line 3"),
        (b"\"x\"\"y\"", json!([0, 1, 4]), "trailing characters"),
        (b"\"x\"\r\"y\"", json!([0, 1, 5]), "Each line must have one whole item"),
        (b"[\0\"\0x\0\"\0]\0", json!([0, 1, 0]), "UTF-16"),
        (b"[\"x\",]", json!([1, 1, 6]), "expected a value"),
        (b"[,\"x\"]", json!([0, 1, 2]), "expected a value"),
        (b"[\"x\", \"y\\", json!([1, 1, 7]), "the body ends"),
        (b"[\"x\"]\n[\"y\"]", json!([null, 2, 1]), "application/x-ndjson"),
        (b"\"x\"\n\"\xe4\"", json!([1, 2, 2]), "not UTF-8"),
        (b"\xff\xfe\"\0x\0\"\0", json!([0, 1, 1]), "UTF-16"),
    ];
    for (body, place, text) in bad {
        let (status, answer) = post_bytes(&cluster, "/batch", "Accept: */*", body);
        assert_eq!(
            (status, json!([answer["item"], answer["line"], answer["column"]])),
            (400, place),
            "{answer}"
        );
        assert!(answer["error"].as_str().unwrap().contains(text), "{answer}");
    }
    for (path, key) in [("/batch?at=1", ""), ("/batch?keep-replies=no", ""), ("/batch", "importer/1")] {
        assert_eq!(post(&cluster, 1, path, key, r#"["x"]"#).0, 400, "{path}");
    }
    let many =
        |count| post_bytes(&cluster, "/batch", "Idempotency-Key: many", "\"x\"\n".repeat(count).as_bytes());
    let large =
        post_bytes(&cluster, "/batch", "Accept: */*", format!("\"{}\"", "x".repeat(1 << 20)).as_bytes());
    assert_eq!((many(10_001).0, large.0), (413, 413));
    // None of the refused requests has left a trace.
    assert_eq!(many(10_000).1["results"][9_999]["reply"], 10_000);

    // serde also reads a struct from an array.
    let lines = "Content-Type: application/x-ndjson; charset=utf-8";
    assert_eq!(post_bytes(&cluster, "/topics/orders/batch", lines, b"[\"tea\",1]\n[\"rum\",2]").0, 200);
    let rounded =
        "{\"put\":{\"key\":\"a\",\"value\":1}}\n{\"put\":{\"key\":\"a\",\"value\":25000000000000000001}}";
    assert_eq!(post(&cluster, 1, "/tables/prices/batch", "", rounded).1["item"], 1);
    let puts = Value::from_iter((0..9).map(|key| json!({ "put": { "key": key.to_string(), "value": 1 } })));
    let across_shards = json!([puts[0], { "step": { "then": puts } }]).to_string();
    let (status, answer) = post(&cluster, 1, "/tables/prices/batch", "", &across_shards);
    assert_eq!((status, &answer["item"]), (400, &json!(1)), "{answer}");
}

#[test]
fn a_key_belongs_to_the_items_and_not_to_their_spelling() {
    let cluster = market();
    let append = |body: &str| post(&cluster, 1, "/tables/prices/batch", "one", body);
    let put = |key: &str, value: &str| format!(r#"{{"put":{{"key":"{key}","value":{value}}}}}"#);
    let value = r#"{"count":1,"a":[1,2],"b":3}"#;
    let tea = put("tea", value);
    let second = put("a b", "2");
    let first = append(&format!("[{tea},{second}]"));
    assert_eq!(first.0, 200);
    let reordered = r#"{"put":{"value":{"b":3, "a":[1, 2], "count":1}, "key":"tea"}}"#;
    assert_eq!(append(&format!("{reordered}\r\n{second}\n")), first);
    let escaped = format!("[{},{second}]", put(r"t\u0065a", value));
    assert_eq!(post(&cluster, 1, "/tables/prices/batch?keep_replies=true", "one", &escaped), first);
    for other in [
        format!("[{},{second}]", put("tea", r#"{"count":1,"a":[2,1],"b":3}"#)),
        format!("[{},{second}]", put("tea", r#"{"count":3,"a":[1,2],"b":1}"#)),
        format!("[{tea},{}]", put("ab", "2")),
        format!("[{second},{tea}]"),
        format!("[{tea}]"),
    ] {
        let (status, answer) = append(&other);
        assert_eq!((status, &answer["outcome"]), (422, &json!("settled")), "{other}: {answer}");
    }

    // Only one shard has seen this key. The other shard applies its part, once.
    let order = |count| post(&cluster, 1, "/topics/orders/batch", "two", &orders(count).to_string());
    let one = order(1);
    let seven = order(7);
    assert_eq!((one.0, seven.0), (200, 207), "{one:?} {seven:?}");
    for result in seven.1["results"].as_array().unwrap() {
        let knows_key = result["group"] == one.1["results"][0]["group"];
        assert_eq!(result["status"].as_u64(), knows_key.then_some(422), "{seven:?}");
    }
    assert_eq!([order(1), order(7)], [one, seven]);

    let without_replies = || post(&cluster, 1, "/batch?keep-replies=false", "three", r#"["x","x"]"#);
    assert_eq!(each(&without_replies().1, "reply"), json!([1, 2]));
    let (status, again) = without_replies();
    assert_eq!(
        (status, each(&again, "status"), each(&again, "reply")),
        (207, json!([410, null]), json!([null, 2]))
    );
}

#[test]
fn a_retry_after_a_partial_commit_applies_only_the_rest() {
    let cluster = market();
    let limit = |rate| {
        run(&format!("groups limit visits --commands-per-second {rate} {}", at(&cluster, &[1]))).done()
    };
    let batch =
        |key: &str| post(&cluster, 1, "/services/visits/batch", key, &json!(vec![key; 50]).to_string());
    limit(10);
    let mut keys = (0..).map(|number| format!("key-{number}"));
    let (key, (status, partial)) = until("the quota stops a batch halfway", || {
        let key = keys.next().unwrap();
        let answer = batch(&key);
        (1..50).contains(&answer.1["failed"].as_u64().unwrap()).then_some((key, answer))
    });
    let done = 50 - partial["failed"].as_u64().unwrap();
    assert_eq!((status, &partial["outcome"], &partial["item"]), (504, &json!("unknown"), &json!(done)));
    assert!(partial["results"][49]["error"].as_str().unwrap().contains("limit of 10 commands"), "{partial}");

    limit(1_000_000);
    let whole = until("the rest is applied", || Some(batch(&key)).filter(|(status, _)| *status == 200)).1;
    assert_eq!(each(&whole, "reply"), Value::from_iter(1..=50));
    assert_eq!(whole["results"][0], partial["results"][0]);

    // Without a key, it is certain that a refused request has had no effect.
    limit(0);
    let refused = until("all is refused", || Some(batch("")).filter(|(_, body)| body["failed"] == 50));
    assert_eq!((refused.0, &refused.1["outcome"]), (503, &json!("not-committed")));
}

#[test]
fn an_item_that_needs_a_newer_version_fails_alone() {
    let mut cluster = stopped(2);
    cluster.node(1).flags.push("--new-build".to_owned());
    start(&mut cluster);
    let mut noted = create(1);
    noted["note"] = "new".into();
    let body = json!([create(1), noted, create(1), create(2)]).to_string();
    // The status of the item is that of the route `/commands`.
    for (key, of_item) in [("", 400), ("one", 500)] {
        let (status, answer) = post(&cluster, 1, "/batch", key, &body);
        assert_eq!((status, each(&answer, "status")), (207, json!([null, of_item, null, null])), "{answer}");
        assert!(answer["item"] == 1 && answer["error"].as_str().unwrap().contains("needs version 2"));
    }
    // The shard notices the reuse on either route.
    for path in ["/batch", "/commands"] {
        assert_eq!(post(&cluster, 1, path, "one", &create(1).to_string()).0, 422, "{path}");
    }
}

#[test]
fn a_path_that_the_program_uses_keeps_its_meaning() {
    let mut cluster = stopped_with("market", 1);
    cluster.node(1).launcher = vec!["env".into(), "MARKET_OWN_BATCH=1".into()];
    start(&mut cluster);
    for path in ["/batch", "/services/visits/batch"] {
        assert_eq!(post(&cluster, 1, path, "", "[]"), (200, json!("its own")));
    }
    // The program has opened this path to readers.
    assert_eq!(post(&cluster, 1, "/tables/prices/batch", "", "[]").0, 404);
    assert_eq!(post(&cluster, 1, "/topics/orders/batch", "", "[]").0, 200);
}

#[test]
fn a_retry_after_a_reshape_gets_the_first_replies() {
    let mut cluster = Cluster::stopped(1, &[]);
    start(&mut cluster);
    let add = |number| json!({ "name": format!("v{}", number % 9), "operator": "Add", "operand": 1 });
    let body = Value::from_iter((0..27).map(add)).to_string();
    let batch = |cluster: &Cluster, key: &str, body: &str| {
        until("the node answers", || {
            Some(post(cluster, 1, "/batch", key, body)).filter(|(status, _)| ![0, 503, 504].contains(status))
        })
    };
    let first = batch(&cluster, "one", &body).1;

    let data = cluster.directory().join("new");
    let line = format!("reshape --cluster test --groups 4 --data {} {}", data.display(), at(&cluster, &[1]));
    run_program(program::arithmetic(), &line).done();
    assert!(cluster.node(1).terminate().success());
    cluster.node(1).data = data;
    cluster.node(1).set_flags("--groups 4 --auto-join");
    start(&mut cluster);

    assert_eq!(batch(&cluster, "one", &add(0).to_string()).0, 422);
    let (status, again) = batch(&cluster, "one", &body);
    assert_eq!((status, each(&again, "reply")), (200, each(&first, "reply")), "{again}");
    assert_eq!(batch(&cluster, "two", &body).1["results"][0]["reply"], json!({ "Ok": 4 }));
}
