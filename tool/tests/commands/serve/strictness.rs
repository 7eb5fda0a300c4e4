//! No route drops a parameter, a field or a digit, and no stream breaks a line within a text.

use super::*;

fn call(cluster: &Cluster, method: &str, path: &str, body: &str) -> (u16, Value) {
    let sign = if path.contains('?') { '&' } else { '?' };
    let url = format!("{}{path}{sign}timeout_ms=50000", cluster.http(1).address());
    send(curl().args(["-X", method, &url, "--data-binary", body]))
}

#[track_caller]
fn assert_refused(cluster: &Cluster, method: &str, path: &str, body: &str, cause: &str) {
    let (status, reply) = call(cluster, method, path, body);
    assert!(
        status == 400 && reply["error"].to_string().contains(cause),
        "{method} {path} {body}: {status} {reply}"
    );
}

/// The server's own document lists the routes and their parameters, so this also covers a new one.
#[test]
fn each_route_refuses_each_of_its_parameters_with_a_letter_too_many() {
    let mut cluster = stopped_with("market", 1);
    start(&mut cluster);
    let document = call(&cluster, "GET", "/openapi.json", "").1;
    let mut refused = 0;
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let shared =
                    parameter["$ref"].as_str().and_then(|reference| document.pointer(&reference[1..]));
                let parameter = shared.unwrap_or(parameter);
                let Some(name) = parameter["name"].as_str().filter(|_| parameter["in"] == "query") else {
                    continue;
                };
                let path = format!("{}?{name}x=1", path.replace("{key}", "a"));
                let cause = format!("unknown parameter `{name}x` (the nearest known one is `{name}`)");
                assert_refused(&cluster, &method.to_uppercase(), &path, "", &cause);
                refused += 1;
            }
        }
    }
    assert!(refused > 50, "{refused}");
    // No parameter changes a report, and the clients of rqlite and of monitoring systems add some.
    assert_eq!(cluster.http(1).get("/status?pretty").unwrap().status, 200);
    assert_refused(&cluster, "POST", "/commands?keep-replies=false", "\"tea\"", "`keep-replies`");
}

#[test]
fn an_own_route_takes_only_the_parameters_that_it_declares() {
    let mut cluster = Cluster::stopped_shared(1, &[]);
    start(&mut cluster);
    assert_eq!(call(&cluster, "GET", "/log?limit=1", "").0, 200);
    assert_refused(&cluster, "GET", "/log?limt=1", "", "`limit`");
    for (method, path) in [("POST", "/"), ("GET", "/variables/x"), ("GET", "/snapshot")] {
        assert_refused(&cluster, method, &format!("{path}?limit=1"), "x+=1", "unknown parameter `limit`");
    }
}

#[test]
fn each_route_refuses_a_body_of_which_it_would_lose_a_part() {
    let mut cluster = stopped_with("market", 1);
    start(&mut cluster);
    let order = r#"{"item":"tea","count":3,"cuont":4}"#;
    let misspelt = "unknown field `cuont` (the nearest known one is `count`)";
    for path in ["/topics/orders", "/topics/orders/batch"] {
        assert_refused(&cluster, "POST", path, order, misspelt);
    }
    let row = "/tables/prices/rows/a";
    for (value, cause) in [
        ("12345678901234567.89", "rounded"),
        ("[1e-400]", "rounded"),
        (r#"{"\u0024serde_json::private::RawValue":"1"}"#, "reserved"),
    ] {
        assert_refused(&cluster, "PUT", row, value, cause);
    }
    let url = format!("{}{row}", cluster.http(1).address());
    assert_eq!(send(curl().args(["-X", "PUT", &url, "-H", "If-Match: \"7\"", "-d", "1"])).0, 400);
    assert_eq!(call(&cluster, "GET", row, "").0, 404);

    let mut cluster = stopped(1);
    start(&mut cluster);
    let command = create(1).to_string().replace("metadata", "metdata");
    for path in ["/commands", "/batch"] {
        assert_refused(&cluster, "POST", path, &command, "`metdata` (the nearest known one is `metadata`)");
    }
    assert_refused(
        &cluster,
        "POST",
        "/queries",
        &query(1).replace('}', r#","hall":1}"#),
        "unknown field `hall`",
    );
    assert_eq!(call(&cluster, "POST", "/queries", &query(1)).1["answer"], Value::Null);
}

#[test]
fn any_text_passes_through_the_events_and_a_reader_of_lines() {
    const READER: &str = r#"
import json, sys, urllib.request
text = "".join(chr(it) for it in range(0x10000) if not 0xD800 <= it < 0xE000) + "\U0010FFFF"
url = sys.argv[1] + "/topics/orders"
order = json.dumps({"item": text, "count": 1}, ensure_ascii=False).encode()
urllib.request.urlopen(url + "?timeout_ms=50000", order).read()
stream = urllib.request.urlopen(url + "/events?timeout_ms=50000")
lines = (line for raw in stream for line in raw.decode(stream.headers.get_content_charset("latin-1")).splitlines())
print(json.loads(next(line for line in lines if line.startswith("data: "))[6:])["command"]["item"] == text)
"#;
    let mut cluster = stopped_with("market", 1);
    start(&mut cluster);
    let url = format!("http://{}", cluster.http(1).address());
    assert_eq!(output(Command::new("python3").args(["-c", READER, &url]).env("no_proxy", "*")), "True\n");
}
