//! Tests the plans of seeds, and the saved plans.
#![cfg(madsim)]

use std::path::Path;

use lovebird_simulation::command::SavedPlan;
use lovebird_simulation::plan::{Fault, Plan};
use lovebird_simulation::run::scenario_of_seed;
use lovebird_simulation::workload::{all, mix};

fn digest(plan: &Plan) -> u64 {
    serde_json::to_vec(plan).unwrap().into_iter().fold(0, |digest, byte| mix(digest, byte.into()))
}

#[test]
fn plans_omit_some_faults_and_heal_every_cut() {
    assert!((1..100).any(|seed| Plan::of(seed, "").steps.len() < 10), "every run has many faults");
    for seed in 1..100 {
        let Plan { steps, .. } = Plan::of(seed, "");
        assert!(steps.is_sorted_by_key(|step| step.at_ms), "seed {seed}");
        let healed = |fault: &Fault| match fault {
            Fault::Cut { from, to } => {
                let heals = |fault: &Fault| match fault {
                    Fault::Heal { from: start, to: end } => (start, end) == (from, to),
                    // These two faults first heal all other faults.
                    fault => matches!(fault, Fault::OlderCopy { .. } | Fault::RestartedVoters { .. }),
                };
                steps.iter().any(|step| heals(&step.fault))
            }
            _ => true,
        };
        assert!(steps.iter().all(|step| healed(&step.fault)), "seed {seed}");
    }
}

#[test]
fn only_a_minority_is_ever_damaged() {
    for seed in 1..300 {
        let plan = Plan::of(seed, "");
        let mut damaged: Vec<u64> = plan
            .steps
            .iter()
            .filter_map(|step| match step.fault {
                Fault::FlipBit { node, .. } | Fault::Wipe { node } => Some(node),
                _ => None,
            })
            .collect();
        damaged.sort_unstable();
        damaged.dedup();
        assert!(2 * damaged.len() < plan.nodes as usize, "seed {seed} damages {damaged:?} of {}", plan.nodes);
    }
}

#[test]
fn members_change_in_half_of_the_plans_and_nothing_is_damaged_there() {
    let plans: Vec<Plan> = (1..=300).map(|seed| Plan::of(seed, "")).filter(Plan::has_changes).collect();
    assert!((120..180).contains(&plans.len()), "{} of 300 plans have changes", plans.len());
    for plan in plans {
        let damaged = |fault: &Fault| matches!(fault, Fault::FlipBit { .. } | Fault::Wipe { .. });
        assert!(!plan.steps.iter().any(|step| damaged(&step.fault)), "seed {}", plan.seed);
        assert!(!plan.beyond().has_changes());
    }
}

/// If this test fails, the plans of these seeds have changed. Then the seeds in old bug reports no longer repeat the same runs. But saved
/// plans still repeat the same runs.
#[test]
fn plan_of_a_seed_is_stable() {
    let summaries: Vec<String> = [1, 2, 3]
        .map(|seed| {
            let scenarios = all();
            let plan = Plan::of(seed, scenario_of_seed(&scenarios, seed).name());
            let Plan { scenario, nodes, length_ms, steps, .. } = &plan;
            let (faults, operations) = (steps.len(), plan.operations());
            format!(
                "{scenario}, {nodes} nodes, {length_ms} ms, {faults} faults, {operations} operations, {:016x}",
                digest(&plan)
            )
        })
        .into();
    assert_eq!(summaries, FROZEN);
}

/// The last change of these values was necessary because plans got holds, and there were two new scenarios.
const FROZEN: [&str; 3] = [
    "arithmetic-primary, 3 nodes, 17474 ms, 92 faults, 1806 operations, c934ab3946402d35",
    "leases-primary, 3 nodes, 15927 ms, 104 faults, 6355 operations, be038940217acc29",
    "leases-primary, 3 nodes, 19518 ms, 211 faults, 2502 operations, 71f795f6920a0cc2",
];

#[test]
fn plan_is_the_same_when_it_was_written_and_read() {
    let plan = Plan::of(7, "bank");
    let read: Plan = serde_json::from_str(&serde_json::to_string_pretty(&plan).unwrap()).unwrap();
    assert_eq!(plan, read);
}

/// With each of these plans, the library or a planted bug once broke a promise. After a change in the order of tasks,
/// a plan could pass without meeting that situation. So `kept/marks.txt` names the marks that each plan must reach.
#[test]
fn saved_plans_pass_and_reach_their_marks() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kept");
    let marks = std::fs::read_to_string(folder.join("marks.txt")).unwrap();
    for (path, saved) in SavedPlan::all(&folder).unwrap() {
        let name = path.file_name().unwrap().to_str().unwrap();
        let alone = tempfile::tempdir().unwrap();
        std::fs::copy(&path, alone.path().join(name)).unwrap();
        let mut sim = std::process::Command::new(env!("CARGO_BIN_EXE_sim"));
        let output =
            sim.args(["run", "--seeds", "0", "--json", "--kept"]).arg(alone.path()).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{name}: {}\n{printed}", saved.description);

        let summary: serde_json::Value = serde_json::from_str(&printed).unwrap();
        let reached = summary["marks"].as_array().unwrap();
        let required =
            Vec::from_iter(marks.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(": ")));
        assert!(!required.is_empty(), "add the marks that matter for {name} to marks.txt: {reached:#?}");
        for mark in required {
            assert!(
                reached.contains(&mark.into()),
                "{name} no longer reaches {mark:?}: try other seeds in the plan"
            );
        }
    }
}
