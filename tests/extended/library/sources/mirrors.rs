//! Updates that are completed from the stored rows.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use lovebird::services::NoService;
use lovebird::sources::{Changes, Connector, KeyedChange, SourceError, connect};
use lovebird::tables::{Table, TableClient};
use lovebird_tests::in_memory::{Cluster, until};
use lovebird_tests::services::shop::until_feed;

use super::queue::SOURCE;

type Texts = Table<String, String>;
type Change = KeyedChange<String, String, usize>;

#[derive(Clone)]
enum Edit {
    Put(u32, String),
    /// Moves a row and appends a `+`. So an update that is lost or repeated shows in the value.
    Update {
        from: u32,
        to: u32,
    },
    Delete(u32),
    Truncate,
}

#[derive(Clone, Default)]
struct Journal(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    edits: Vec<Edit>,
    batch_edits: usize,
    /// The update at this position cannot be completed.
    failing: Option<usize>,
    /// The position of the last read.
    after: usize,
}

impl Journal {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    async fn start(&self, nodes: u64, batch_edits: usize) -> Cluster<NoService> {
        self.state().batch_edits = batch_edits;
        let journal = self.clone();
        let source = connect(SOURCE, move || journal.clone()).into_mirror::<Texts>("texts");
        let cluster =
            Cluster::new(nodes, |_| NoService::default()).with_groups("texts", 3, |_| Texts::default());
        cluster.with_source(source).started().await
    }
}

impl State {
    fn change(&self, before: usize) -> Change {
        let fails = self.failing == Some(before);
        let complete = move |text: String| if fails { Err("no room".into()) } else { Ok(text + "+") };
        match self.edits[before].clone() {
            Edit::Put(key, value) => Change::Put { key: key.to_string(), value },
            Edit::Update { from, to } => Change::patch(from.to_string(), to.to_string(), before, complete),
            Edit::Delete(key) => Change::Delete { key: key.to_string() },
            Edit::Truncate => Change::Truncate { before },
        }
    }
}

impl Connector for Journal {
    type Item = Change;
    type Position = usize;

    const REPORTS_END_OF_COPY: bool = true;

    async fn read(&mut self, after: Option<usize>) -> Result<Option<Changes<Change, usize>>, SourceError> {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        let mut state = self.state();
        state.after = after.unwrap_or(0);
        let end = state.edits.len().min(state.after + state.batch_edits);
        Ok(Some(Changes::new((state.after..end).map(|before| state.change(before)).collect(), end)))
    }
}

async fn rows(cluster: &Cluster<NoService>) -> BTreeMap<u32, String> {
    cluster.feeds_delivered().await;
    let rows = TableClient::from(cluster.groups::<Texts>("texts").await).range(..).all().await.unwrap();
    rows.into_iter().map(|row| (row.key.parse().unwrap(), row.value)).collect()
}

/// A reset would repair the table, and so hide a mistake.
async fn assert_commands(cluster: &Cluster<NoService>, count: u64) {
    assert_eq!(until_feed(&cluster.operator(), SOURCE, 0, |_| true).await.cursor, count);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_row_keeps_its_value_across_batches_shards_and_kills() {
    let journal = Journal::default();
    let mut cluster = journal.start(3, 3).await;
    journal.state().edits.extend([Edit::Put(0, "a".into()), Edit::Put(99, "b".into()), Edit::Delete(99)]);
    for from in 0..40 {
        journal.state().edits.extend([Edit::Update { from, to: from }, Edit::Update { from, to: from + 1 }]);
    }
    for position in [20, 50] {
        until("the source reads", || (journal.state().after >= position).then_some(())).await;
        let leader = cluster.leader().await;
        cluster.kill(leader).await;
        cluster.restart(leader).await;
    }
    assert_eq!(rows(&cluster).await, [(40, format!("a{}", "+".repeat(80)))].into());
    assert_commands(&cluster, 3 + 40 * 3).await;
}

#[tokio::test(start_paused = true)]
async fn completed_rows_beyond_the_limit_of_a_batch_continue_in_its_middle() {
    let journal = Journal::default();
    let large = "x".repeat(600 << 10);
    journal.state().edits.push(Edit::Put(0, large.clone()));
    journal.state().edits.extend((0..28).map(|from| Edit::Update { from, to: from + 1 }));
    journal.state().failing = Some(28);
    let cluster = journal.start(1, 100).await;
    until("a new connector begins at the last cut", || (journal.state().after == 28).then_some(())).await;
    journal.state().failing = None;
    assert!(rows(&cluster).await == [(28, large + &"+".repeat(28))].into());
    assert_commands(&cluster, 1 + 28 * 2).await;
}

#[tokio::test(start_paused = true)]
async fn an_update_does_not_come_again_once_a_truncate_has_deleted_its_row() {
    let journal = Journal::default();
    journal.state().edits.push(Edit::Put(1, "a".into()));
    let cluster = journal.start(1, 100).await;
    cluster.feeds_delivered().await;
    let update = |key| Edit::Update { from: key, to: key };
    journal.state().failing = Some(4);
    journal.state().edits.extend([update(1), Edit::Truncate, Edit::Put(2, "b".into()), update(2)]);
    until_feed(&cluster.operator(), SOURCE, 0, |at| at.is_stopped).await;
    journal.state().batch_edits = 1;
    journal.state().failing = None;
    assert_eq!(rows(&cluster).await, [(2, "b+".into())].into());
    assert_commands(&cluster, 4).await;
}

#[tokio::test(start_paused = true)]
async fn a_missing_row_is_named_and_copied_again() {
    let journal = Journal::default();
    journal.state().edits.push(Edit::Put(17, "a".into()));
    let cluster = journal.start(1, 100).await;
    cluster.feeds_delivered().await;
    TableClient::from(cluster.groups::<Texts>("texts").await).delete("17").await.unwrap();
    journal.state().edits.push(Edit::Update { from: 17, to: 17 });
    assert_eq!(rows(&cluster).await, [(17, "a+".into())].into());
    let error = until_feed(&cluster.operator(), SOURCE, 0, |_| true).await.last_error.unwrap();
    assert!(error.contains("has reset itself") && error.contains("17"), "{error}");
}
