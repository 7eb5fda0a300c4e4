//! The simulator names the cause, the field and the remedy when a service is not deterministic.
#![cfg(madsim)]

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use lovebird::{Context, StateMachine};
use lovebird_simulation::check::Invariant;
use lovebird_simulation::plan::Plan;
use lovebird_simulation::run::{Outcome, Scenario};
use lovebird_simulation::workload::{Rng, Workload};
use serde::{Deserialize, Serialize};

/// Additional code in the service. Each workload compiles a whole cluster, so all tests share one, and take turns.
#[derive(Clone, Copy)]
enum Flaw {
    Apply(fn(&mut Diary, &Context)),
    Wake(fn(&mut Diary)),
    /// Also gets the old state.
    Restore(fn(&mut Diary, Diary)),
}

static FLAW: Mutex<Flaw> = Mutex::new(Flaw::Wake(|_| {}));

fn flaw() -> Flaw {
    *FLAW.lock().unwrap()
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Diary {
    entries: u64,
    note: u64,
    alarm: Option<SystemTime>,
    #[serde(skip)]
    visits: u64,
    #[serde(skip)]
    took: Duration,
}

impl StateMachine for Diary {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = u64;
    type Snapshot = Diary;

    fn apply(&mut self, context: &Context, (): ()) {
        self.entries += 1;
        self.alarm.get_or_insert(context.time() + Duration::from_secs(1));
        if let Flaw::Apply(flaw) = flaw() {
            flaw(self, context);
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.alarm
    }

    fn wake(&mut self, _: &Context) {
        self.alarm = None;
        if let Flaw::Wake(flaw) = flaw() {
            flaw(self);
        }
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.visits
    }

    fn snapshot(&self, _version: u32) -> Diary {
        self.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Diary) {
        let old = std::mem::replace(self, snapshot);
        if let Flaw::Restore(flaw) = flaw() {
            flaw(self, old);
        }
    }
}

impl Workload for Diary {
    type Machine = Diary;
    type Proposal = ();
    type Notes = ();

    fn machine() -> Diary {
        Diary::default()
    }

    fn next(_: u64, _: &mut Rng) {}

    fn query(_: u64, _: &mut Rng) {}

    fn describe(diary: &Diary) -> String {
        format!("{diary:#?}")
    }
}

fn run(flaw: Flaw, plan: Plan) -> Outcome {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap();
    *FLAW.lock().unwrap() = flaw;
    Scenario::replicated::<Diary>("diary").plan(plan).run()
}

fn without_faults(flaw: Flaw) -> Outcome {
    run(flaw, Plan { steps: Vec::new(), length_ms: 1500, ..Plan::of(1, "diary") })
}

fn first_broken(flaw: Flaw) -> Outcome {
    (1..=40)
        .map(|seed| run(flaw, Plan::of(seed, "diary")))
        .find(|outcome| outcome.broken().is_some())
        .unwrap()
}

/// The first violation must have `finding` in its first line, and each of `details` after that.
#[track_caller]
pub(crate) fn assert_report(outcome: &Outcome, finding: &str, details: &[&str]) {
    println!("{outcome}");
    assert_eq!(outcome.broken(), Some(Invariant::EqualStates));
    let (sentence, rest) = outcome.stats.violations[0].message.split_once('\n').unwrap();
    assert!(sentence.contains(finding) && details.iter().all(|detail| rest.contains(detail)));
    assert!(outcome.to_string().lines().all(|line| line.len() < 250));
}

fn today() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() / 86_400
}

#[test]
fn a_date_is_found_although_all_replicas_agree_on_it() {
    let outcome = without_faults(Flaw::Apply(|diary, _| diary.note = today()));
    assert_report(&outcome, "`apply` depends on the system's clock", &["+ state.note: ", "context.time()"]);
    assert_eq!(outcome.stats.violations.len(), 1);
}

#[test]
fn a_year_in_a_wake_is_found() {
    let outcome = without_faults(Flaw::Wake(|diary| diary.note = today() / 365));
    assert_report(&outcome, "`wake` depends on the system's clock", &["+ state.note: "]);
}

#[test]
fn a_date_that_only_reaches_an_event_is_found() {
    let outcome = without_faults(Flaw::Apply(|_, context| context.emit(&today())));
    assert_report(&outcome, "the system's clock", &["+ events: "]);
}

#[test]
fn a_stopwatch_is_found() {
    let outcome =
        without_faults(Flaw::Apply(|diary, _| diary.note = Instant::now().elapsed().as_nanos() as u64));
    assert_report(&outcome, "how long it takes", &["Instant::elapsed()"]);
}

#[test]
fn a_random_number_is_found() {
    let outcome = without_faults(Flaw::Apply(|diary, _| diary.note = rand::random()));
    assert_report(&outcome, "the system's random numbers", &["+ state.note: ", "context.random()"]);
}

#[test]
fn a_static_counter_is_not_blamed_on_the_clock() {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let outcome = without_faults(Flaw::Apply(|diary, _| diary.note = COUNT.fetch_add(1, Ordering::Relaxed)));
    assert_report(&outcome, "something outside the state", &["+ state.note: ", "static variable"]);
}

#[test]
fn reads_without_an_effect_pass() {
    let outcome = without_faults(Flaw::Apply(|diary, context| {
        let start = Instant::now();
        diary.note = HashMap::from([(0, 5), (1, 7)])[&context.random().below(2)];
        println!("day {}, span {}", today(), rand::random::<u64>());
        diary.took += start.elapsed();
    }));
    assert!(outcome.broken().is_none() && outcome.stats.acknowledged > 10, "{outcome}");
}

#[test]
fn a_forgotten_field_that_only_queries_read_is_named() {
    let outcome = first_broken(Flaw::Apply(|diary, _| diary.visits += 1));
    assert_report(&outcome, "loses a part of the state", &["+ state.visits: 0", "+ answer: 0"]);
}

#[test]
fn a_field_that_restore_forgets_is_named() {
    let outcome = first_broken(Flaw::Restore(|diary, old| diary.entries = old.entries));
    assert_report(&outcome, "loses a part of the state", &["- state.entries: 1\n+ state.entries: 0"]);
}

#[test]
fn a_field_in_which_restore_keeps_old_data_is_named() {
    let outcome = first_broken(Flaw::Restore(|diary, old| diary.entries += old.entries));
    assert_report(&outcome, "restored the snapshot", &["- state.entries: ", "+ state.entries: "]);
}
