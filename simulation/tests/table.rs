//! A table is a workload like any other state machine.
#![cfg(madsim)]

use lovebird::tables::{Query, Step, Table};
use lovebird_simulation::plan::{Plan, Rng};
use lovebird_simulation::run::Scenario;
use lovebird_simulation::workload::Workload;

struct Editors;

impl Workload for Editors {
    type Machine = Table<u64, u64>;
    type Proposal = Step<u64, u64>;
    type Notes = ();

    const HAS_EQUAL_SNAPSHOTS: bool = true;

    fn machine() -> Self::Machine {
        Table::default()
    }

    fn next(client: u64, rng: &mut Rng) -> Self::Proposal {
        let (key, other) = (rng.below(6), rng.below(6));
        let put = Step::new().put(&key, &client);
        if rng.coin_flip() { put } else { put.if_present(&other).delete(&other) }
    }

    fn query(_: u64, rng: &mut Rng) -> Query<u64> {
        Query::range(rng.below(6).., 3)
    }
}

#[test]
fn replicas_of_a_table_agree_under_faults() {
    for seed in 1..=2 {
        let outcome = Scenario::replicated::<Editors>("table").plan(Plan::of(seed, "table")).run();
        assert!(outcome.broken().is_none(), "{outcome}");
    }
}
