//! `kcat` and a subscription take turns to read the same topic. This process checks each record of both, so `kcat` prints them all. Each
//! clock starts when the first records have arrived.
//!
//! The records are strings, because JSON would turn bytes into a far longer list of numbers.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use lovebird::topics::Topic;
use lovebird::{Client, Event};
use lovebird_benchmark::Goal;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{results, turns};
use crate::load::Value;
use crate::parts::Part;
use crate::parts::feeds::writer::{VALUE_BYTES, batches, write_batches};
use crate::parts::feeds::{control, median};
use crate::parts::goals::at_least;
use crate::process::Process;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::GroupCluster;
use crate::systems::streams::{Setup, TOPIC};

const FIGURE: &str = "kcat reads a topic";
const RATIO_MIN: f64 = 0.3;

/// By default, librdkafka stops fetching for up to a second whenever its queue is full.
const LARGE_QUEUE: &[&str] =
    &["-X", "queued.min.messages=10000000", "-X", "queued.max.messages.kbytes=2000000"];

const ASSIGN: &[&str] = &["-C", "-t", TOPIC];

/// A record begins with its number, in this many digits.
const DIGITS: usize = 8;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    if Command::new("kcat").arg("-V").output().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        let measured = "not measured: install kcat".to_owned();
        let goal = Goal { measured, met: false, ..at_least(FIGURE, "a subscription", RATIO_MIN, 0.0, 1.0) };
        return Ok(Part { goals: vec![goal], ..Part::of_rows("kcat", Vec::new()) });
    }
    let cluster = GroupCluster::start_with_setup(dir, Setup::Kafka).await?;
    let topic = cluster.client::<Topic<String>>(TOPIC).await?.group(0);
    let texts = batches(1, scale.streams.read_records, VALUE_BYTES).map(|(first, batch)| {
        (first, batch.iter().zip(first..).map(|(put, number)| text(number, &put.value)).collect())
    });
    let written = write_batches(&topic, texts, scale).await?;
    tokio::time::sleep(scale.feeds.rest).await;

    let [mut plain, mut kcat, mut in_group]: [Vec<f64>; 3] = Default::default();
    for round in 0..scale.rounds {
        plain.push(subscription_rate(&topic, &written).await?);
        let group = format!("round-{round}");
        for side in turns(round) {
            match side {
                0 => kcat.push(kcat_rate(&cluster, &written, &[LARGE_QUEUE, ASSIGN].concat()).await?),
                _ => in_group.push(
                    kcat_rate(&cluster, &written, &[LARGE_QUEUE, &["-G", &group, TOPIC]].concat()).await?,
                ),
            }
        }
    }
    let by_default = kcat_rate(&cluster, &written[..written.len() / 2], ASSIGN).await?;
    let goal = at_least(FIGURE, "a subscription", RATIO_MIN, median(&kcat), median(&plain));
    let of_group =
        at_least("a consumer in a group", "one that assigns", 0.9, median(&in_group), median(&kcat));
    let lines: [(_, &[f64]); 4] = [
        ("a subscription", &plain),
        ("kcat with a large queue", &kcat),
        ("the same in a consumer group", &in_group),
        ("kcat with its defaults, one round", &[by_default]),
    ];
    Ok(Part { goals: vec![goal, of_group], ..results("kcat", "readers of a topic, records/s", &lines) })
}

fn text(number: u64, noise: &[u8]) -> String {
    let mut text = format!("{number:0DIGITS$}");
    text.extend(noise[DIGITS..].iter().map(|byte| char::from(b'a' + byte % 26)));
    text
}

fn check(text: &str, Value(number): Value) -> Outcome<()> {
    if text.len() == VALUE_BYTES && text.get(..DIGITS).and_then(|digits| digits.parse().ok()) == Some(number)
    {
        return Ok(());
    }
    Err(format!("{text:?} came in place of the record with the number {number}").into())
}

fn rate(records: &[Value], begun: Option<Instant>) -> Outcome<f64> {
    Ok(records.len() as f64 / begun.ok_or("the topic is empty")?.elapsed().as_secs_f64())
}

async fn subscription_rate(topic: &Client<Topic<String>>, written: &[Value]) -> Outcome<f64> {
    let (mut subscription, mut begun) = (topic.subscribe(1), None);
    for value in written {
        let Event::Record(logged) = subscription.next().await? else {
            return Err("the topic no longer has all records".into());
        };
        begun.get_or_insert_with(Instant::now);
        check(&logged.command, *value)?;
    }
    rate(written, begun)
}

async fn kcat_rate(cluster: &GroupCluster, written: &[Value], settings: &[&str]) -> Outcome<f64> {
    let (mut command, log) = (Command::new("kcat"), cluster.dir().join("kcat.log"));
    command.args(["-b", &cluster.kafka_addresses.join(",")]);
    command.args(["-o", "beginning", "-c", &written.len().to_string()]).args(settings);
    let (_process, output) = Process::start_connected("kcat", command, &log)?;
    let reading = async {
        let (mut output, mut line, mut begun) =
            (BufReader::with_capacity(1 << 20, output), String::new(), None);
        for value in written {
            line.clear();
            output.read_line(&mut line).await?;
            begun.get_or_insert_with(Instant::now);
            check(line.trim_matches(['"', '\n']), *value)?;
        }
        rate(written, begun)
    };
    let outcome =
        tokio::time::timeout(control::WAIT_MAX, reading).await.unwrap_or_else(|error| Err(error.into()));
    outcome.map_err(|error| {
        format!("{error}; kcat's log: {}", fs::read_to_string(&log).unwrap_or_default()).into()
    })
}
