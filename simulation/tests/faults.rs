//! Defects that simulated runs have found. Each test repeats the faults that trigger one of these defects.
#![cfg(madsim)]

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use lovebird_simulation::plan::{Direction, Fault, Plan, Request, Step, Target, UnsyncedData};
use lovebird_simulation::run::{Outcome, Scenario};
use lovebird_simulation::workload::{Arithmetic, Bank, all};

/// Time limit for a run, in real time. In an endless loop, simulated time does not advance. Only this limit ends such a run.
const TIMEOUT: Duration = Duration::from_secs(120);

const fn step(at_ms: u64, fault: Fault) -> Step {
    Step { at_ms, fault }
}

/// Runs seed 1 with three nodes and these faults.
fn run_steps(steps: Vec<Step>, length_ms: u64) -> Outcome {
    run_scenario(&Scenario::replicated::<Arithmetic>("arithmetic"), steps, length_ms)
}

fn run_scenario(scenario: &Scenario, steps: Vec<Step>, length_ms: u64) -> Outcome {
    let run = scenario.plan(Plan { nodes: 3, steps, length_ms, ..Plan::of(1, scenario.name()) });
    let (sender, outcome) = mpsc::channel();
    thread::spawn(move || {
        // If the time limit has passed, nobody waits for the result any more. Then the test has already failed.
        let _ = sender.send(run.run());
    });
    let outcome =
        outcome.recv_timeout(TIMEOUT).expect("simulated time stands still: look for an endless loop");
    assert!(outcome.broken().is_none(), "{outcome}");
    outcome
}

/// After a failed attempt, openraft pauses only when the transport asks openraft for the next request. If a stream cannot be opened, the
/// transport does not ask. So while a follower was down, the leader tried again and again without a pause.
#[test]
fn leader_does_not_spin_while_a_follower_is_down() {
    for node in 1..=3 {
        let steps =
            vec![step(1000, Fault::Kill { target: Target::Node(node) }), step(6000, Fault::Restart { node })];
        let outcome = run_steps(steps, 8000);
        assert!(outcome.stats.acknowledged > 200, "{outcome}");
    }
}

/// Injects each fault alone, and checks that it has an effect.
#[test]
fn every_fault_has_an_effect() {
    let baseline = run_steps(Vec::new(), 8000).stats;
    // At the end of every run, all nodes lose power once. So every run has a second term.
    assert!(baseline.terms == 2 && baseline.stops == 0 && baseline.expired == 0, "{baseline:?}");
    let run_faults = |faults: &[Fault]| {
        let steps = faults.iter().cloned().map(|fault| step(1500, fault));
        run_steps(steps.chain([step(6500, Fault::RestartAll)]).collect(), 8000).stats
    };
    let leader = Target::Leader;
    let on_all_nodes = |fault: fn(u64) -> Fault| (1..=3).map(fault).collect::<Vec<_>>();

    let failing = run_faults(&[Fault::SyncFails { target: leader, nth: 1 }]);
    assert!(failing.stops == 1 && failing.terms > baseline.terms, "{failing:?}");
    assert!(run_faults(&[Fault::DiskFull { node: 2 }]).stops > 0);
    assert!(run_faults(&[Fault::Wipe { node: 2 }]).stops > 0);
    // The choice 0 destroys a sector of the log.
    let damaged = run_faults(&[Fault::FlipBit { node: 2, choice: 0 }]);
    assert!(damaged.changes.contains_key("repairs at a start"), "{damaged:?}");
    for fault in [
        Fault::Kill { target: leader },
        Fault::CrashInDisk { target: leader, operation: 3, unsynced: UnsyncedData::Subset(7) },
        Fault::Pause { target: leader, for_ms: 1500 },
        Fault::Isolate { target: leader, direction: Direction::Both },
        Fault::Isolate { target: leader, direction: Direction::Outwards },
        Fault::PowerLoss { nodes: vec![1, 2, 3], unsynced: UnsyncedData::Nothing },
    ] {
        let stats = run_faults(std::slice::from_ref(&fault));
        assert!(stats.terms > baseline.terms, "{fault:?}: {stats:?}");
    }
    assert_eq!(run_faults(&on_all_nodes(|node| Fault::ClockJump { node, ahead_ms: 86_400_000 })).expired, 0);
    let slow = run_faults(&on_all_nodes(|node| Fault::SlowDisk { node, sync_ms: 300 }));
    assert!(slow.acknowledged < baseline.acknowledged * 2 / 3, "{slow:?} beside {baseline:?}");
    let bad_network = run_faults(&[Fault::BadNetwork {
        lost_per_mille: 100,
        doubled_per_mille: 100,
        reset_per_mille: 100,
        slow_ms: 50,
    }]);
    assert!(bad_network.acknowledged < baseline.acknowledged * 2 / 3, "{bad_network:?} beside {baseline:?}");
    // Clocks run at different rates. The counts of a run do not show the effect, so the test only checks that the run breaks no promise.
    run_faults(&on_all_nodes(|node| Fault::Drift { node, ppm: 100_000 * node as i32 - 200_000 }));
}

/// Injects each rare fault alone, and checks that it has an effect.
#[test]
fn every_rare_fault_has_an_effect() {
    let baseline = run_steps(Vec::new(), 8000).stats;
    let again = run_steps(vec![step(1500, Fault::RestartInProcess { target: Target::Leader })], 8000).stats;
    assert!(again.terms > baseline.terms && again.stops == 0, "{again:?}");
    let busy = run_steps(vec![step(1500, Fault::Busy { target: Target::Leader, for_ms: 3000 })], 8000).stats;
    assert!(busy.terms > baseline.terms, "a leader whose service is busy must step down: {busy:?}");
    let absurd = run_steps(vec![step(1500, Fault::AbsurdTerm { node: 2, term: u64::MAX })], 8000).stats;
    assert_eq!(absurd.terms, baseline.terms);
    let copy = run_steps(vec![step(1500, Fault::OlderCopy { node: 2 })], 8000).stats;
    assert!(copy.stops > 0, "{copy:?}");
    let restarted = run_steps(vec![step(1500, Fault::RestartedVoters { times: 2 })], 8000).stats;
    assert!(
        restarted.acknowledged < baseline.acknowledged && restarted.stops == 0,
        "{restarted:?} beside {baseline:?}"
    );

    let deploy = |node, newer| Fault::Deploy { node, newer };
    let upgraded: Vec<Step> = (1..=3).map(|node| step(1000 * node, deploy(node, true))).collect();
    let stops = |steps| run_steps(steps, 8000).stats.stops;
    assert_eq!(stops(upgraded.clone()), 0);
    assert_eq!(
        stops([&upgraded[..2], &[step(6000, deploy(2, false))]].concat()),
        0,
        "node 3 has the older build"
    );
    assert!(
        stops([&upgraded[..], &[step(6000, deploy(2, false))]].concat()) > 0,
        "the newer version is in force"
    );
}

/// All nodes get the newer build during a hold, and one of them goes back. Version 2 comes into force only after the release.
#[test]
fn hold_keeps_the_way_back_open() {
    let deploy = |at_ms, node, newer| step(at_ms, Fault::Deploy { node, newer });
    let mut held = vec![step(200, Fault::Hold { ahead: 0 })];
    held.extend((1..=3).map(|node| deploy(600 * node, node, true)));
    held.extend([deploy(3500, 2, false), deploy(4500, 2, true)]);
    let released = [&held[..], &[step(5000, Fault::Release)]].concat();
    for scenario in [Scenario::replicated::<Bank>("bank"), Scenario::primary_backup::<Bank>("bank-primary")] {
        let stats = run_scenario(&scenario, held.clone(), 5000).stats;
        assert_eq!(stats.changes.get("hold: done"), Some(&1), "{stats:?}");
        assert!(stats.versions.keys().eq(&[1]) && stats.wakes == 0 && stats.stops == 0, "{stats:?}");
        assert!(stats.not_committed > 10, "the new command must be refused: {stats:?}");

        let stats = run_scenario(&scenario, released.clone(), 7000).stats;
        assert!(stats.versions.keys().eq(&[1, 2]) && stats.wakes > 3 && stats.stops == 0, "{stats:?}");
    }
}

/// Without other faults, every request succeeds. A member that loses its disk becomes a member again after some time.
#[test]
fn members_change() {
    let ask = |request| Fault::OperatorRequest { request, timeout_ms: 3000 };
    let outcome = run_steps(
        vec![
            step(1000, Fault::Join { node: 4 }),
            step(1200, ask(Request::AddLearner { node: 4 })),
            step(2000, ask(Request::Promote { node: 4 })),
            step(2800, Fault::Join { node: 5 }),
            step(3000, ask(Request::Replace { old: Target::Node(1), node: 5 })),
            step(4500, ask(Request::HandOver { to: None })),
            step(5000, Fault::ReplaceDisk { node: 2 }),
            // This fault does nothing, because node 2 has lost its disk and has not become a member again yet.
            step(5100, Fault::ReplaceDisk { node: 3 }),
            step(5200, Fault::Restart { node: 2 }),
            step(8000, ask(Request::Remove { target: Target::Leader })),
            // This request is skipped, because it would leave fewer than three voters.
            step(9500, ask(Request::Remove { target: Target::Leader })),
        ],
        10_500,
    );
    let changes = &outcome.stats.changes;
    for done in ["add a learner", "promote", "replace", "hand over", "remove the leader"] {
        assert_eq!(changes.get(&format!("{done}: done")), Some(&1), "{done}: {outcome}");
    }
    assert_eq!(changes.len(), 5, "{outcome}");
    assert!(outcome.stats.restores > 2, "{outcome}");
}

/// Each of these seeds has found a defect for which there is no smaller plan. Each entry has the scenario, the seed and the defect.
const SEEDS: [(&str, u64, &str); 4] = [
    ("arithmetic-primary", 106_523, "a follower was sent entries that came after purged ones"),
    (
        "register",
        35,
        "a leader that was not a member yet was asked to change the members, at an empty address",
    ),
    ("arithmetic-primary", 5156, "a node with a new disk waited for ever for the answer of a dead node"),
    (
        "register",
        13_920_792,
        "a node with a new disk believed that it was removed, because the membership that made it a learner was dropped",
    ),
];

#[test]
fn regression_seeds_pass() {
    for (name, seed, defect) in SEEDS {
        let scenarios = all();
        let scenario = scenarios.iter().find(|scenario| scenario.name() == name).unwrap();
        let outcome = scenario.seed(seed).run();
        assert!(outcome.broken().is_none(), "{defect}: {outcome}");
    }
}
