//! Logs, and the routes `/metrics`, `/health`, `/ready` and `/status`.

use std::io::Write;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use serde_json::{Value, json};
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::prelude::*;

use super::App;
use super::variables::within_quotes;
use crate::{GroupsReport, Health, Member, ReplicaActivity, ReplicaStatus, Service, Standing, Status};

/// Upper ends of the histograms' buckets, in seconds.
const BUCKETS: [f64; 16] =
    [0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0, 300.0];

/// Interval at which the exporter sorts new samples into the buckets. Until then, each sample takes memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Logs to the standard error, at this level or as `RUST_LOG` says. The lines of openraft appear only at the level `debug`.
pub(super) fn start_logging(level: Level) {
    let mut filter = asked_filter().unwrap_or_else(|| Targets::new().with_default(level));
    if !filter.would_enable("openraft", &Level::DEBUG) {
        filter = filter.with_target("openraft", LevelFilter::OFF);
    }
    let output = tracing_subscriber::fmt::layer().with_span_events(FmtSpan::CLOSE).with_target(false);
    // An error means that the program has its own subscriber.
    let _ = tracing_subscriber::registry()
        .with(output.with_writer(|| super::output::Log))
        .with(filter)
        .try_init();
}

/// Writes its warnings past the filter, which may hide them.
fn asked_filter() -> Option<Targets> {
    let value = std::env::var("RUST_LOG").ok()?.replace(char::is_whitespace, "");
    let text = Some(within_quotes(&value).unwrap_or(&value)).filter(|text| !text.is_empty())?;
    let filter = text.parse::<Targets>().ok();
    let problem = match &filter {
        None => "is invalid, and has no effect",
        Some(filter) if filter.default_level().is_none() && !text.contains("lovebird") => {
            "hides all of Lovebird's log"
        }
        Some(_) => return filter,
    };
    let line =
        format!("WARN RUST_LOG={text} {problem}: begin it with off, error, warn, info, debug or trace\n");
    let _ = super::output::Log.write_all(line.as_bytes());
    filter
}

/// Installs the metrics exporter. Call this before the node starts.
pub(super) fn start_metrics() -> PrometheusHandle {
    let exporter = || PrometheusBuilder::new().set_buckets(&BUCKETS).expect("there are buckets");
    let metrics = exporter().install_recorder().unwrap_or_else(|_| {
        tracing::warn!("the program has its own recorder for metrics, so /metrics stays empty");
        exporter().build_recorder().handle()
    });
    let kept = metrics.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            kept.run_upkeep();
        }
    });
    metrics
}

pub(super) fn routes<S: Service>() -> Router<App<S>> {
    let route = |answer: fn(&App<S>) -> Response| get(move |State(app)| async move { answer(&app) });
    Router::new()
        .route(
            "/metrics",
            route(|app| {
                ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], app.metrics()).into_response()
            }),
        )
        .route("/health", route(|app| check(app.health(), |health| health != Health::Stopped)))
        .route("/ready", route(|app| ready(app.health(), app.node().access().is_retired())))
        .route(
            "/status",
            route(|app| {
                status(
                    app.node().status(),
                    app.routing().groups().map(|name| groups(&app.node().groups_report(), name)),
                )
            }),
        )
}

fn check(health: Health, is_good: fn(Health) -> bool) -> Response {
    let status = if is_good(health) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(json!({ "health": health.to_string() }))).into_response()
}

fn ready(health: Health, is_retired: bool) -> Response {
    if is_retired {
        return (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "health": "retired by a reshape" })))
            .into_response();
    }
    check(health, |health| health == Health::Ready)
}

fn status(status: Status, groups: Option<Vec<Value>>) -> Response {
    let role = status.role.to_string();
    let standing = |member: &Member| match member.standing {
        Standing::Voter => "voter",
        Standing::Joining => "joining",
        Standing::Leaving => "leaving",
        Standing::Learner => "learner",
    };
    let members: Vec<Value> = status
        .members
        .iter()
        .map(|member| json!({ "id": member.id, "address": member.address, "standing": standing(member) }))
        .collect();
    let mut body = json!({
        "id": status.id,
        "role": role,
        "term": status.term,
        "leader": status.leader,
        "committed": status.committed,
        "applied": status.applied,
        "snapshot": status.snapshot,
        "first": status.first,
        "last": status.last,
        "voters": status.voters(),
        "learners": status.learners(),
        "joint": status.is_joint(),
        "members": members,
    });
    if let Some(groups) = groups {
        body["groups"] = json!(groups);
    }
    Json(body).into_response()
}

/// The status of each group of a name on this node.
fn groups(report: &GroupsReport, name: &str) -> Vec<Value> {
    let name = report.directory.as_ref().and_then(|directory| directory.names.get(name));
    let Some(groups) = name.map(|name| name.groups()) else { return Vec::new() };
    let status = |replica: &ReplicaStatus| {
        json!({
            "group": replica.group - groups.start,
            "role": replica.role.to_string(),
            "term": replica.term,
            "leader": replica.leader,
            "applied": replica.applied,
            "activity": match &replica.activity {
                ReplicaActivity::Awake => "awake".to_owned(),
                ReplicaActivity::Asleep => "asleep".to_owned(),
                ReplicaActivity::Stopped(reason) => format!("stopped: {reason}"),
            },
        })
    };
    report.replicas.iter().filter(|replica| groups.contains(&replica.group)).map(status).collect()
}
