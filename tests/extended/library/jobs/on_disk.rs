//! The job of `counts`, with its state in SQLite.

use std::time::{Duration, SystemTime};

use lovebird::check::Workload;
use lovebird::feeds::commands;
use lovebird::jobs::{DiskJob, DiskJoin, JobOperator, JobVersion, Late};
use lovebird::services::NoService;
use lovebird::store::Result;
use lovebird::tables::{TableClient, changes};
use lovebird::topics::{Retention, Topic};
use lovebird::{Context, DiskStateMachine, NodeBuilder};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use lovebird_tests::in_memory::{restart_all, until};

use crate::reshapes::site as reshapes;
use lovebird_tests::services::counts::*;
use lovebird_tests::services::replacement::replace_a_job;

pub struct SqlCounts(u32);

const OWNERS: DiskJoin<String, u64> = DiskJoin::new("owners");

impl DiskStateMachine for SqlCounts {
    type Store = SqliteStore;
    type Command = Input;
    type Reply = ();
    type Query = String;
    type Answer = (u32, u64);

    fn migrate(&self, db: &mut Transaction, _: u32) -> Result<()> {
        Ok(db.execute_batch("CREATE TABLE entries (page); CREATE TABLE open (ends, page)")?)
    }

    fn apply(&self, db: &mut Transaction, context: &Context, input: Input) -> Result<()> {
        let Click { page, second } = match input {
            Input::Owner(change) => return OWNERS.update(db, change),
            Input::Click(click) => click,
        };
        if page == "rolls back" {
            db.roll_back();
            return Ok(());
        }
        db.execute("INSERT INTO entries VALUES (?1)", [&page])?;
        let end = (second / 60 + 1) * 60;
        if Late::check(context, at(end)).is_err() {
            context.emit(&(self.0, Output::Late { second }));
            return Ok(());
        }
        db.execute("INSERT INTO open VALUES (?1, ?2)", (end as u32, &page))?;
        context.emit(&(self.0, Output::Seen { second, owner: OWNERS.get(db, &page)? }));
        Ok(())
    }

    fn next_wake(&self, db: &Transaction) -> Result<Option<SystemTime>> {
        let end: Option<u32> = db.query_row("SELECT min(ends) FROM open", [], |row| row.get(0))?;
        Ok(end.map(|end| at(end.into())))
    }

    fn wake(&self, db: &mut Transaction, context: &Context) -> Result<()> {
        let now: u32 = db.query_row("SELECT unixepoch()", [], |row| row.get(0))?;
        assert!(context.time().duration_since(at(now.into()))? < Duration::from_secs(1));
        let first = "SELECT ends, page, count(*) FROM open GROUP BY 1, 2 ORDER BY 1, 2";
        let (end, page, count): (u32, String, u32) = db.query_row(first, [], |row| row.try_into())?;
        db.execute("DELETE FROM open WHERE ends = ?1 AND page = ?2", (end, &page))?;
        context
            .emit(&(self.0, Output::Closed { minute: u64::from(end) / 60 - 1, page, count: count.into() }));
        Ok(())
    }

    fn query(&self, db: &View, _: &Context, page: String) -> Result<(u32, u64)> {
        let count: u32 =
            db.query_row("SELECT count(*) FROM entries WHERE page = ?1", [page], |row| row.get(0))?;
        Ok((self.0, count.into()))
    }
}

fn on_disk(outside: &Outside, version: u32, groups: u32) -> JobVersion<DiskJob<SqlCounts>> {
    JobVersion::on_disk("counts", version, groups, move || SqlCounts(version))
        .lateness(Duration::from_secs(10))
        .idle_after(Duration::MAX)
        .stream(commands::<Topic<Click>>("clicks"), |click| at(click.second), |click| [Input::Click(click)])
        .table(changes::<Owners>("owners"), |change| [Input::Owner(change)])
        .output("out", |name, events| events.exactly_once(name, outside.clone()))
}

pub fn inputs(owner_groups: u32) -> NodeBuilder<NoService> {
    NodeBuilder::only_groups().topic::<Click>("clicks", 1, Retention::forever()).groups(
        "owners",
        owner_groups,
        |_| Owners::default(),
    )
}

pub fn program(outside: &Outside, owner_groups: u32) -> NodeBuilder<NoService> {
    inputs(owner_groups).job(on_disk(outside, 1, 1))
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_version_on_disk_reprocesses_takes_over_survives_kills_and_gives_back() {
    let outside = Outside::default();
    let mut site =
        Site::start_with(3, |it| it.with_job(outside.version(1, 1)).with_job(on_disk(&outside, 2, 2))).await;
    let operator = site.cluster.operator();
    let jobs = JobOperator::new(&operator);
    site.owners.put("home", &7).await.unwrap();
    site.write(0, &[1, 2, 80]).await;
    site.process(1, &[81]).await;
    jobs.reprocess("counts", 2).await.unwrap();
    assert!(jobs.compare("counts", 2, "home").await.unwrap().other.contains(&"(2, 4)".to_owned()));
    jobs.switch("counts", 2).await.unwrap();

    site.write(0, &[82, 3]).await;
    restart_all(&mut site.cluster).await;
    site.process(0, &[130]).await;
    site.owners.delete("home").await.unwrap();
    site.process(1, &[131]).await;
    assert_eq!(site.cluster.job::<DiskJob<SqlCounts>>("counts").query("home".into()).await, Ok((2, 8)));

    jobs.switch("counts", 1).await.unwrap();
    site.write(0, &[200]).await;
    site.process(1, &[201]).await;
    assert_eq!(outside.closed(), [(0, 2), (1, 3), (2, 2)]);
    assert_eq!(outside.seen()[4..7], [(82, Some(7)), (130, Some(7)), (131, None)]);
    assert_eq!((outside.late(), outside.senders()), (vec![3], vec![1, 2, 1]));
}

#[tokio::test(start_paused = true)]
async fn idle_sources_close_a_window_on_disk() {
    let outside = Outside::default();
    let version = on_disk(&outside, 1, 1).lateness(Duration::ZERO).idle_after(Duration::from_secs(1));
    let site = Site::start_with(1, |cluster| cluster.with_job(version)).await;
    site.write(0, &[55]).await;
    assert_eq!(until("the window closes", || outside.closed().pop()).await, (0, 1));
}

#[test]
fn the_plain_check_runs_a_job_on_disk_and_explains_a_rollback() {
    let check = |page: &'static str| {
        let mut clicks = 0;
        let job = Workload::job_on_disk(on_disk(&Outside::default(), 1, 1)).invariant(move |step| {
            clicks += step.inputs().len() as u64;
            assert_eq!(step.query(page.to_owned()), (1, clicks));
        });
        Workload::groups("clicks", 1, |_| Topic::<Click>::default())
            .commands(move |rng| click(page, rng.below(300)))
            .and(Workload::groups("owners", 1, |_| Owners::default()))
            .and(job)
            .command_count(30)
            .try_check()
    };
    check("home").unwrap();
    assert!(check("rolls back").unwrap_err().to_string().contains("use `atomically`"));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_job_on_disk_follows_its_table_into_more_groups() {
    follows_its_table_into_more_groups(program).await;
}

pub async fn follows_its_table_into_more_groups(program: fn(&Outside, u32) -> NodeBuilder<NoService>) {
    let outside = Outside::default();
    let site = reshapes::Site::new(program(&outside, 1), 3).await;
    let own_and_click = async |site: &reshapes::Site<NoService>, number: u64| {
        let page = number.to_string();
        TableClient::from(site.groups::<Owners>("owners").await).put(&page, &number).await.unwrap();
        site.groups::<Topic<Click>>("clicks").await.propose(click(&page, number)).await.unwrap();
    };
    own_and_click(&site, 0).await;
    let site = site.reshape(program(&outside, 2)).await;
    for number in 1..8 {
        own_and_click(&site, number).await;
    }
    site.groups::<Topic<Click>>("clicks").await.propose(click("0", 100)).await.unwrap();
    reshapes::becomes(vec![(0, 1); 8], async || outside.closed()).await;
    let expected = (0..8).map(|number| (number, Some(number))).chain([(100, Some(0))]);
    assert_eq!(outside.seen(), Vec::from_iter(expected));
    site.stop().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_second_job_on_disk_corrects_the_past_and_the_old_one_is_deleted() {
    replace_a_job(3, |job, groups| {
        JobVersion::on_disk(job, 1, groups, || SqlCounts(1)).idle_after(Duration::MAX)
    })
    .await;
}
