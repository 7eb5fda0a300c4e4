//! Workloads of several services: links, and the combinations that cannot run.

use std::sync::atomic::{AtomicU64, Ordering};

use lovebird::check::Workload;
use lovebird::feeds::{self, FIRST, Feed};
use lovebird::jobs::JobVersion;
use lovebird::topics::Topic;
use lovebird::{Context, StateMachine};
use lovebird_tests::services::scripted::{COUNTING, Rules, Scripted, State};

use super::{fails, passes};

const EMITTING: Rules = Rules { apply: emit, ..COUNTING };

fn emit(state: &mut State, context: &Context, number: u64) -> u64 {
    context.emit(&number);
    (COUNTING.apply)(state, context, number)
}

fn circle(map: impl Fn(u64) -> Vec<u64> + Send + Sync + 'static) -> Feed {
    feeds::events::<Scripted, u64>(FIRST).link_to_first::<Scripted, _>("again", map)
}

fn to_topic() -> Feed {
    feeds::events::<Scripted, u64>(FIRST)
        .link::<Topic<String>, _>("copy", "numbers", |number| [number.to_string()])
}

fn topic() -> Workload<Topic<String>> {
    Workload::groups("numbers", 3, |_| Topic::default())
}

#[test]
fn idle_links_have_delivered_each_command_once() {
    let countdown = circle(|number| Vec::from_iter(number.checked_sub(3)));
    let workload = EMITTING.workload().feed(countdown).feed(to_topic()).and(topic()).when_idle(|groups| {
        let emitted = groups.records().flat_map(|record| record.events::<u64>());
        let mut emitted: Vec<String> = emitted.map(|number| number.to_string()).collect();
        let topic = groups.of::<Topic<String>>("numbers");
        let mut copied: Vec<String> = topic.records().filter_map(|record| record.command()).collect();
        emitted.sort();
        copied.sort();
        assert_eq!(emitted, copied);
    });
    let summary = passes(workload);
    assert!(summary.deliveries > 2 * summary.commands, "{summary}");
}

#[test]
fn an_endless_circle_is_found_even_if_it_multiplies() {
    for copies in [1, 3] {
        let workload = EMITTING.workload().feed(circle(move |number| vec![number; copies]));
        assert_eq!(fails(workload, &["The link again never becomes idle"]).commands(), 1);
    }
}

#[test]
fn a_link_with_a_counter_is_found() {
    let next = AtomicU64::new(100);
    let link =
        circle(move |number| Vec::from_iter((number < 10).then(|| next.fetch_add(1, Ordering::Relaxed))));
    fails(EMITTING.workload().feed(link), &["The feed again is not deterministic"]);
}

#[test]
fn a_sink_with_the_wrong_type_of_events_is_found() {
    let sink = feeds::events::<Scripted, String>(FIRST).at_least_once("mail", |_, _| async { Ok(()) });
    fails(EMITTING.workload().feed(sink), &["The feed mail fails", "cannot decode its events"]);
}

/// A job that adds its step for each input.
struct Counter {
    step: u64,
    sum: u64,
}

impl StateMachine for Counter {
    type Command = String;
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, _: String) {
        self.sum += self.step;
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _: u32) -> u64 {
        self.sum
    }

    fn restore(&mut self, _: u32, sum: u64) {
        self.sum = sum;
    }
}

#[test]
fn a_job_that_has_changed_in_place_is_told_to_get_a_new_version() {
    let job = |step| {
        let version = JobVersion::new("counts", 1, 1, move || Counter { step, sum: 0 });
        let numbers = feeds::events::<Scripted, u64>(FIRST);
        Workload::job(version.stream_by_log_time(numbers, |_, number| [number.to_string()]))
    };
    let half_an_hour_ns = 1_800_000_000_000;
    let workload = EMITTING.workload().and(job(half_an_hour_ns)).previous(job(1));
    let failure = fails(workload, &["previous release", "keep its `JobVersion` as it was"]);
    assert!(!failure.to_string().contains("clock"));
}

#[test]
fn a_workload_that_cannot_run_says_why() {
    let named =
        |count| Workload::groups_without_keys("rigs", count, |_| COUNTING.service::<1>()).commands(|_| 0);
    fails(topic(), &["it has no commands"]);
    fails(named(0), &["needs at least one group"]);
    fails(named(2).and(named(2)), &["\"rigs\" twice"]);
    fails(COUNTING.workload().and(COUNTING.workload()), &["two first services"]);
    fails(EMITTING.workload().feed(to_topic()), &["\"numbers\"", "with `and`"]);
    fails(named(2).feed(circle(|_| Vec::new())), &["uses the first service"]);
    fails(named(2).previous(named(3)), &["has no successor"]);
    fails(COUNTING.workload().previous(COUNTING.release::<2>()), &["a higher `VERSION`"]);
    fails(
        COUNTING.workload().commands(|rng| rng.below(0)),
        &["cannot draw a command", "empty range", file!()],
    );
    fails(
        named(2).when_idle(|groups| _ = groups.of::<Scripted>("rig")),
        &["no groups \"rig\", only [\"rigs\"]"],
    );
    fails(named(2).when_idle(|groups| _ = groups.of::<Scripted<2>>("rigs")), &["Scripted<2>", file!()]);
}
