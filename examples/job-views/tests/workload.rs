//! The plain check of the job, with its topics and its table. It finds the bug of version 1.

#[path = "../src/counts.rs"]
mod counts;
#[allow(dead_code)]
#[path = "../src/model.rs"]
mod model;

use lovebird::check::{Groups, Rng, Sender, Workload};
use lovebird::tables::Step;
use lovebird::topics::Topic;

use counts::{Counts, Hour};
use model::{Member, Members, View, Views, unix_seconds};

const MEMBERS: [&str; 3] = ["ada", "bob", "cy"];
const POSTINGS: [u32; 2] = [1, 2];

#[test]
fn version_2_counts_each_view_once() {
    workload(2).check();
}

#[test]
fn version_1_loses_the_view_of_a_member_without_a_profile() {
    let failure = workload(1).try_check().unwrap_err();
    assert!(failure.to_string().contains("each view must count once"), "{failure}");
    assert_eq!(failure.commands(), 1, "{failure}");
}

fn workload(version: u32) -> Workload<Views> {
    Workload::groups("views", 2, |_| Views::default())
        .commands_with(view)
        .and(Workload::groups("members", 2, |_| Members::default()).commands(edit_profile))
        .and(Workload::job(counts::version(version)))
        .and(Workload::groups("hours", 1, |_| Topic::<Hour>::default()))
        .when_idle(move |views| {
            let counted: u64 = POSTINGS.iter().map(|posting| counted(views, version, *posting)).sum();
            assert_eq!(counted, views.records().count() as u64, "each view must count once");
        })
}

fn view(sender: &Sender<'_, Views>, rng: &mut Rng) -> View {
    View {
        id: String::new(),
        member: rng.one_of(&MEMBERS).to_string(),
        posting: *rng.one_of(&POSTINGS),
        time: unix_seconds(sender.time()) - rng.one_of(&[0, 1, 60, 7_200]),
    }
}

fn edit_profile(rng: &mut Rng) -> Step<String, Member> {
    let name = *rng.one_of(&MEMBERS);
    let industry = rng.one_of(&["software", "finance"]).to_string();
    if rng.once_in(4) { Step::new().delete(name) } else { Step::new().put(name, &Member { industry }) }
}

/// The views of a posting in closed hours, in open hours, and those that came late.
fn counted(views: &Groups<'_, Views>, version: u32, posting: u32) -> u64 {
    let job = views.of::<Counts>(&format!("counts.v{version}")).iter().next().unwrap();
    let mut report = job.query(posting);
    let closed = views.of::<Topic<Hour>>("hours").records().filter_map(|record| record.command());
    report.hours.extend(closed.filter(|hour| hour.posting == posting).map(|hour| (hour.start, hour.views)));
    report.late + report.hours.values().flat_map(|views| views.values()).sum::<u64>()
}
