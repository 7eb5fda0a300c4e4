//! The Kafka consumer kcat.

use std::io::ErrorKind;
use std::process::{Command, Output, Stdio};
use std::time::Instant;

use crate::system::Outcome;

/// Reads the first `records` records of a topic with kcat's default settings, and checks their offsets and sizes. Returns the number of
/// records per second, with kcat's startup counted in the time. `None` if kcat is not installed.
pub(super) async fn read(
    address: &str,
    topic: &str,
    records: u64,
    value_bytes: usize,
) -> Outcome<Option<f64>> {
    let begun = Instant::now();
    let Some(output) = consume(address, topic, records).await? else { return Ok(None) };
    let took = begun.elapsed();
    let expected = (1..=records).map(|offset| format!("{offset} {value_bytes}"));
    if !String::from_utf8_lossy(&output.stdout).lines().eq(expected) {
        return Err(format!("kcat has read other records: {}", output.stderr.escape_ascii()).into());
    }
    Ok(Some(records as f64 / took.as_secs_f64()))
}

/// Prints the offset and the size of up to `records` records, each in a line. `None` if kcat is not installed.
pub(super) async fn consume(address: &str, topic: &str, records: u64) -> Outcome<Option<Output>> {
    let mut kcat = Command::new("kcat");
    kcat.args(["-C", "-q", "-e", "-b", address, "-t", topic, "-o", "beginning", "-f", "%o %S\n"]);
    // Without a file of settings, kcat would read the user's.
    kcat.args(["-F", "/dev/null", "-c", &records.to_string()]).stdin(Stdio::null());
    match tokio::task::spawn_blocking(move || kcat.output()).await? {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        output => Ok(Some(output?)),
    }
}
