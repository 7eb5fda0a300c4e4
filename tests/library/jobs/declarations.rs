//! A node refuses a job that cannot work.

use lovebird::feeds::{commands, events};
use lovebird::jobs::Job;
use lovebird::topics::Topic;
use lovebird_feeds::runner::Plan;

use lovebird_tests::services::counts::*;

#[test]
fn each_mistake_is_named() {
    let clicks = || commands::<Topic<Click>>("clicks");
    let cases = [
        (without_inputs(2, 1), "at least one group and one input"),
        (without_output(2, 0), "at least one group and one input"),
        (without_output(2, 1).replaces("counts"), "replaces its own job"),
        (without_output(1, 1), "two versions have this number"),
        (without_output(2, 1).stream_by_log_time(clicks(), |_, _| None), "reads a source twice"),
        (
            without_inputs(2, 1).stream_by_log_time(clicks().starting_now(), |_, _| None),
            "begins with the oldest record",
        ),
        (
            without_inputs(2, 1).table(events::<Owners, _>("owners"), |change| [Input::Owner(change)]),
            "`tables::changes`",
        ),
        (
            without_inputs(2, 1).stream_by_log_time(events::<Job<Counts>, ()>("counts.v1"), |_, _| None),
            "`output_to`",
        ),
    ];
    for (version, expected) in cases {
        let mut plan = Plan::default();
        plan.add_job(&without_output(1, 1));
        plan.add_job(&version);
        let error = plan.check_on_node(&[]).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
