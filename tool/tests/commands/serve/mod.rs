//! `lovebird::serve` in real processes, with `curl` and Python as its clients.

mod deployment;
mod batches;
mod browsers;
mod json;
mod mounts;
mod names;
mod secrets;
mod security;
mod settings;
mod strangers;
mod strictness;
mod tenants;
mod upgrade;

use std::path::PathBuf;
use std::process::Command;

use lovebird_tests::harness::{Cluster, program, until};
use serde_json::{Value, json};

const FLAGS: [&str; 2] = ["--election-ms", "1000"];

/// The program of an example that is a package of its own.
fn example(name: &str) -> PathBuf {
    program::tool().with_file_name(name)
}

/// Each example that runs on `lovebird::serve`.
fn servers() -> Vec<PathBuf> {
    let packages = ["job-views", "lock-service", "log-server", "order-book", "sql-service", "wallet"];
    [program::arithmetic()].into_iter().chain(packages.map(example)).collect()
}

fn stopped(size: u64) -> Cluster {
    stopped_with("seats", size)
}

fn stopped_with(name: &str, size: u64) -> Cluster {
    Cluster::of(name, size, &FLAGS)
}

fn start(cluster: &mut Cluster) {
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| node.wait_for_readiness(200));
}

fn curl() -> Command {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--noproxy", "*", "--max-time", "60"]);
    curl
}

/// All that a program prints.
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// The status and the JSON of a request. The status is 0 without a reply.
fn send(curl: &mut Command) -> (u16, Value) {
    let printed =
        String::from_utf8(curl.args(["--write-out", "%{http_code}"]).output().unwrap().stdout).unwrap();
    let (body, status) = printed.split_at(printed.len() - 3);
    (status.parse().unwrap(), serde_json::from_str(body).unwrap_or_default())
}

/// curl leaves an empty key out.
fn post(cluster: &Cluster, id: u64, path: &str, key: &str, body: &str) -> (u16, Value) {
    let url = format!(
        "{}{path}{}timeout_ms=50000",
        cluster.http(id).address(),
        if path.contains('?') { '&' } else { '?' }
    );
    send(curl().args([&url, "-H", &format!("Idempotency-Key: {key}"), "--data-binary", body]))
}

fn show(number: u32) -> String {
    format!("00000000-0000-0000-0000-{number:012}")
}

fn create(number: u32) -> Value {
    json!({ "type": "create", "show": show(number), "price": "12.50", "metadata": { "hall": [1, null] } })
}

fn query(number: u32) -> String {
    json!({ "type": "show", "show": show(number) }).to_string()
}
