//! One node in this process posts a backlog to receivers with limits. The first third of the time does not count.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lovebird::NodeBuilder;
use lovebird::feeds::commands;
use lovebird::serve::axum::http::StatusCode;
use lovebird::serve::axum::routing::post;
use lovebird::serve::axum::{self, Json, Router};
use lovebird::topics::{Retention, Topic};
use lovebird_benchmark::lock;
use lovebird_webhook::Webhook;
use tokio::net::TcpListener;

use super::results;
use crate::parts::Part;
use crate::parts::goals::at_least;
use crate::process::free_ports;
use crate::scale::Scale;
use crate::service::Values;
use crate::system::Outcome;
use crate::systems::streams::TOPIC;

const RATIO_MIN: f64 = 0.8;
const SECOND: Duration = Duration::from_secs(1);

/// A receiver takes `requests` in any `window`, each with up to `records`. It asks for a pause of one second.
#[derive(Clone, Copy)]
struct Limits {
    name: &'static str,
    requests: usize,
    window: Duration,
    records: usize,
}

const RECEIVERS: [Limits; 3] = [
    Limits { name: "2 requests a second", requests: 2, window: SECOND, records: 1000 },
    Limits { name: "10 requests a second, of 150 records", requests: 10, window: SECOND, records: 150 },
    Limits {
        name: "a request each 200 ms, of 400 records",
        requests: 1,
        window: Duration::from_millis(200),
        records: 400,
    },
];

/// No receiver takes more records a second.
const RATE_MAX: u64 = 2000;

#[derive(Default)]
struct Received {
    requests: VecDeque<Instant>,
    records: u64,
    is_out_of_order: bool,
}

impl Received {
    fn take(&mut self, limits: Limits, numbers: &[u64]) -> StatusCode {
        self.requests.retain(|at| at.elapsed() < limits.window);
        if self.requests.len() >= limits.requests {
            return StatusCode::TOO_MANY_REQUESTS;
        }
        self.requests.push_back(Instant::now());
        if numbers.len() > limits.records {
            return StatusCode::PAYLOAD_TOO_LARGE;
        }
        self.is_out_of_order |= numbers.iter().zip(self.records..).any(|(found, next)| *found != next);
        self.records += numbers.len() as u64;
        StatusCode::OK
    }
}

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let [address] = free_ports()?.map(|port| format!("127.0.0.1:{port}"));
    let builder =
        NodeBuilder::new(<Values>::default).cluster("webhook").id(1).listen(&address).member(1, &address);
    let mut builder = builder.data_dir(dir).topic::<u64>(TOPIC, 1, Retention::forever());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let received = RECEIVERS.map(|_| Arc::<Mutex<Received>>::default());
    let mut router = Router::new();
    for (number, (limits, received)) in RECEIVERS.into_iter().zip(received.clone()).enumerate() {
        let receive = move |Json(numbers): Json<Vec<u64>>| {
            let status = lock(&received).take(limits, &numbers);
            let pause = (status == StatusCode::TOO_MANY_REQUESTS).then_some([("retry-after", "1")]);
            std::future::ready((status, pause, ()))
        };
        router = router.route(&format!("/{number}"), post(receive));
        let webhook = Webhook::new(&format!("http://{}/{number}", listener.local_addr()?))?;
        builder = builder.feed(webhook.at_least_once(
            format!("hook{number}"),
            commands::<Topic<u64>>(TOPIC),
            |_, item| item,
        ));
    }
    let server = tokio::spawn(axum::serve(listener, router).into_future());
    let node = builder.start().await?;
    let topic = node.groups::<Topic<u64>>(TOPIC).await?.group(0);
    let time = scale.streams.webhook_time;
    for second in 0..2 * time.as_secs() {
        topic.propose_all(&Vec::from_iter(second * RATE_MAX..(second + 1) * RATE_MAX)).await?;
    }
    let counts = || received.each_ref().map(|received| lock(received).records);
    tokio::time::sleep(time / 3).await;
    let before = counts();
    tokio::time::sleep(time * 2 / 3).await;
    let after = counts();
    node.shutdown().await;
    server.abort();
    if received.iter().any(|received| lock(received).is_out_of_order) {
        return Err("a receiver has got its records out of order".into());
    }

    let rates =
        [0, 1, 2].map(|number| [(after[number] - before[number]) as f64 / (time * 2 / 3).as_secs_f64()]);
    let goals = RECEIVERS.iter().zip(rates).map(|(limits, [rate])| {
        let allowed = (limits.requests * limits.records) as f64 / limits.window.as_secs_f64();
        at_least(
            &format!("a webhook with {}", limits.name),
            "what the limits allow",
            RATIO_MIN,
            rate,
            allowed,
        )
    });
    let lines = Vec::from_iter(RECEIVERS.iter().zip(&rates).map(|(limits, rate)| (limits.name, &rate[..])));
    Ok(Part { goals: goals.collect(), ..results("webhook", "a webhook's receivers, records/s", &lines) })
}
