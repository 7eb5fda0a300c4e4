//! A service with hash tables, events, marks and two versions. Each workload compiles a whole cluster, so several
//! tests share this one. The address of the client selects what goes wrong.
#![cfg(madsim)]

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};

use lovebird::services::sometimes;
use lovebird::{Context, StateMachine};
use lovebird_simulation::check::Retention;
use lovebird_simulation::plan::Plan;
use lovebird_simulation::run::{Outcome, Scenario};
use lovebird_simulation::workload::{RecordInput, Rng, Workload};
use serde::{Deserialize, Serialize};

pub(crate) const HONEST: u64 = 101;
pub(crate) const CAUSES_PANIC: u64 = 102;
pub(crate) const CAUSES_DIVERGENCE: u64 = 103;
pub(crate) const IS_OVERCHARGED: u64 = 104;

/// The sales of each item.
#[derive(Default)]
pub(crate) struct Till(HashMap<u64, u64>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sale {
    client: u64,
    prices: HashMap<u64, u64>,
    coupons: HashSet<u64>,
}

impl StateMachine for Till {
    type Command = Sale;
    type Reply = u64;
    type Query = ();
    type Answer = HashMap<u64, u64>;
    type Snapshot = HashMap<u64, u64>;

    const VERSION: u32 = 2;

    fn apply(&mut self, context: &Context, sale: Sale) -> u64 {
        static CALLS: AtomicU64 = AtomicU64::new(0);
        sometimes!(context.index() == 10, "the till books its tenth sale");
        assert!(sale.client != CAUSES_PANIC, "the drawer is stuck in line {}", line!());
        for (item, price) in &sale.prices {
            *self.0.entry(*item).or_default() += price;
        }
        let total: u64 = sale.prices.values().sum();
        context.emit(&(total + u64::from(sale.client == IS_OVERCHARGED)));
        if sale.client == CAUSES_DIVERGENCE { CALLS.fetch_add(1, Ordering::Relaxed) } else { total }
    }

    fn query(&self, _: &Context, (): ()) -> HashMap<u64, u64> {
        self.0.clone()
    }

    fn snapshot(&self, _version: u32) -> HashMap<u64, u64> {
        sometimes!("the till is counted");
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, sales: HashMap<u64, u64>) {
        self.0 = sales;
    }
}

impl Workload for Till {
    type Machine = Till;
    type Proposal = Sale;
    type Notes = ();

    fn machine() -> Till {
        Till::default()
    }

    fn next(client: u64, rng: &mut Rng) -> Sale {
        sometimes!("a customer fills a basket");
        Sale { client, prices: (0..4).map(|item| (item, rng.below(9))).collect(), coupons: (0..4).collect() }
    }

    fn query(_: u64, _: &mut Rng) {}

    fn check_record(record: &RecordInput<'_, Till>, (): &mut ()) -> Result<(), String> {
        sometimes!("an inspector looks at the till");
        let total: u64 = record.command.unwrap().prices.values().sum();
        match record.events::<u64>()?[..] {
            [charged] if charged == total => Ok(()),
            _ => Err("the charge is not the sum of the prices".to_owned()),
        }
    }
}

/// A short plan without faults, in which only this client sends commands.
pub(crate) fn plan_with(client: u64) -> Plan {
    let mut plan = Plan { steps: Vec::new(), length_ms: 1500, ..Plan::of(1, "till") };
    plan.clients.retain(|client| client.from_ms == 0 && !client.may_expire);
    plan.clients.truncate(1);
    plan.clients[0].address = client;
    plan
}

pub(crate) fn run(plan: Plan) -> Outcome {
    Scenario::replicated::<Till>("till").plan(plan).keep(Retention::Events).run()
}
