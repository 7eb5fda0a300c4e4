//! A service that leaves bincode at version 2, while its nodes are upgraded.

use std::time::SystemTime;

use lovebird::{Context, Encoding, PrimaryBackup, StateMachine};
use lovebird_simulation::plan::{Fault, Plan};
use lovebird_simulation::run::Scenario;
use lovebird_simulation::workload::{Rng, Workload, mix};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Entry {
    Number(u64),
    /// New in version 2.
    Json(Value),
}

/// A digest of all entries.
#[derive(Clone)]
struct Journal(u64);

impl StateMachine for Journal {
    type Command = Entry;
    type Reply = Entry;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    const VERSION: u32 = 2;
    const ENCODING: Encoding = Encoding::SelfDescribing;
    const ENCODING_SINCE: u32 = 2;

    fn version_needed(entry: &Entry) -> u32 {
        match entry {
            Entry::Number(_) => 1,
            Entry::Json(_) => 2,
        }
    }

    fn apply(&mut self, _: &Context, entry: Entry) -> Entry {
        self.0 = match &entry {
            Entry::Number(number) => mix(self.0, *number),
            Entry::Json(value) => mix(self.0, value["number"].as_u64().unwrap()),
        };
        entry
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, digest: u64) {
        self.0 = digest;
    }
}

impl PrimaryBackup for Journal {
    type Request = Entry;

    /// A primary may read the clock and draw random numbers.
    fn execute(&self, _: &Context, request: Entry) -> Entry {
        match request {
            Entry::Number(number) if number.is_multiple_of(5) => Entry::Json(json!({ "number": number })),
            _ => Entry::Number(mix(rand::random(), SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs())),
        }
    }
}

struct Writers;

impl Workload for Writers {
    type Machine = Journal;
    type Proposal = Entry;
    type Notes = ();

    const HAS_EQUAL_SNAPSHOTS: bool = true;

    fn machine() -> Journal {
        Journal(0)
    }

    fn next(_: u64, rng: &mut Rng) -> Entry {
        if rng.once_in(5) { Entry::Json(json!({ "number": rng.any() })) } else { Entry::Number(rng.any()) }
    }

    fn query(_: u64, _: &mut Rng) {}
}

fn survives_upgrades(scenario: &Scenario) {
    let mut switches = 0;
    for (generate, count) in [(Plan::of as fn(u64, &str) -> Plan, 4), (Plan::with_groups_and_feeds, 1)] {
        let plans = (1..100).map(|seed| generate(seed, scenario.name()));
        for plan in plans
            .filter(|plan| plan.steps.iter().any(|step| matches!(step.fault, Fault::Deploy { .. })))
            .take(count)
        {
            let outcome = scenario.plan(plan).run();
            assert!(outcome.broken().is_none(), "{outcome}");
            switches += u32::from(outcome.stats.versions.len() == 2);
        }
    }
    assert!(switches >= 3, "only {switches} logs have records of both versions");
}

#[test]
fn a_state_machine_switches_its_encoding() {
    survives_upgrades(&Scenario::replicated::<Writers>("journal"));
}

#[test]
fn a_primary_that_reads_the_clock_switches_its_encoding() {
    survives_upgrades(&Scenario::primary_backup::<Writers>("journal"));
}
