//! Defects that simulated runs have found. Each test repeats the faults that trigger one of these defects.
#![cfg(madsim)]
#![allow(clippy::unwrap_used)]

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use lovebird_simulation::plan::{Direction, Fault, Plan, Request, Step, Survives, Who};
use lovebird_simulation::run::{Outcome, Scenario};
use lovebird_simulation::workload::{Arithmetic, all};

/// Time limit for a run, in real time. In an endless loop, simulated time does not advance. Only this limit ends such a run.
const PATIENCE: Duration = Duration::from_secs(120);

const fn step(at_ms: u64, fault: Fault) -> Step {
    Step { at_ms, fault }
}

/// Runs seed 1 with three nodes and these faults.
fn told(steps: Vec<Step>, length_ms: u64) -> Outcome {
    let scenario = Scenario::replicated::<Arithmetic>("arithmetic");
    let run = scenario.plan(Plan { nodes: 3, steps, length_ms, ..Plan::of(1, scenario.name()) });
    let (tell, outcome) = mpsc::channel();
    thread::spawn(move || {
        // If the time limit has passed, nobody waits for the result any more. Then the test has already failed.
        let _ = tell.send(run.run());
    });
    let outcome =
        outcome.recv_timeout(PATIENCE).expect("simulated time stands still: look for an endless loop");
    assert!(outcome.broken().is_none(), "{outcome}");
    outcome
}

/// After a failed attempt, openraft pauses only when the transport asks openraft for the next request. If a stream cannot be opened, the
/// transport does not ask. So while a follower was down, the leader tried again and again without a pause.
#[test]
fn leader_does_not_go_in_circles_while_a_follower_is_down() {
    for node in 1..=3 {
        let steps =
            vec![step(1000, Fault::Kill { who: Who::Node(node) }), step(6000, Fault::Restart { node })];
        let outcome = told(steps, 8000);
        assert!(outcome.tally.acknowledged > 200, "{outcome}");
    }
}

/// Inflicts each fault alone, and checks that it has an effect.
#[test]
fn every_fault_strikes() {
    let calm = told(Vec::new(), 8000).tally;
    // At the end of every run, all nodes lose power once. So every run has a second term.
    assert!(calm.terms == 2 && calm.stops == 0 && calm.expired == 0, "{calm:?}");
    let struck = |faults: &[Fault]| {
        let steps = faults.iter().cloned().map(|fault| step(1500, fault));
        told(steps.chain([step(6500, Fault::Revive)]).collect(), 8000).tally
    };
    let leader = Who::Leader;
    let everyone = |fault: fn(u64) -> Fault| (1..=3).map(fault).collect::<Vec<_>>();

    let failing = struck(&[Fault::SyncFails { who: leader, nth: 1 }]);
    assert!(failing.stops == 1 && failing.terms > calm.terms, "{failing:?}");
    assert!(struck(&[Fault::Full { node: 2 }]).stops > 0);
    assert!(struck(&[Fault::Wipe { node: 2 }]).stops > 0);
    // The choice 0 destroys a sector of the log.
    assert!(struck(&[Fault::FlipBit { node: 2, choice: 0 }]).stops > 0);
    for fault in [
        Fault::Kill { who: leader },
        Fault::CrashInDisk { who: leader, operation: 3, survives: Survives::Subset(7) },
        Fault::Pause { who: leader, for_ms: 1500 },
        Fault::Isolate { who: leader, direction: Direction::Both },
        Fault::Isolate { who: leader, direction: Direction::Outwards },
        Fault::PowerLoss { nodes: vec![1, 2, 3], survives: Survives::Nothing },
    ] {
        let tally = struck(std::slice::from_ref(&fault));
        assert!(tally.terms > calm.terms, "{fault:?}: {tally:?}");
    }
    assert_eq!(struck(&everyone(|node| Fault::Leap { node, ahead_ms: 86_400_000 })).expired, 0);
    let slow = struck(&everyone(|node| Fault::SlowDisk { node, sync_ms: 300 }));
    assert!(slow.acknowledged < calm.acknowledged * 2 / 3, "{slow:?} beside {calm:?}");
    let stormy = struck(&[Fault::Weather {
        lost_per_mille: 100,
        doubled_per_mille: 100,
        reset_per_mille: 100,
        slow_ms: 50,
    }]);
    assert!(stormy.acknowledged < calm.acknowledged * 2 / 3, "{stormy:?} beside {calm:?}");
    // Clocks run at different rates. The counts of a run do not show the effect, so the test only checks that the run breaks no promise.
    struck(&everyone(|node| Fault::Drift { node, ppm: 100_000 * node as i32 - 200_000 }));
}

/// Inflicts each rare fault alone, and checks that it has an effect.
#[test]
fn every_rare_fault_strikes() {
    let calm = told(Vec::new(), 8000).tally;
    let again = told(vec![step(1500, Fault::Relive { who: Who::Leader })], 8000).tally;
    assert!(again.terms > calm.terms && again.stops == 0, "{again:?}");
    let busy = told(vec![step(1500, Fault::Busy { who: Who::Leader, for_ms: 3000 })], 8000).tally;
    assert!(busy.terms > calm.terms, "a leader whose service is busy makes way: {busy:?}");
    let absurd = told(vec![step(1500, Fault::AbsurdTerm { node: 2, term: u64::MAX })], 8000).tally;
    assert_eq!(absurd.terms, calm.terms);
    let copy = told(vec![step(1500, Fault::OlderCopy { node: 2 })], 8000).tally;
    assert!(copy.stops > 0, "{copy:?}");
    let restarted = told(vec![step(1500, Fault::RestartedVoters { times: 2 })], 8000).tally;
    assert!(
        restarted.acknowledged < calm.acknowledged && restarted.stops == 0,
        "{restarted:?} beside {calm:?}"
    );

    let deploy = |node, newer| Fault::Deploy { node, newer };
    let upgraded: Vec<Step> = (1..=3).map(|node| step(1000 * node, deploy(node, true))).collect();
    let stops = |steps| told(steps, 8000).tally.stops;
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

/// Without other faults, every request succeeds. A member that loses its disk becomes a member again after some time.
#[test]
fn members_change() {
    let ask = |request| Fault::Ask { request, patience_ms: 3000 };
    let outcome = told(
        vec![
            step(1000, Fault::Join { node: 4 }),
            step(1200, ask(Request::AddLearner { node: 4 })),
            step(2000, ask(Request::Promote { node: 4 })),
            step(2800, Fault::Join { node: 5 }),
            step(3000, ask(Request::Replace { old: Who::Node(1), node: 5 })),
            step(4500, ask(Request::HandOver { to: None })),
            step(5000, Fault::Renew { node: 2 }),
            // This fault does nothing, because node 2 has lost its disk and has not become a member again yet.
            step(5100, Fault::Renew { node: 3 }),
            step(5200, Fault::Restart { node: 2 }),
            step(8000, ask(Request::Remove { who: Who::Leader })),
            // This request is skipped, because it would leave fewer than three voters.
            step(9500, ask(Request::Remove { who: Who::Leader })),
        ],
        10_500,
    );
    let changes = &outcome.tally.changes;
    for done in ["add a learner", "promote", "replace", "hand over", "remove the leader"] {
        assert_eq!(changes.get(&format!("{done}: done")), Some(&1), "{done}: {outcome}");
    }
    assert_eq!(changes.len(), 5, "{outcome}");
    assert!(outcome.tally.restores > 2, "{outcome}");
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
fn seeds_that_broke_a_promise_keep_it() {
    for (name, seed, story) in SEEDS {
        let scenarios = all();
        let scenario = scenarios.iter().find(|scenario| scenario.name() == name).unwrap();
        let outcome = scenario.seed(seed).run();
        assert!(outcome.broken().is_none(), "{story}: {outcome}");
    }
}
