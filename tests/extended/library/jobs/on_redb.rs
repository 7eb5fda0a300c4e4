//! The job of `counts`, with its state in redb.

use std::time::{Duration, SystemTime};

use lovebird::feeds::commands;
use lovebird::jobs::{DiskJob, DiskJoin, JobVersion, Late};
use lovebird::store::Result;
use lovebird::tables::changes;
use lovebird::topics::Topic;
use lovebird::{Context, DiskStateMachine};
use lovebird_redb::redb::{ReadableTable, TableDefinition};
use lovebird_redb::{RedbStore, Transaction, View};
use lovebird_tests::in_memory::restart_all;

use super::on_disk::{follows_its_table_into_more_groups, inputs};
use lovebird_tests::services::counts::*;

struct RedbCounts;

const OWNERS: DiskJoin<String, u64> = DiskJoin::new("owners");

/// The count of each open window, by its end and its page.
const OPEN: TableDefinition<(u64, String), u64> = TableDefinition::new("open");

impl DiskStateMachine for RedbCounts {
    type Store = RedbStore;
    type Command = Input;
    type Reply = ();
    type Query = String;
    type Answer = Option<u64>;

    fn migrate(&self, db: &mut Transaction, _: u32) -> Result<()> {
        db.open_table(OPEN)?;
        Ok(())
    }

    fn apply(&self, db: &mut Transaction, context: &Context, input: Input) -> Result<()> {
        let Click { page, second } = match input {
            Input::Owner(change) => return OWNERS.update(db, change),
            Input::Click(click) => click,
        };
        let end = (second / 60 + 1) * 60;
        if Late::check(context, at(end)).is_err() {
            context.emit(&(1_u32, Output::Late { second }));
            return Ok(());
        }
        context.emit(&(1_u32, Output::Seen { second, owner: OWNERS.get(db, &page)? }));
        let mut open = db.open_table(OPEN)?;
        let count = open.get((end, page.clone()))?.map_or(0, |count| count.value());
        open.insert((end, page), count + 1)?;
        Ok(())
    }

    fn next_wake(&self, db: &Transaction) -> Result<Option<SystemTime>> {
        Ok(db.open_table(OPEN)?.first()?.map(|(key, _)| at(key.value().0)))
    }

    fn wake(&self, db: &mut Transaction, context: &Context) -> Result<()> {
        let mut open = db.open_table(OPEN)?;
        let (key, count) = open.pop_first()?.expect("a window is due");
        let (end, page) = key.value();
        context.emit(&(1_u32, Output::Closed { minute: end / 60 - 1, page, count: count.value() }));
        Ok(())
    }

    fn query(&self, db: &View, _: &Context, page: String) -> Result<Option<u64>> {
        OWNERS.get(db, &page)
    }
}

fn on_redb(outside: &Outside) -> JobVersion<DiskJob<RedbCounts>> {
    JobVersion::on_disk("counts", 1, 1, || RedbCounts)
        .lateness(Duration::from_secs(10))
        .idle_after(Duration::MAX)
        .stream(commands::<Topic<Click>>("clicks"), |click| at(click.second), |click| [Input::Click(click)])
        .table(changes::<Owners>("owners"), |change| [Input::Owner(change)])
        .output("out", |name, events| events.exactly_once(name, outside.clone()))
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_timers_the_watermark_and_the_join_survive_kills() {
    let outside = Outside::default();
    let mut site = Site::start_with(3, |cluster| cluster.with_job(on_redb(&outside))).await;
    site.owners.put("home", &7).await.unwrap();
    site.write(0, &[1, 2, 80]).await;
    site.process(1, &[81]).await;
    assert_eq!(outside.closed(), [(0, 2)]);

    restart_all(&mut site.cluster).await;
    site.process(0, &[3, 130]).await;
    assert_eq!(outside.late(), [3]);
    assert_eq!(outside.closed(), [(0, 2)], "the other group holds the watermark back");
    site.process(1, &[131]).await;
    assert_eq!(outside.closed(), [(0, 2), (1, 2)]);
    assert_eq!(site.cluster.job::<DiskJob<RedbCounts>>("counts").query("home".into()).await, Ok(Some(7)));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_job_on_redb_follows_its_table_into_more_groups() {
    follows_its_table_into_more_groups(|outside, groups| inputs(groups).job(on_redb(outside))).await;
}
