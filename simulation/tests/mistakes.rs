//! With the trait `Workload`, the simulator must find typical mistakes. For the correct service, it must report no violation.
#![cfg(madsim)]

#[allow(clippy::module_inception)]
#[path = "released/mistakes.rs"]
mod mistakes;
#[path = "../examples/template/stock.rs"]
pub(crate) mod stock;

#[path = "released/workload.rs"]
pub(crate) mod workload;

use std::io;

use lovebird::{Context, Snapshot, StateMachine};
use lovebird_simulation::check::Invariant;
use lovebird_simulation::plan::{Fault, Plan, Rng, Step};
use lovebird_simulation::run::Scenario;
use lovebird_simulation::workload::{CheckInput, Workload};

/// Number of seeds within which each mistake must be found.
const SEEDS: u64 = 10;

fn must_be_found(scenario: &Scenario, finding: &str, detail: &str) {
    let outcome =
        (1..=SEEDS).map(|seed| scenario.seed(seed).run()).find(|outcome| outcome.broken().is_some());
    let outcome = outcome.expect("no seed has found the mistake");
    crate::diagnosis::assert_report(&outcome, finding, &[detail]);
}

#[test]
fn order_of_a_hash_table_is_found() {
    must_be_found(
        &Scenario::replicated::<mistakes::HashOrder>("hash-order"),
        "the order of a hash table",
        "BTreeMap",
    );
}

#[test]
fn clock_of_the_replica_is_found() {
    must_be_found(
        &Scenario::replicated::<mistakes::OwnClock>("own-clock"),
        "the system's clock",
        "+ state.last_ms: ",
    );
}

#[test]
fn snapshot_that_forgets_a_part_is_found() {
    must_be_found(
        &Scenario::replicated::<mistakes::PartialSnapshot>("forgetful"),
        "loses a part of the state",
        "- state.orders: 10",
    );
}

/// The correct shop, with an additional invariant that soon fails.
struct StrictShop;

impl Workload for StrictShop {
    type Machine = stock::Stock;
    type Proposal = stock::Order;
    type Notes = ();

    fn machine() -> stock::Stock {
        stock::Stock::default()
    }

    fn next(client: u64, rng: &mut Rng) -> stock::Order {
        workload::Shop::next(client, rng)
    }

    fn query(client: u64, rng: &mut Rng) -> u64 {
        workload::Shop::query(client, rng)
    }

    fn check(input: &CheckInput<'_, Self>, (): &mut ()) -> Result<(), String> {
        let stock = input.machine;
        if stock.delivered() < 100 { Ok(()) } else { Err(format!("{} is too much", stock.delivered())) }
    }
}

#[test]
fn workload_violation_is_reported_with_its_log_index() {
    let outcome = Scenario::replicated::<StrictShop>("demanding").seed(1).run();
    let violations = &outcome.stats.violations;
    assert!(violations.iter().all(|broken| broken.invariant == Invariant::Workload), "{outcome}");
    let first = &violations.first().unwrap_or_else(|| panic!("no violation: {outcome}")).message;
    assert!(first.contains("at log index ") && first.contains("is too much"), "{first}");
    // The first command after which the invariant fails.
    let delivered: u64 =
        first.split(": ").nth(1).and_then(|text| text.split(' ').next()?.parse().ok()).unwrap();
    assert!((100..120).contains(&delivered), "{first}");
}

#[test]
fn correct_service_has_no_violation() {
    for seed in 1..=SEEDS {
        let outcome = Scenario::replicated::<workload::Shop>("stock").seed(seed).run();
        assert!(outcome.broken().is_none(), "{outcome}");
    }
}

/// A counter whose second version also stores the number of commands. Its snapshots have the new layout even under version 1.
#[derive(Default)]
struct Counter(u64, u64);

impl StateMachine for Counter {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = (u64, u64);

    const VERSION: u32 = 2;

    fn apply(&mut self, _: &Context, add: u64) {
        *self = Counter(self.0 + add, self.1 + 1);
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _version: u32) -> (u64, u64) {
        (self.0, self.1)
    }

    fn restore(&mut self, _version: u32, (sum, count): (u64, u64)) {
        *self = Counter(sum, count);
    }
}

impl Workload for Counter {
    type Machine = Counter;
    type Proposal = u64;
    type Notes = ();

    fn machine() -> Counter {
        Counter::default()
    }

    fn next(_client: u64, rng: &mut Rng) -> u64 {
        rng.below(10)
    }

    fn query(_client: u64, _rng: &mut Rng) {}

    fn read_snapshot(version: u32, input: &mut dyn io::Read) -> io::Result<()> {
        match version {
            1 => u64::read(version, input).map(drop),
            _ => <(u64, u64)>::read(version, input).map(drop),
        }
    }
}

#[test]
fn snapshot_that_the_older_build_cannot_read_is_found() {
    let scenario = Scenario::replicated::<Counter>("counter");
    // The other nodes keep the older build, so version 1 stays in force until the faults are healed.
    let steps = vec![Step { at_ms: 500, fault: Fault::Deploy { node: 1, newer: true } }];
    let outcome = scenario.plan(Plan { steps, length_ms: 4000, ..Plan::of(1, "counter") }).run();
    assert_eq!(outcome.broken(), Some(Invariant::Versions), "{outcome}");
    assert!(outcome.stats.violations[0].message.contains("the build of version 1 cannot read"), "{outcome}");
}
