//! Topics and a table. A job joins clicks with their users' countries, and counts them by the minute. A link copies
//! the counts into a table.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird::check::{Groups, Rng, Sender, Workload};
use lovebird::feeds::{Feed, commands};
use lovebird::jobs::{JobVersion, Join, Windows};
use lovebird::tables::{Change, Query, Step, Table, changes};
use lovebird::topics::Topic;
use lovebird::{Context, Keyed, StateMachine};
use serde::{Deserialize, Serialize};

type Texts = Table<String, String>;

const MINUTE: Duration = Duration::from_secs(60);
const USERS: [&str; 4] = ["ada", "bob", "cyd", "dan"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    None,
    /// The job expects that no click is late.
    LatePanic,
    /// The job reports a late click with an event of another type than its output has.
    OtherEventType,
    /// The job's snapshot has the windows, but not the rows of the join.
    ForgottenJoin,
    /// The job ignores the deletes of the table.
    IgnoredDelete,
    /// The link gives each row a random key.
    RandomKey,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Click {
    user: String,
    time: SystemTime,
}

#[derive(Serialize, Deserialize)]
enum Input {
    Click(Click),
    Country(Change<String, String>),
}

#[derive(Serialize, Deserialize)]
struct Count {
    country: String,
    time: SystemTime,
    clicks: usize,
}

impl Keyed for Click {
    fn key(&self) -> &[u8] {
        self.user.as_bytes()
    }
}

impl Keyed for Input {
    fn key(&self) -> &[u8] {
        match self {
            Input::Click(click) => click.key(),
            Input::Country(change) => change.key.as_bytes(),
        }
    }
}

impl Keyed for Count {
    fn key(&self) -> &[u8] {
        self.country.as_bytes()
    }
}

struct Counter {
    mistake: Mistake,
    countries: Join<String, String>,
    windows: Windows<String, usize>,
}

impl Counter {
    fn count(&mut self, context: &Context, Click { user, time }: Click) {
        let country = self.countries.get(&user).cloned().unwrap_or_default();
        let added = self.windows.add(context, time, country.clone(), |clicks| *clicks += 1);
        match self.mistake {
            Mistake::LatePanic => added.expect("clicks arrive in order"),
            _ if added.is_ok() => {}
            Mistake::OtherEventType => context.emit(&format!("a click of {user} is late")),
            _ => context.emit(&Count { country, time, clicks: 1 }),
        }
    }
}

impl StateMachine for Counter {
    type Command = Input;
    type Reply = ();
    type Query = ();
    /// The clicks in open windows.
    type Answer = usize;
    type Snapshot = (Windows<String, usize>, Join<String, String>);

    fn apply(&mut self, context: &Context, input: Input) {
        match input {
            Input::Click(click) => self.count(context, click),
            Input::Country(change) if change.value.is_none() && self.mistake == Mistake::IgnoredDelete => {}
            Input::Country(change) => self.countries.update(change),
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.windows.next_close()
    }

    fn wake(&mut self, context: &Context) {
        for (window, country, clicks) in self.windows.close(context) {
            context.emit(&Count { country, time: window.end, clicks });
        }
    }

    fn query(&self, _: &Context, (): ()) -> usize {
        self.windows.iter().map(|(_, _, clicks)| clicks).sum()
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        match self.mistake {
            Mistake::ForgottenJoin => (self.windows.clone(), Join::default()),
            _ => (self.windows.clone(), self.countries.clone()),
        }
    }

    fn restore(&mut self, _version: u32, (windows, countries): Self::Snapshot) {
        self.windows = windows;
        self.countries = countries;
    }
}

fn job(mistake: Mistake) -> JobVersion<Counter> {
    let make = move || Counter { mistake, countries: Join::default(), windows: Windows::tumbling(MINUTE) };
    JobVersion::new("counter", 1, 2, make)
        .stream(commands::<Topic<Click>>("clicks"), |click| click.time, |click| Some(Input::Click(click)))
        .table(changes::<Texts>("countries"), |change| Some(Input::Country(change)))
        .lateness(Duration::from_secs(10))
        .output_to::<Count>("counts")
}

fn archive(mistake: Mistake) -> Feed {
    commands::<Topic<Count>>("counts").link::<Texts, _>("to-archive", "archive", move |count| {
        let id = match mistake {
            Mistake::RandomKey => crate::system_random(),
            _ => count.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
        };
        Some(Step::new().put(&format!("{}-{id}", count.country), &count.clicks.to_string()))
    })
}

pub(crate) fn workload(mistake: Mistake) -> Workload<Topic<Click>> {
    Workload::groups("clicks", 2, |_| Topic::default())
        .commands_with(click)
        .and(Workload::groups("countries", 1, |_| Texts::default()).commands(move_user))
        .and(Workload::job(job(mistake)))
        .and(Workload::groups("counts", 1, |_| Topic::<Count>::default()))
        .and(Workload::groups("archive", 2, |_| Texts::default()))
        .feed(archive(mistake))
        .when_idle(each_click_counts_once)
        .when_idle(join_has_the_users_of_the_table)
}

fn click(sender: &Sender<'_, Topic<Click>>, rng: &mut Rng) -> Click {
    // Some phones were offline for a while.
    let delay = if rng.once_in(10) { rng.below(300) } else { rng.below(3) };
    Click { user: rng.one_of(&USERS).to_string(), time: sender.time() - Duration::from_secs(delay) }
}

fn move_user(rng: &mut Rng) -> Step<String, String> {
    let user = *rng.one_of(&USERS);
    match rng.one_of(&[Some("Peru"), Some("Mali"), Some("Laos"), None]) {
        Some(country) => Step::new().put(user, &country.to_string()),
        None => Step::new().delete(user),
    }
}

fn each_click_counts_once(clicks: &Groups<'_, Topic<Click>>) {
    let counts = clicks.of::<Topic<Count>>("counts").records().filter_map(|record| record.command());
    let closed: usize = counts.map(|count| count.clicks).sum();
    let open: usize = clicks.of::<Counter>("counter.v1").iter().map(|group| group.query(())).sum();
    assert_eq!(closed + open, clicks.records().count(), "the counts do not add up");
}

fn join_has_the_users_of_the_table(clicks: &Groups<'_, Topic<Click>>) {
    let answers = clicks.of::<Texts>("countries").iter().map(|group| group.query(Query::range(.., u32::MAX)));
    let rows = answers.flat_map(|answer| answer.rows().expect("the rows are texts"));
    let users: BTreeSet<String> = rows.map(|row| row.key).collect();
    for user in USERS {
        let is_joined = clicks
            .of::<Counter>("counter.v1")
            .iter()
            .any(|group| group.state().countries.get(user).is_some());
        assert_eq!(is_joined, users.contains(user), "the join and the table disagree about {user}");
    }
}
