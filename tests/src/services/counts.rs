//! A job that joins clicks with the owners of their pages, and counts them by minute.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::in_memory::Cluster;
use lovebird::feeds::{Batch, Cursor, Sink, SinkError, SourceId, commands};
use lovebird::jobs::{JobVersion, Join, Windows};
use lovebird::services::NoService;
use lovebird::tables::{Change, Table, TableClient, changes};
use lovebird::topics::{Retention, Topic};
use lovebird::{Context, GroupClient, Keyed, StateMachine};
use serde::{Deserialize, Serialize};

pub type Owners = Table<String, u64>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Click {
    pub page: String,
    pub second: u64,
}

#[derive(Serialize, Deserialize)]
pub enum Input {
    Click(Click),
    Owner(Change<String, u64>),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Output {
    Seen { second: u64, owner: Option<u64> },
    Late { second: u64 },
    Closed { minute: u64, page: String, count: u64 },
}

/// Its answer is its version, and the number of a page's clicks. Each event comes with the version, too.
#[derive(Clone, Serialize, Deserialize)]
pub struct Counts {
    version: u32,
    owners: Join<String, u64>,
    minutes: Windows<String, u64>,
    totals: BTreeMap<String, u64>,
}

pub fn at(second: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(second)
}

pub fn click(page: &str, second: u64) -> Click {
    Click { page: page.to_owned(), second }
}

impl Keyed for Click {
    fn key(&self) -> &[u8] {
        self.page.as_bytes()
    }
}

impl Keyed for Input {
    fn key(&self) -> &[u8] {
        match self {
            Input::Click(click) => click.key(),
            Input::Owner(change) => change.key.as_bytes(),
        }
    }
}

impl StateMachine for Counts {
    type Command = Input;
    type Reply = ();
    type Query = String;
    type Answer = (u32, u64);
    type Snapshot = Counts;

    fn apply(&mut self, context: &Context, input: Input) {
        let Click { page, second } = match input {
            Input::Owner(change) => return self.owners.update(change),
            Input::Click(click) => click,
        };
        assert_ne!(page, format!("breaks version {}", self.version));
        *self.totals.entry(page.clone()).or_default() += 1;
        let owner = self.owners.get(&page).copied();
        let added = self.minutes.add(context, at(second), page, |count| *count += 1);
        context.emit(&(
            self.version,
            added.map_or(Output::Late { second }, |()| Output::Seen { second, owner }),
        ));
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.minutes.next_close()
    }

    fn wake(&mut self, context: &Context) {
        for (window, page, count) in self.minutes.close(context) {
            let minute = window.start.duration_since(UNIX_EPOCH).unwrap().as_secs() / 60;
            context.emit(&(self.version, Output::Closed { minute, page, count }));
        }
    }

    fn query(&self, _: &Context, page: String) -> (u32, u64) {
        (self.version, self.totals.get(&page).copied().unwrap_or(0))
    }

    fn snapshot(&self, _: u32) -> Counts {
        self.clone()
    }

    fn restore(&mut self, _: u32, state: Counts) {
        *self = state;
    }
}

/// The output of all versions, in the order of its arrival.
#[derive(Clone, Default)]
pub struct Outside(Arc<Mutex<Received>>);

#[derive(Default)]
struct Received {
    cursors: BTreeMap<SourceId, Cursor>,
    outputs: Vec<(u32, Output)>,
}

impl Sink<(u32, Output)> for Outside {
    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        Ok(self.0.lock().unwrap().cursors.get(source).copied())
    }

    async fn deliver(&self, batch: Batch<(u32, Output)>) -> Result<(), SinkError> {
        let mut received = self.0.lock().unwrap();
        batch.follows(received.cursors.get(&batch.source).copied())?;
        received.outputs.extend(batch.items.into_iter().map(|(_, item)| item));
        received.cursors.insert(batch.source, batch.cursor);
        Ok(())
    }
}

impl Outside {
    fn sorted<T: Ord>(&self, pick: impl Fn(&Output) -> Option<T>) -> Vec<T> {
        let mut picked: Vec<T> =
            self.0.lock().unwrap().outputs.iter().filter_map(|(_, output)| pick(output)).collect();
        picked.sort();
        picked
    }

    pub fn seen(&self) -> Vec<(u64, Option<u64>)> {
        self.sorted(
            |output| if let Output::Seen { second, owner } = output { Some((*second, *owner)) } else { None },
        )
    }

    pub fn late(&self) -> Vec<u64> {
        self.sorted(|output| if let Output::Late { second } = output { Some(*second) } else { None })
    }

    /// The minutes and their counts.
    pub fn closed(&self) -> Vec<(u64, u64)> {
        self.sorted(|output| {
            if let Output::Closed { minute, count, .. } = output { Some((*minute, *count)) } else { None }
        })
    }

    /// The versions that have sent, one after the other.
    pub fn senders(&self) -> Vec<u32> {
        let mut versions: Vec<u32> =
            self.0.lock().unwrap().outputs.iter().map(|(version, _)| *version).collect();
        versions.dedup();
        versions
    }

    /// A version with this output. It allows ten seconds of lateness, and no source is ever idle.
    pub fn version(&self, version: u32, groups: u32) -> JobVersion<Counts> {
        without_output(version, groups).output("out", |name, events| events.exactly_once(name, self.clone()))
    }
}

pub fn without_inputs(version: u32, groups: u32) -> JobVersion<Counts> {
    named("counts", version, groups)
}

/// A version without inputs and outputs.
pub fn named(job: &str, version: u32, groups: u32) -> JobVersion<Counts> {
    let minutes = Windows::tumbling(Duration::from_secs(60));
    let counts = Counts { version, owners: Join::default(), minutes, totals: BTreeMap::new() };
    JobVersion::new(job, version, groups, move || counts.clone())
        .lateness(Duration::from_secs(10))
        .idle_after(Duration::MAX)
}

pub fn without_output(version: u32, groups: u32) -> JobVersion<Counts> {
    without_inputs(version, groups)
        .stream(commands::<Topic<Click>>("clicks"), |click| at(click.second), |click| [Input::Click(click)])
        .table(changes::<Owners>("owners"), |change| [Input::Owner(change)])
}

pub struct Site {
    pub cluster: Cluster<NoService>,
    /// Has two groups.
    pub clicks: GroupClient<Topic<Click>>,
    pub owners: TableClient<String, u64>,
}

impl Site {
    pub async fn start(nodes: u64, versions: impl IntoIterator<Item = JobVersion<Counts>>) -> Site {
        Site::start_with(nodes, |cluster| versions.into_iter().fold(cluster, Cluster::with_job)).await
    }

    pub async fn start_with(
        nodes: u64,
        add_jobs: impl FnOnce(Cluster<NoService>) -> Cluster<NoService>,
    ) -> Site {
        let options = lovebird::settings::Config {
            snapshot_records: 50,
            keep_records: 2,
            ..lovebird::testing::quick()
        };
        let cluster = Cluster::new(nodes, |_| NoService::default())
            .with_config(options)
            .with_topic::<Click>("clicks", 2, Retention::forever())
            .with_groups("owners", 1, |_| Owners::default());
        let cluster = add_jobs(cluster).started().await;
        Site {
            clicks: cluster.groups("clicks").await,
            owners: cluster.groups::<Owners>("owners").await.into(),
            cluster,
        }
    }

    /// Writes clicks on the page `home` into one group of the topic.
    pub async fn write(&self, group: u32, seconds: &[u64]) {
        for second in seconds {
            self.clicks.group(group).propose(click("home", *second)).await.unwrap();
        }
    }

    /// The same, and waits for the output.
    pub async fn process(&self, group: u32, seconds: &[u64]) {
        self.write(group, seconds).await;
        self.cluster.feeds_delivered().await;
    }

    pub async fn home(&self) -> (u32, u64) {
        self.cluster.job::<Counts>("counts").query("home".into()).await.unwrap()
    }
}
