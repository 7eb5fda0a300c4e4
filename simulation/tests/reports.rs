//! A correct service gets no report, and the report about a wrong one has the user's own terms.
#![cfg(madsim)]

use lovebird_simulation::plan::Plan;

use crate::till::{CAUSES_DIVERGENCE, CAUSES_PANIC, HONEST, IS_OVERCHARGED, plan_with, run};

#[test]
fn hash_tables_in_commands_answers_and_states_raise_no_alarm() {
    let Plan { scenario, groups, .. } = Plan::with_feeds(1, "till");
    for plan in
        [Plan { length_ms: 5000, ..plan_with(HONEST) }, Plan { scenario, groups, ..plan_with(HONEST) }]
    {
        let outcome = run(plan);
        assert!(outcome.broken().is_none() && outcome.stats.acknowledged > 20, "{outcome}");
    }
}

#[test]
fn the_report_of_a_panic_names_the_command_and_the_line() {
    let outcome = run(plan_with(CAUSES_PANIC));
    let report = &outcome.stats.violations[0].message;
    let (_, rest) = report.split_once("the drawer is stuck in line ").expect(report);
    let line: String = rest.chars().take_while(char::is_ascii_digit).collect();
    assert!(report.contains(&format!("tests/till.rs:{line}:")), "{outcome}");
    assert!(report.contains("`apply`") && report.contains("Sale { client: 102,"), "{outcome}");
}

#[test]
fn reports_name_only_versions_that_the_service_has() {
    let reports = format!("{:?}", run(plan_with(CAUSES_DIVERGENCE)).stats.violations);
    assert!(reports.contains("version 2") && !reports.contains("version 3"), "{reports}");
}

#[test]
fn a_check_compares_the_events_with_the_command() {
    let outcome = run(plan_with(IS_OVERCHARGED));
    let report = &outcome.stats.violations[0].message;
    assert!(report.contains("not the sum of the prices\nafter Sale { client: 104,"), "{outcome}");
}
