//! The edges of JSON in the built-in server: long numbers, empty bodies, and rows whose value is `null`.

use std::io::{BufRead, BufReader};

use lovebird_tests::harness::Cluster;
use serde_json::{Value, json};

const PRICE: &str = "/tables/prices/rows/tea";
const SAMPLE: &str = "/tables/samples/rows/%5B7,%22a%22%5D";

struct Server {
    address: String,
    agent: ureq::Agent,
    _cluster: Cluster,
}

impl Server {
    fn start(program: &str) -> Server {
        let mut cluster = Cluster::of(program, 1, &[]);
        let node = cluster.node(1);
        node.launcher = vec!["env".into(), "MARKET_SAMPLES=1".into()];
        node.start();
        node.wait_for_readiness(200);
        let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().into();
        Server { address: node.http.address().to_owned(), agent, _cluster: cluster }
    }

    fn open(&self, method: &str, path: &str, body: &str) -> ureq::http::Response<ureq::Body> {
        let url = format!("http://{}{path}?timeout_ms=30000", self.address);
        self.agent.run(ureq::http::Request::builder().method(method).uri(url).body(body).unwrap()).unwrap()
    }

    /// The reply as a text, because a `Value` would round its numbers.
    #[track_caller]
    fn send(&self, method: &str, path: &str, body: &str, status: u16) -> String {
        let mut response = self.open(method, path, body);
        let text = response.body_mut().read_to_string().unwrap();
        assert_eq!(response.status(), status, "{method} {path} {body}: {text}");
        text
    }
}

#[test]
fn a_long_number_keeps_its_digits_or_is_refused() {
    let market = Server::start("market");
    let rounded = [
        "25000000000000000001",
        "18446744073709551617",
        "-9223372036854775809",
        "25000000000000000001.0",
        "0.25000000000000000001",
        &"7".repeat(60),
    ];
    for number in rounded {
        for (method, path, body) in [
            ("PUT", PRICE, "N"),
            ("PUT", PRICE, r#"{"a\\": [2.5e19, "\"", {"b": N}]}"#),
            ("PUT", SAMPLE, r#"{"next": {"ratio": N}}"#),
            ("POST", "/tables/prices/commands", r#"{"put": {"key": "tea", "value": N}}"#),
        ] {
            let reply = market.send(method, path, &body.replace('N', number), 400);
            assert!(reply.contains(&format!("{number} would be rounded")), "{reply}");
            assert!(reply.contains(r#""column":"#), "{reply}");
        }
    }
    market.send("GET", PRICE, "", 404);

    for (path, body, stored) in [
        (PRICE, "18446744073709551615", "18446744073709551615"),
        (PRICE, "-9223372036854775808", "-9223372036854775808"),
        // JavaScript writes the float 2.5e19 so.
        (PRICE, "25000000000000000000", "2.5e"),
        (SAMPLE, r#"{"ratio": 18446744073709551616}"#, "1.8446744073709552e"),
        (PRICE, r#""\" 25000000000000000001""#, "25000000000000000001"),
        (SAMPLE, r#"{"wei": 25000000000000000001}"#, "25000000000000000001"),
        (SAMPLE, r#"{"ratio": 2.5e19, "wei": 25000000000000000002}"#, "25000000000000000002"),
    ] {
        market.send("PUT", path, body, 200);
        let row = market.send("GET", path, "", 200);
        assert!(row.contains(stored), "{body} is stored as {row}");
    }
    let order = r#"{"item": "tea", "count": 25000000000000000001}"#;
    assert!(market.send("POST", "/topics/orders", order, 400).contains("expected u64"));
}

#[test]
fn an_empty_body_overwrites_no_row() {
    let market = Server::start("market");
    market.send("PUT", PRICE, "250", 200);
    for body in ["", " \r\n", "\u{feff}"] {
        assert!(market.send("PUT", PRICE, body, 400).contains("the body is empty"));
    }
    assert!(market.send("GET", PRICE, "", 200).contains(r#""value":250"#));
    market.send("PUT", PRICE, "null", 200);
    market.send("DELETE", PRICE, "", 200);
    let document: Value = serde_json::from_str(&market.send("GET", "/openapi.json", "", 200)).unwrap();
    assert_eq!(document["paths"]["/tables/prices/rows/{key}"]["put"]["requestBody"]["required"], true);
}

#[test]
fn a_row_whose_value_is_null_differs_from_a_deletion() {
    // The table is a further service of one program, and the only service of the other.
    for (program, prefix) in [("market", "/tables/prices"), ("table", "")] {
        let server = Server::start(program);
        let put = |value| json!({"put": {"key": "tea", "value": value}});
        let cases = [
            (put(json!(1)), r#"{"key":"tea","value":1}"#),
            (put(json!(null)), r#"{"key":"tea","value":null,"exists":true}"#),
            (put(json!({"a": 1, "value": null})), r#"{"key":"tea","value":{"a":1,"value":null}}"#),
            (json!({"delete": {"key": "tea"}}), r#"{"key":"tea","value":null}"#),
        ];
        for (step, _) in &cases {
            server.send("POST", &format!("{prefix}/commands"), &step.to_string(), 200);
        }
        let stream = server.open("GET", &format!("{prefix}/events"), "").into_body().into_reader();
        let mut records =
            BufReader::new(stream).lines().map(Result::unwrap).filter(|it| it.starts_with("data:"));
        for (_, change) in cases {
            let record = records.next().unwrap();
            assert!(record.ends_with(&format!(r#""events":[{change}]}}"#)), "{record}");
        }
    }
}
