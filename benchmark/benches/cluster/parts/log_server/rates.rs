//! Appends to a topic of the log server and to a stream of NATS, and reads the topic with a Kafka consumer.

use std::path::Path;

use lovebird_benchmark::{Spread, Table, grouped};

use crate::options::Options;
use crate::parts::Part;
use crate::parts::goals::at_least;
use crate::scale::Scale;
use crate::system::Outcome;
#[cfg(feature = "peers")]
use crate::systems::log_server::nats::NatsStream;
use crate::systems::log_server::{BATCH, CONNECTIONS, LogServer, VALUE_BYTES};

/// Goal for the appends, as a multiple of the best rate of NATS.
const APPEND_GOAL: f64 = 3.0;

/// Goal for the consumer, as a share of the higher rate of appends.
const READ_GOAL: f64 = 0.5;

/// What is measured, and its records per second in each round.
struct Row {
    what: String,
    rates: Vec<f64>,
}

impl Row {
    fn new(what: impl Into<String>) -> Row {
        Row { what: what.into(), rates: Vec::new() }
    }

    fn median(&self) -> f64 {
        Spread::of(&self.rates).median
    }

    fn cells(&self) -> [String; 3] {
        let Spread { median, min, max } = Spread::of(&self.rates);
        [self.what.clone(), grouped(median), format!("{} to {}", grouped(min), grouped(max))]
    }
}

/// NATS, with a row for each way to publish. It has no rows if it is left out.
#[derive(Default)]
struct Peer {
    #[cfg(feature = "peers")]
    stream: Option<NatsStream>,
    rows: Vec<Row>,
}

#[cfg(feature = "peers")]
impl Peer {
    /// Starts NATS, and warms it up.
    async fn start(dir: &Path, records: u64) -> Outcome<Peer> {
        let Some(mut stream) = NatsStream::start(dir).await? else { return Ok(Peer::default()) };
        let variants = stream.variants();
        for variant in &variants {
            stream.append(records / 10, *variant).await?;
        }
        let rows = variants.iter().map(|variant| Row::new(format!("{}: {variant}", stream.name()))).collect();
        Ok(Peer { stream: Some(stream), rows })
    }

    /// Measures each way to publish once, and checks the number of stored messages.
    async fn round(&mut self, records: u64) -> Outcome<()> {
        let Some(stream) = &mut self.stream else { return Ok(()) };
        for (variant, row) in stream.variants().into_iter().zip(&mut self.rows) {
            row.rates.push(stream.append(records, variant).await?);
        }
        stream.check().await
    }
}

#[cfg(not(feature = "peers"))]
impl Peer {
    async fn start(_: &Path, _: u64) -> Outcome<Peer> {
        eprintln!("nats needs the feature `peers`, and is left out");
        Ok(Peer::default())
    }

    async fn round(&mut self, _: u64) -> Outcome<()> {
        Ok(())
    }
}

pub(super) async fn measure(dir: &Path, scale: &Scale, options: &Options) -> Outcome<Part> {
    let records = scale.log_server.records;
    let nats_records = scale.log_server.nats_records;
    let mut server = LogServer::start(&dir.join("lovebird")).await?;
    server.append(records, true).await?;
    let mut nats = match options.wants_library("nats") {
        true => Peer::start(&dir.join("nats"), nats_records).await?,
        false => Peer::default(),
    };

    let mut plain = Row::new("the log server appends over HTTP");
    let mut keyed = Row::new("the same, with an `Idempotency-Key`");
    let mut read = Row::new("kcat reads a backlog through the Kafka port");
    for round in 0..scale.rounds {
        eprintln!("the log server, round {}", round + 1);
        plain.rates.push(server.append(records, false).await?);
        keyed.rates.push(server.append(records, true).await?);
        read.rates.extend(server.read_with_kcat(records).await?);
        server.check().await?;
        nats.round(nats_records).await?;
    }

    let title = format!("the log server: records of {VALUE_BYTES} bytes, {} rounds", scale.rounds);
    let mut table = Table::new(title, &["what", "records/s", "min to max"]);
    for row in [&plain, &keyed, &read].into_iter().chain(&nats.rows).filter(|row| !row.rates.is_empty()) {
        table.row(row.cells());
    }
    table.note(format!(
        "In each turn, the log server takes {} records for one shard, over {CONNECTIONS} connections with {} records in a request.",
        grouped(records as f64),
        grouped(BATCH as f64)
    ));
    let mut goals = Vec::new();
    if let Some(best) = nats.rows.iter().map(Row::median).reduce(f64::max) {
        table.note(format!(
            "NATS takes {} messages for one subject, with three replicas and `sync_interval: always`.",
            grouped(nats_records as f64)
        ));
        for (figure, row) in [("appends to the log server", &plain), ("the same with a key", &keyed)] {
            goals.push(at_least(figure, "NATS at its best", APPEND_GOAL, row.median(), best));
        }
    }
    if read.rates.is_empty() {
        eprintln!("kcat is not installed, and is left out");
    } else {
        let appends = plain.median().max(keyed.median());
        goals.push(at_least("a Kafka consumer's backlog", "the appends", READ_GOAL, read.median(), appends));
    }
    Ok(Part { tables: vec![table], goals })
}
