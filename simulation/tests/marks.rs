//! Faults at `sometimes!` marks.
#![cfg(madsim)]

use lovebird_simulation::plan::{Direction, Effect, MarkFault, Plan, UnsyncedData};
use lovebird_simulation::run::{Outcome, Scenario};
use lovebird_simulation::trace::{Event, EventKind, Transition};
use lovebird_simulation::workload::Workload as _;
use serde_json::{Value, json};

use crate::command::{printed, sim};
use crate::till::{HONEST, Till, plan_with, run};

const TENTH_SALE: &str = "the till books its tenth sale";
const FOR_MS: u64 = 300;

/// Lets `effect` hit node 2 in the user's `apply`. Returns the events during the fault, and those after it.
fn hit_node_2(effect: Effect) -> (Vec<Event>, Vec<Event>) {
    let kind = effect.kind();
    let mut fault = MarkFault::new(TENTH_SALE, effect);
    fault.node = Some(2);
    fault.for_ms = FOR_MS;
    let outcome = run(plan_with(HONEST).with_fault_at_mark(fault));
    assert!(outcome.broken().is_none() && outcome.stats.faults[kind] == 1, "{outcome}");
    let mut events = outcome.events.into_iter().skip_while(|event| !event.detail.contains(TENTH_SALE));
    let end_nanos = events.next().unwrap().at_nanos + FOR_MS * 1_000_000;
    events.partition(|event| event.at_nanos < end_nanos)
}

/// The links on which messages were lost, in order.
fn lossy_links(events: &[Event]) -> Vec<(u64, u64)> {
    let lost = events.iter().filter_map(|event| match event.kind {
        EventKind::Message { from, to, arrival_nanos: None, .. } => Some((from, to)),
        _ => None,
    });
    Vec::from_iter(std::collections::BTreeSet::from_iter(lost))
}

#[test]
fn a_node_crashes_at_a_mark_in_the_users_code_and_starts_again() {
    for effect in [Effect::Kill, Effect::PowerLoss(UnsyncedData::Nothing)] {
        let (during, after) = hit_node_2(effect);
        assert!(matches!(during[0].kind, EventKind::Apply { node: 2, index: 10, .. }), "{}", during[0]);
        let killed = EventKind::Lifecycle { node: 2, run: 1, transition: Transition::Killed };
        let killed = during.iter().position(|event| event.kind == killed).unwrap();
        assert!(during[killed].at_nanos - during[0].at_nanos < 10_000);
        let started = EventKind::Lifecycle { node: 2, run: 2, transition: Transition::Start };
        let started = after.iter().find(|event| event.kind == started).unwrap();
        assert_eq!((started.at_nanos - during[0].at_nanos) / 1_000_000, FOR_MS);
    }
}

#[test]
fn a_program_as_it_is_shipped_gets_faults_at_its_marks() {
    let workload = || lovebird::check::Workload::of(Till::default).commands(|rng| Till::next(HONEST, rng));
    let plan = plan_with(HONEST).with_fault_at_mark(MarkFault::new(TENTH_SALE, Effect::Kill));
    let outcome = Scenario::of("till", workload).plan(plan).run();
    assert!(outcome.broken().is_none() && outcome.stats.faults["kill at a mark"] == 1, "{outcome}");
}

#[test]
fn links_are_cut_at_a_mark_and_heal() {
    let cases: [(Effect, &[(u64, u64)]); 4] = [
        (Effect::Isolate(Direction::Inwards), &[(1, 2), (3, 2)]),
        (Effect::Isolate(Direction::Outwards), &[(2, 1), (2, 3)]),
        (Effect::Cut(1), &[(1, 2), (2, 1)]),
        (Effect::Partition(vec![1]), &[(1, 3), (2, 3), (3, 1), (3, 2)]),
    ];
    for (effect, cut) in cases {
        let (during, after) = hit_node_2(effect);
        let lossy = lossy_links(&during);
        assert!(!lossy.is_empty() && lossy.iter().all(|link| cut.contains(link)), "{lossy:?} for {cut:?}");
        assert_eq!(lossy_links(&after), []);
    }
}

/// The run is too short for a snapshot. So once the replicas have copied their initial states, only the checker calls `snapshot`.
#[test]
fn marks_in_clients_and_checks_and_early_visits_leave_the_run_as_it_is() {
    let outside = ["a customer fills a basket", "an inspector looks at the till", "the till is counted"];
    let mut too_late = MarkFault::new(TENTH_SALE, Effect::Kill);
    too_late.from_ms = 1400;
    let mut plan = plan_with(HONEST);
    plan.subscribers.clear();
    let Outcome { stats, .. } = run(plan.clone());
    plan.at_marks = outside.map(|mark| MarkFault::new(mark, Effect::Kill)).into();
    plan.at_marks[2].from_ms = 1000;
    assert_eq!(run(plan.with_fault_at_mark(too_late)).stats, stats);
}

#[test]
fn a_plan_keeps_its_name_and_its_faults_in_json() {
    let plan = Plan::with_feeds(7, "bank").with_marks();
    assert!(plan.has_feeds() && plan.scenario_name() == "bank");
    let written = serde_json::to_value(&plan).unwrap();
    assert_eq!(written["scenario"], "bank+feeds");
    assert_eq!(written["at_marks"][0]["mark"], plan.at_marks[0].mark);
    assert_eq!(serde_json::from_value::<Plan>(written).unwrap(), plan);
}

/// Replays a plan with this one fault. Returns the exit code and the output.
fn replay_by_hand(fault: Value) -> (Option<i32>, String) {
    let mut plan = serde_json::to_value(Plan::empty(1, "register", 3, 1000)).unwrap();
    plan["at_marks"] = json!([fault]);
    let file = tempfile::NamedTempFile::new().unwrap();
    serde_json::to_writer(&file, &json!({"story": "", "invariant": "liveness", "plan": plan})).unwrap();
    let output = sim(&["replay", "--plan", file.path().to_str().unwrap()]);
    (output.status.code(), printed(&output))
}

#[test]
fn a_replay_says_whether_a_handwritten_fault_has_happened() {
    for (mark, words) in [
        ("a leader proposes its barrier", "reaches \"a leader proposes its barrier\", and is killed"),
        ("a session expires", "no fault at \"a session expires\": not reached"),
    ] {
        let (code, text) = replay_by_hand(json!({"mark": mark, "effect": "Kill"}));
        assert!(code == Some(0) && text.contains(words), "{text}");
    }
}

#[test]
fn a_mistyped_fault_is_refused() {
    for (fault, words) in [
        (json!({"mark": "a vote is grantd", "effect": "Kill"}), "The closest is \"a vote is granted\""),
        (json!({"mark": "a vote is granted", "effect": "Kil"}), "unknown variant `Kil`"),
        (json!({"mark": "a vote is granted", "effect": "Kill", "at_ms": 5}), "unknown field `at_ms`"),
        (json!({"mark": "a vote is granted", "effect": {"Cut": 9}}), "names node 9"),
    ] {
        let (code, text) = replay_by_hand(fault);
        assert!(code == Some(2) && text.contains(words), "{text}");
    }
    let outcome = run(plan_with(HONEST).with_fault_at_mark(MarkFault::new("tenth sale", Effect::Kill)));
    assert!(outcome.stats.violations[0].message.contains(TENTH_SALE), "{outcome}");
}

#[test]
fn a_sweep_chooses_the_same_marks_with_any_number_of_jobs() {
    let [one, two] = ["1", "2"].map(|jobs| {
        let output = sim(&["run", "--marks", "--from", "6", "--seeds", "2", "--json", "--jobs", jobs]);
        assert!(output.status.success(), "{}", printed(&output));
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    });
    assert_eq!(one["runs"], 4);
    assert_eq!(one["aimed"], two["aimed"]);
    assert_eq!(one["tally"], two["tally"]);
}

#[cfg(feature = "planted")]
#[test]
fn kept_plans_expose_the_bugs_that_need_a_fault_at_a_mark() {
    for bug in ["keep-contradiction", "refuse-discarded", "simple-majority", "unconfirmed-verdict"] {
        let path = format!("{}/tests/kept/{bug}.json", env!("CARGO_MANIFEST_DIR"));
        let saved = lovebird_simulation::command::SavedPlan::read(path.as_ref()).unwrap();
        let text = printed(&sim(&["replay", "--plan", &path, "--bug", bug]));
        let violation = format!("VIOLATION [{}]", saved.invariant);
        assert!(text.contains(&violation), "{bug} does not show: try other seeds in the plan\n{text}");
    }
}
