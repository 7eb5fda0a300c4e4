//! Measures reads with different freshness. The reads go to one node or to all nodes, and some measurements mix them with writes.

use lovebird_benchmark::{Goal, duration, times};
use serde_json::{Map, Value};

use super::goals::at_least;
use super::writes::{Row, figures, rows, table};
use crate::load::Mix;
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Clients, Subject};
use crate::system::{Freshness, Outcome};

/// Goal: our rate of linearizable reads is at least this many times etcd's rate.
const GOAL_TO_ETCD: f64 = 20.0;

/// Goal: the median latency of a lone linearizable read is at most this share of etcd's.
const LATENCY_GOAL_TO_ETCD: f64 = 0.33;

/// One kind of read.
struct ReadKind {
    name: &'static str,
    title: &'static str,
    clients: Clients,
    mix: Mix,
    /// Whether the benchmark also measures this kind of read on the other systems.
    beside: bool,
}

fn kinds() -> Vec<ReadKind> {
    let kind = |name, title, clients, mix, beside| ReadKind { name, title, clients, mix, beside };
    vec![
        kind(
            "linearizable",
            "linearizable, sent to the leader",
            Clients::Shared,
            Mix::reads(Freshness::Linearizable),
            true,
        ),
        kind(
            "linearizable_spread",
            "linearizable, spread over three nodes",
            Clients::Spread,
            Mix::reads(Freshness::Linearizable),
            true,
        ),
        kind("lease", "by lease, sent to the leader", Clients::Shared, Mix::reads(Freshness::Lease), false),
        kind(
            "lease_spread",
            "by lease, spread over three nodes",
            Clients::Spread,
            Mix::reads(Freshness::Lease),
            false,
        ),
        kind(
            "own_writes_spread",
            "not from before the caller's own writes, spread over three nodes",
            Clients::Spread,
            Mix::reads(Freshness::OwnWrites),
            false,
        ),
        kind(
            "mixed",
            "nine linearizable reads to a write, sent to the leader",
            Clients::Shared,
            Mix { reads: 90, ..Mix::reads(Freshness::Linearizable) },
            true,
        ),
    ]
}

/// Measures all kinds of reads.
pub(crate) async fn measure(subjects: &[Box<dyn Subject>], scale: &Scale) -> Outcome<Part> {
    let (mut tables, mut all) = (Vec::new(), Map::new());
    let mut found: Vec<(&str, Vec<Row>)> = Vec::new();
    for kind in kinds() {
        let ours = |subject: &&dyn Subject| kind.beside || subject.facts().is("lovebird");
        let subjects: Vec<&dyn Subject> = subjects.iter().map(AsRef::as_ref).filter(ours).collect();
        let rows = rows(&subjects, kind.clients, kind.mix, &scale.read_callers, scale).await?;
        tables.push(table(format!("reads: {}, {} rounds", kind.title, scale.rounds), &rows));
        all.insert(kind.name.to_owned(), figures(&rows));
        found.push((kind.name, rows));
    }
    Ok(Part { name: "reads", tables, goals: goals(&found), figures: Value::Object(all) })
}

fn goals(found: &[(&str, Vec<Row>)]) -> Vec<Goal> {
    let row = |kind: &str, system: &str, callers| {
        let (_, rows) = found.iter().find(|(name, _)| *name == kind)?;
        rows.iter().find(|row| row.is_of(system) && row.callers == callers)
    };
    let rate = |kind, system| Some(row(kind, system, 256)?.rate().median);
    let latency = |system| Some(row("linearizable", system, 1)?.latencies.percentile(50.0));
    let mut goals = Vec::new();
    if let (Some(ours), Some(etcd)) = (latency("lovebird"), latency("etcd")) {
        let ratio = ours.div_duration_f64(etcd);
        goals.push(Goal {
            figure: "linearizable read, 1 caller, p50".to_owned(),
            goal: format!("at most {} of etcd", times(LATENCY_GOAL_TO_ETCD)),
            measured: format!("{} ({} to {})", times(ratio), duration(ours), duration(etcd)),
            met: ratio <= LATENCY_GOAL_TO_ETCD,
        });
    }
    if let (Some(ours), Some(etcd)) = (rate("linearizable", "lovebird"), rate("linearizable", "etcd")) {
        let figure = "linearizable reads, 256 callers share a client";
        goals.push(at_least(figure, "etcd", GOAL_TO_ETCD, ours, etcd));
    }
    if let (Some(spread), Some(one)) =
        (rate("linearizable_spread", "lovebird"), rate("linearizable", "lovebird"))
    {
        goals.push(at_least("linearizable reads, spread over three nodes", "on one", 1.0, spread, one));
    }
    goals
}
