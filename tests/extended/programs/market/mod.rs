//! A server with a topic, a table, a job and a further service, and with JSON routes for each.
//!
//! With `MARKET_SECRET`, it has tenants: `app` may use all services, `guest` only the first one and `prices`, and `reader` may only
//! query. With `MARKET_ONLY_OWN`, `POST /own` is the only route of the first service. With
//! `MARKET_WEBHOOK`, it posts the orders there, and puts those that are refused into the topic `refused`. With `MARKET_SAMPLES`,
//! it has a table of types whose JSON is hard to describe, and its job answers from all groups. With `MARKET_OWN_BATCH`, it uses
//! the paths of some batches itself.

mod samples;
mod types;

use lovebird::Primary;
use lovebird::feeds::{DeadLetter, FIRST, commands};
use lovebird::jobs::JobVersion;
use lovebird::security::{Action, Target, Tenants};
use lovebird::serve::axum::{Json, Router, routing::post};
use lovebird::serve::{Server, kafka};
use lovebird::tables::Table;
use lovebird::topics::{Retention, Topic};
use lovebird_webhook::Webhook;
use samples::Samples;
use serde_json::Value;
use types::{Order, Totals};

type Prices = Table<String, Value>;

pub fn main() -> std::process::ExitCode {
    let orders = || commands::<Topic<Order>>("orders");
    let mut server = Server::new(Primary::<Totals>::default)
        .name("market")
        .openapi()
        .kafka_keys()
        .topic::<Order>("orders", 2, Retention::forever())
        .described_topic_routes::<Order>("orders")
        .other_groups("prices", 2, |_| Prices::default())
        .described_table_routes::<Prices>("prices")
        .kafka(kafka::table::<Prices>("prices"))
        .job(
            JobVersion::new("totals", 1, 2, Totals::default).stream_by_log_time(orders(), |_, order| [order]),
        )
        .described_job_routes::<Totals>("totals")
        .other_groups("visits", 1, |_| Primary::<Totals>::default())
        .described_service_routes::<Primary<Totals>, ()>("visits");
    if let Ok(secret) = std::env::var("MARKET_SECRET") {
        server =
            server.tenants(Tenants::new(secret, |caller, action, target| match (&*caller.name, target) {
                ("app", Target::Service(_)) | ("guest", Target::Service(FIRST | "prices")) => true,
                ("reader", Target::Service(_)) => action == Action::Query,
                (name, Target::ConsumerGroup(id)) => name == id,
                _ => false,
            }));
    }
    if let Ok(url) = std::env::var("MARKET_WEBHOOK") {
        let webhook = Webhook::new(&url).expect("the URL is valid");
        let feed = webhook.at_least_once("hook", orders().dead_letters("refused"), |_, order| order);
        server = server.topic::<DeadLetter<Order>>("refused", 1, Retention::forever()).feed(feed);
    }
    if std::env::var_os("MARKET_SAMPLES").is_some() {
        server = server
            .other_groups("samples", 1, |_| Samples::default())
            .described_table_routes::<Samples>("samples")
            .described_job_routes_to_all::<Totals>("totals");
    }
    if std::env::var_os("MARKET_OWN_BATCH").is_some() {
        let own = || post(async || Json("its own"));
        let routes = Router::new().route("/batch", own()).route("/services/{name}/batch", own());
        server = server.routes(routes).query_path("/tables/prices/batch");
    }
    if std::env::var_os("MARKET_ONLY_OWN").is_some() {
        server = server.only_own_routes().routes(Router::new().route("/own", post(async || Json("its own"))));
    }
    server.main()
}
