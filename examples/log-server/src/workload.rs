//! The workload for the plain check and the simulator: callers fight over a few names, and nodes over a few pipelines.

use std::collections::{BTreeMap, BTreeSet};

use lovebird::check::{Rng, Workload};

use crate::catalog::{Catalog, Command, Kind, Limits, LogId, Outside, Route};

pub fn workload() -> Workload<Catalog> {
    let mut before = Catalog::default();
    let mut last_bases = BTreeMap::new();
    Workload::of(Catalog::default)
        .commands(command)
        .queries(|rng| Some(name(rng)))
        .invariant(move |step| {
            let now = step.state();
            for (name, log) in now.logs.iter().filter(|(_, log)| !before.has(&log.id)) {
                let last = last_bases.insert(name.clone(), log.id.offset_base());
                assert!(last < Some(log.id.offset_base()), "{name} has the offsets of an earlier log");
            }
            if let Some(Command::Change { id, schema: Some((old, _)), .. }) = step.command()
                && step.reply() == Some(Ok(()))
            {
                assert_eq!(
                    before.logs[&id.name].schema,
                    Some(old),
                    "a schema was not checked against the last"
                );
            }
            for (pipeline, route) in &before.pipelines {
                assert_eq!(now.pipelines.get(pipeline), Some(route), "{pipeline} has changed its route");
            }
            check_pipelines(now);
            before = now.clone();
        })
        .all_incidents()
}

fn check_pipelines(catalog: &Catalog) {
    let mut written = BTreeSet::new();
    for (pipeline, route) in &catalog.pipelines {
        assert_eq!(
            catalog.pipelines.values().filter(|other| *other == route).count(),
            1,
            "{pipeline} is doubled"
        );
        if let Outside::Source { .. } = route.outside {
            assert!(written.insert(route.log.groups()), "{} has two sources", route.log.name);
            let is_guarded = || catalog.logs[&route.log.name].source.as_ref() == Some(pipeline);
            assert!(!catalog.has(&route.log) || is_guarded(), "callers can write to the table of {pipeline}");
        }
    }
}

fn name(rng: &mut Rng) -> String {
    rng.one_of(&["a", "a.1", "b", "lovebird", "no name"]).to_string()
}

/// Many commands name a generation that is gone, or that has yet to come.
fn command(rng: &mut Rng) -> Command {
    let name = name(rng);
    let kind = if name == "b" { Kind::Topic } else { Kind::Table };
    let id = LogId { kind, name: name.clone(), generation: rng.between(1, 4) as u32 };
    let retention = Limits { seconds: Some(rng.between(1, 100)), bytes: None };
    let schema = |rng: &mut Rng| format!("schema {}", rng.below(2));
    match rng.below(8) {
        0..=2 => {
            Command::Create { kind, name, shards: rng.below(4) as u32, retention, schema: Some(schema(rng)) }
        }
        3 | 4 => Command::Change { id, retention: Some(retention), schema: Some((schema(rng), schema(rng))) },
        5 => Command::Forget(id),
        _ => {
            let source = Outside::Source { database: "shop".to_owned(), table: format!("t{}", rng.below(2)) };
            let outside = rng.one_of(&[source, Outside::Webhook]).clone();
            Command::Bind {
                pipeline: format!("p{}", rng.below(40)),
                route: Route { log: id, outside, address: 0 },
            }
        }
    }
}
