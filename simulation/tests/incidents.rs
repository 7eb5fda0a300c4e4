//! A user's workload meets all incidents. The scorecard has the mistakes that only these show.
#![cfg(madsim)]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use lovebird::check::{Incident, Need, Workload};
use lovebird::feeds::{InMemory, events};
use lovebird::reshape::OwnedKeys;
use lovebird::{Context, Keyed, StateMachine, store};
use lovebird_simulation::check::{Invariant, Retention};
use lovebird_simulation::plan::{Groups, Plan};
use lovebird_simulation::run::{Outcome, Scenario};
use serde::{Deserialize, Serialize};
use serde_json::json;

const JARS: &str = "jars";

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    /// Replies with a receipt, and passes one coin on to the next jar.
    Put {
        jar: [u8; 1],
    },
    Receive {
        jar: [u8; 1],
    },
    /// Replies with the receipt, if the jar has given it out.
    Show {
        jar: [u8; 1],
        receipt: u64,
    },
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        let (Command::Put { jar } | Command::Receive { jar } | Command::Show { jar, .. }) = self;
        jar
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    KeepsAllKeys,
    PanicsAtJar(u8),
    CannotSplitCoins,
    CannotSplitAtAll,
}

/// The receipts of each jar, with a zero for each received coin.
struct Jars(Flaw, BTreeMap<u8, Vec<u64>>);

impl StateMachine for Jars {
    type Command = Command;
    type Reply = Option<u64>;
    type Query = ();
    type Answer = usize;
    type Snapshot = BTreeMap<u8, Vec<u64>>;

    fn apply(&mut self, context: &Context, command: Command) -> Option<u64> {
        assert!(self.0 != Flaw::PanicsAtJar(command.key()[0]), "this jar is broken");
        let coins = self.1.entry(command.key()[0]).or_default();
        match command {
            Command::Put { jar: [jar] } => {
                context.emit(&((jar + 1) % 8));
                coins.push(context.random().next_u64());
                coins.last().copied()
            }
            Command::Receive { .. } => {
                coins.push(0);
                None
            }
            Command::Show { receipt, .. } => coins.contains(&receipt).then_some(receipt),
        }
    }

    fn query(&self, _: &Context, (): ()) -> usize {
        self.1.values().map(Vec::len).sum()
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        self.1.clone()
    }

    fn restore(&mut self, _version: u32, jars: Self::Snapshot) {
        self.1 = jars;
    }

    fn retain_keys(&mut self, keys: &OwnedKeys) -> store::Result<()> {
        if self.0 == Flaw::CannotSplitAtAll || (self.0 == Flaw::CannotSplitCoins && !self.1.is_empty()) {
            return Err("the jars are glued together".into());
        }
        self.1.retain(|jar, _| self.0 == Flaw::KeepsAllKeys || keys.contains([*jar]));
        Ok(())
    }
}

/// Has no `retain_keys`.
struct Plain;

impl StateMachine for Plain {
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn apply(&mut self, _: &Context, _: Command) {}

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _version: u32) {}

    fn restore(&mut self, _version: u32, (): ()) {}
}

fn jars(flaw: Flaw) -> Workload<Jars> {
    jars_in(2, flaw)
}

fn jars_in(shards: u32, flaw: Flaw) -> Workload<Jars> {
    let mut model = BTreeMap::<u8, usize>::new();
    Workload::groups(JARS, shards, move |_| Jars(flaw, BTreeMap::new()))
        .commands(|rng| Command::Put { jar: [rng.below(8) as u8] })
        .queries(|_| ())
        .feed(
            events::<Jars, u8>(JARS)
                .link::<Jars, _>("coins", JARS, |jar| Some(Command::Receive { jar: [jar] })),
        )
        .invariant(move |step| {
            if let Some(keys) = step.owned_keys() {
                model.retain(|jar, _| keys.contains([*jar]));
            }
            if let Some(Command::Put { jar: [jar] } | Command::Receive { jar: [jar] }) = step.command() {
                *model.entry(jar).or_default() += 1;
            }
            assert_eq!(step.query(()), model.values().sum::<usize>(), "a shard has the wrong coins");
        })
        .when_idle(|all| {
            let puts = all.records().filter(|record| matches!(record.command(), Some(Command::Put { .. })));
            assert_eq!(
                all.iter().map(|jars| jars.query(())).sum::<usize>(),
                2 * puts.count(),
                "coins are lost or doubled"
            );
        })
}

/// A plan without timed faults, whose incidents are six seconds apart.
fn plan(scenario: &Scenario, seed: u64, features: &[&str], incidents: &[&str]) -> Plan {
    let mut plan = Plan { steps: Vec::new(), length_ms: 4000, ..scenario.mixed_seed(seed).plan };
    plan.nodes = if incidents.contains(&"lost shard") { 5 } else { 3 };
    plan.groups = plan.groups.map(|groups| Groups { replicas: Some(3), ..groups });
    plan.clients.truncate(2);
    plan.clients.iter_mut().for_each(|client| client.from_ms = 0);
    let incidents =
        (0..).zip(incidents).map(|(n, kind)| json!({ "at_ms": 2000 + n * 6000, "kind": kind, "seed": seed }));
    let mut plan = json!(plan);
    let features = [&["AllIncidents", "Splits"], features].concat();
    plan["script"] = json!({ "features": features, "incidents": Vec::from_iter(incidents) });
    serde_json::from_value(plan).unwrap()
}

/// Tries seeds until a run has `counted`, because the seed decides what an incident does. All these runs must pass.
fn passing_run_with(scenario: &Scenario, features: &[&str], incidents: &[&str], counted: &str) -> Outcome {
    let mut outcomes = (1..=12).map(|seed| scenario.plan(plan(scenario, seed, features, incidents)).run());
    let found = outcomes.find(|outcome| {
        assert_eq!(outcome.broken(), None, "{incidents:?}: {outcome}");
        outcome.stats.faults.contains_key(counted) || outcome.stats.changes.contains_key(counted)
    });
    found.unwrap_or_else(|| panic!("no run of {incidents:?} has {counted:?}"))
}

fn first_report(scenario: &Scenario, features: &[&str], incidents: &[&str]) -> (Invariant, String) {
    let mut outcomes = (1..=6).map(|seed| scenario.plan(plan(scenario, seed, features, incidents)).run());
    let mut failed = outcomes.find(|outcome| outcome.broken().is_some()).expect("a run must fail");
    let first = failed.stats.violations.swap_remove(0);
    (first.invariant, first.message)
}

/// The wallet example has the store that the remaining incident needs.
#[test]
fn each_incident_happens_to_a_correct_workload_which_is_told_of_it() {
    // The incident, its feature, what proves that it has had its effect, and what the workload is told.
    let rows = [
        ("slowness", None, "slowness", None),
        ("uneven links", None, "uneven links", None),
        ("deposed leader", None, "deposed leader", None),
        ("long pause", None, "long pause", None),
        ("straggler", None, "straggler", None),
        ("failing disk", None, "failing disk", None),
        ("jump of many clocks", None, "jump of many clocks", None),
        ("tight disks", Some("SizedDisks"), "tight disks", None),
        ("flood", Some("SizedDisks"), "flood", None),
        ("poison", None, "skipped commands", Some("Skip")),
        ("damage", None, "damage", None),
        ("short log", None, "short log", None),
        ("lost file", None, "lost file", None),
        ("lost disk", None, "lost disk", None),
        ("empty mounts", Some("AutoJoin"), "empty mounts", None),
        ("lost shard", None, "revivals", Some("Loss")),
        ("lost majority", None, "rescues", Some("Rescue")),
        ("lost cluster", Some("Archiver"), "lost cluster", Some("EmptyCluster")),
        ("backup", None, "finished backups", None),
        ("archive trouble", Some("Archiver"), "archive trouble", None),
        ("restore", Some("Archiver"), "restores of a point", Some("Restore")),
        ("reshape", None, "finished reshapes", Some("Reshape")),
    ];
    let told = Arc::new(Mutex::new(Vec::<Incident>::new()));
    let of_runs = told.clone();
    let scenario = Scenario::of("jars", move || {
        let told = of_runs.clone();
        jars(Flaw::None)
            .all_incidents()
            .on_incident(move |incident| told.lock().unwrap().push(incident.clone()))
    });
    assert_eq!(
        scenario.excluded_incidents(),
        [("damaged store", "no service has its state on disk".to_owned())]
    );
    let plain = Scenario::of("jars", || jars(Flaw::None)).excluded_incidents();
    assert_eq!(plain.len() + 6, rows.len() + 1, "a new incident needs a row");

    for (incident, feature, counted, expected) in rows {
        passing_run_with(&scenario, feature.as_slice(), &[incident], counted);
        let told = format!("{:?}", std::mem::take(&mut *told.lock().unwrap()));
        assert!(expected.is_none_or(|expected| told.contains(expected)), "{incident}: {told}");
    }
}

#[test]
fn a_run_with_a_split_and_a_restore_repeats_exactly() {
    let scenario = Scenario::of("jars", || jars(Flaw::None).all_incidents());
    let incidents = ["reshape", "restore"];
    let passed = passing_run_with(&scenario, &["Archiver"], &incidents, "finished reshapes");
    assert!(passed.stats.faults.contains_key("restore"), "{passed}");
    let again =
        scenario.plan(plan(&scenario, passed.seed, &["Archiver"], &incidents)).keep(Retention::Events).run();
    assert_eq!(again.stats.trace, passed.stats.trace);
}

#[test]
fn a_wrong_split_is_reported_with_the_commands_before_it() {
    let scenario = Scenario::of("jars", || jars(Flaw::KeepsAllKeys).all_incidents());
    let (invariant, report) = first_report(&scenario, &[], &["reshape"]);
    assert_eq!(invariant, Invariant::Workload, "{report}");
    for words in [
        "a shard has the wrong coins",
        "a reshape splits",
        "jars/2 is split from jars/0 after record",
        "{ jar: ",
    ] {
        assert!(report.contains(words), "no {words:?} in {report}");
    }
}

#[test]
fn a_retain_keys_that_fails_is_reported_and_one_that_is_missing_is_named() {
    for flaw in [Flaw::CannotSplitCoins, Flaw::CannotSplitAtAll] {
        let scenario = Scenario::of("jars", move || jars(flaw).all_incidents());
        let outcome = scenario.plan(plan(&scenario, 1, &[], &[])).run();
        assert!(outcome.stats.violations[0].message.contains("glued together"), "{outcome}");
    }
    let scenario = Scenario::of("plain", || {
        Workload::groups(JARS, 2, |_| Plain).commands(|_| Command::Put { jar: [0] }).all_incidents()
    });
    let excluded = scenario.excluded_incidents();
    assert!(
        excluded.iter().any(|(name, why)| *name == "reshape" && why.contains("does not implement")),
        "{excluded:?}"
    );
}

#[test]
fn a_reshape_leads_to_the_workload_that_is_named() {
    let to_six =
        |flaw| Scenario::of("jars", move || jars(Flaw::None).reshaped_to(jars_in(6, flaw)).all_incidents());
    passing_run_with(&to_six(Flaw::None), &[], &["reshape"], "finished reshapes");
    let (_, report) = first_report(&to_six(Flaw::KeepsAllKeys), &[], &["reshape"]);
    assert!(report.contains("wrong coins") && report.contains("jars/5 is split from jars/1"), "{report}");
}

#[test]
fn a_successor_that_no_reshape_can_make_is_refused() {
    let put = |_: &mut _| Command::Put { jar: [0] };
    let plain = move |name, count| Workload::groups(name, count, |_| Plain).commands(put);
    let successors = [
        (plain(JARS, 2), "must add groups to a service, or move one to disk"),
        (plain(JARS, 3), "with 2 groups or a multiple"),
        (plain("pots", 4), "with the name \"jars\""),
        (plain(JARS, 4).and(plain("pots", 1)), "cannot add the groups \"pots\""),
        (Workload::groups_without_keys(JARS, 4, |_| Plain).commands(put), "need keys"),
        (Workload::groups(JARS, 4, |_| Plain), "after its reshape, it has no commands"),
    ];
    for (next, words) in successors {
        let refusal = plain(JARS, 2).reshaped_to(next).into_definition().validate().unwrap_err().to_string();
        assert!(refusal.contains(words), "no {words:?} in {refusal}");
    }
    let unsharded = Workload::of(|| Plain).commands(put).reshaped_to(plain(JARS, 2));
    assert!(
        unsharded
            .into_definition()
            .validate()
            .unwrap_err()
            .to_string()
            .contains("cannot shard the unsharded")
    );
    let without_when_idle = jars(Flaw::None).reshaped_to(plain(JARS, 4));
    assert!(
        without_when_idle
            .into_definition()
            .validate()
            .unwrap_err()
            .to_string()
            .contains("`when_idle` ends with the reshape")
    );
}

#[test]
fn only_a_command_that_is_offered_for_it_is_skipped_at_a_risk() {
    let risked_runs = |offers: bool| {
        let scenario = Scenario::of("jars", move || {
            let undoable = move |need, rng: &mut lovebird::check::Rng| {
                let command = Command::Show { jar: [rng.below(8) as u8], receipt: rng.any() };
                (offers && need == Need::Undoable).then_some(command)
            };
            jars(Flaw::None).commands_for_incidents(undoable).all_incidents()
        });
        let outcomes = (1..=8).map(|seed| scenario.plan(plan(&scenario, seed, &[], &["poison"])).run());
        let passed = outcomes.inspect(|outcome| assert_eq!(outcome.broken(), None, "{outcome}"));
        passed.filter(|outcome| outcome.stats.changes.contains_key("skips at a risk")).count()
    };
    assert!(risked_runs(true) > 0);
    assert_eq!(risked_runs(false), 0);
}

#[test]
fn a_workload_is_told_of_a_feed_that_stops_after_a_restore() {
    let scenario = Scenario::of("jars", || {
        let sink = InMemory::new(|count: &mut usize, _, _: u8| *count += 1);
        let has_stopped = Arc::new(AtomicBool::new(false));
        let told = has_stopped.clone();
        jars(Flaw::None)
            .feed(events::<Jars, u8>(JARS).exactly_once("count", sink.clone()))
            .all_incidents()
            .on_incident(move |incident| {
                _ = told.fetch_or(matches!(incident, Incident::FeedStopped { .. }), Ordering::Relaxed)
            })
            .when_idle(move |all| {
                assert!(!has_stopped.load(Ordering::Relaxed), "the workload knows");
                let events: usize = all.records().map(|record| record.events::<u8>().len()).sum();
                assert_eq!(sink.read_all(|counts| counts.sum::<usize>()), events);
            })
    });
    let (_, report) = first_report(&scenario, &[], &["restore"]);
    assert!(report.contains("the workload knows") && report.contains("the feed count is `lost`"), "{report}");
}

#[test]
fn a_skip_does_not_hide_a_panic_of_the_service() {
    let scenario = Scenario::of("jars", || jars(Flaw::PanicsAtJar(3)).all_incidents());
    let (invariant, report) = first_report(&scenario, &[], &[]);
    assert_eq!(invariant, Invariant::NoPanic, "{report}");
    assert!(report.contains("this jar is broken"), "{report}");
}

#[test]
fn a_sender_forgets_the_commands_that_a_restore_has_undone() {
    let has_lost = Arc::new(Mutex::new(false));
    let of_runs = has_lost.clone();
    let scenario = Scenario::of("jars", move || {
        // Only the commands that are drawn after the restore have its knowledge.
        let drawn_before = Arc::new(Mutex::new(Some(Vec::new())));
        let undone = Arc::new(Mutex::new(Vec::<u64>::new()));
        let drawn = drawn_before.clone();
        let has_lost = of_runs.clone();
        let of_restore = undone.clone();
        jars(Flaw::None)
            .commands_with(move |sender, rng| {
                let earlier = sender.earlier().find_map(|(command, reply)| match command {
                    Command::Put { jar } => Some((jar, reply?)),
                    _ => None,
                });
                let Some((jar, receipt)) = earlier.filter(|_| rng.coin_flip()) else {
                    return Command::Put { jar: [rng.below(8) as u8] };
                };
                drawn.lock().unwrap().iter_mut().for_each(|receipts| receipts.push(receipt));
                Command::Show { jar, receipt }
            })
            .on_incident(move |_| {
                of_restore.lock().unwrap().extend(drawn_before.lock().unwrap().take().unwrap_or_default());
                *has_lost.lock().unwrap() = true;
            })
            .invariant(move |step| {
                if let Some(Command::Show { receipt, .. }) = step.command() {
                    let may_be_late = undone.lock().unwrap().contains(&receipt);
                    assert!(
                        may_be_late || step.reply() == Some(Some(receipt)),
                        "a sender knows a lost receipt"
                    );
                }
            })
            .all_incidents()
    });
    for seed in 1..=3 {
        let outcome = scenario.plan(plan(&scenario, seed, &["Archiver"], &["restore"])).run();
        assert_eq!(outcome.broken(), None, "{outcome}");
    }
    assert!(*has_lost.lock().unwrap());
}

#[test]
fn a_workload_that_has_not_asked_for_all_incidents_meets_none_of_the_further_ones() {
    let released = Scenario::of("jars", || jars(Flaw::None));
    assert!(!released.wants_all_incidents());
    let excluded = released.excluded_incidents();
    for seed in 1..200 {
        assert_eq!(json!(released.seed(seed).plan).get("script"), None);
        for incident in json!(released.mixed_seed(seed).plan)["script"]["incidents"].as_array().unwrap() {
            assert!(excluded.iter().all(|(name, _)| incident["kind"] != *name), "{incident}");
        }
    }

    let asking = Scenario::of("jars", || jars(Flaw::None).all_incidents());
    let outcome = released.plan(plan(&asking, 1, &[], &["restore"])).run();
    assert!(outcome.stats.violations[0].message.contains("calls `all_incidents`"), "{outcome}");
}

#[test]
fn seeds_draw_each_incident_that_is_wanted_and_can_apply() {
    let scenario = Scenario::of("jars", || jars(Flaw::None).all_incidents().without_incident("flood"));
    let mut drawn = std::collections::BTreeSet::new();
    for seed in (1..1000).step_by(2) {
        let plan = json!(scenario.seed(seed).plan);
        drawn.extend(plan["script"]["incidents"].as_array().unwrap().iter().map(|it| it["kind"].to_string()));
        assert_eq!(json!(scenario.seed(seed + 1).plan).get("script"), None);
    }
    assert_eq!(drawn.len(), 21, "{drawn:?}");
    assert!(!drawn.contains("\"flood\"") && !drawn.contains("\"damaged store\""));

    let outcome = Scenario::of("jars", || jars(Flaw::None).without_incident("floods")).seed(1).run();
    assert!(outcome.stats.violations[0].message.contains("unknown incident"), "{outcome}");
}
