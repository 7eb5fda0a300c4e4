//! The clients. They click, change the table, read the job and follow the changelog, and note what they were told.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join4;
use lovebird_core::client::{ClientOptions, GroupClient, LazyGroups};
use lovebird_core::error::ProposeError;
use lovebird_core::ports::runtime;
use lovebird_core::service::Service;
use lovebird_feeds::Topic;
use lovebird_feeds::jobs::JobClient;
use lovebird_feeds::table::{ChangelogError, Outcome, Step, TableClient};

use super::rows::{Reading, Writes};
use super::setup::{CLICKS, JOB, PAGES, Pages, Setup};
use super::tally::{Click, Tally};
use crate::mixed::scene::{Broken, RECOVERY_TIMEOUT, Scene, pause};
use crate::plan::Rng;

/// The address of the first client of a plan.
const ADDRESS: u64 = 101;
const PAGE_COUNT: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Busy,
    /// The clients slow down, which keeps a run cheap.
    Recovery,
    Ending,
}

pub(super) struct Clients<'a> {
    pub(super) scene: &'a Scene,
    pub(super) setup: &'a Setup,
    pub(super) topic: GroupClient<Topic<Click>>,
    pub(super) table: TableClient<String, u64>,
    pub(super) phase: Cell<Phase>,
    /// The acknowledged clicks, by group and log index.
    pub(super) clicks: RefCell<BTreeMap<(u32, u64), Click>>,
    pub(super) writes: RefCell<Writes>,
    pub(super) readings: RefCell<Vec<Reading>>,
    /// The most clicks that any read has seen of each page.
    seen: RefCell<BTreeMap<String, u64>>,
    /// Makes each click and each value unique.
    last_id: Cell<u64>,
}

pub(super) fn groups<S: Service>(scene: &Scene, name: &str) -> LazyGroups<S> {
    let transport = Arc::new(scene.transport(ADDRESS));
    let addresses = scene.addresses();
    LazyGroups::new(name, move |name| {
        let (transport, addresses) = (transport.clone(), addresses.clone());
        Box::pin(
            async move { GroupClient::connect(transport, addresses, &name, ClientOptions::default()).await },
        )
    })
}

fn any_page(rng: &mut Rng) -> String {
    format!("page-{}", rng.below(PAGE_COUNT))
}

/// Writers wait longer than any fault lasts. So they must learn each outcome.
fn if_committed<T>(outcome: Result<T, ProposeError>) -> Result<Option<T>, Broken> {
    match outcome {
        Ok(done) => Ok(Some(done)),
        Err(error @ ProposeError::NotCommitted { .. }) if error.is_retryable() => Ok(None),
        Err(error) => Err(format!("a write fails: {error}").into()),
    }
}

impl<'a> Clients<'a> {
    pub(super) async fn connect(scene: &'a Scene, setup: &'a Setup) -> Result<Self, Broken> {
        let topic = groups(scene, CLICKS).connected().await?.with_timeout(RECOVERY_TIMEOUT);
        let table = groups::<Pages>(scene, PAGES).connected().await?.with_timeout(RECOVERY_TIMEOUT).into();
        let (clicks, writes, readings, seen, last_id) = Default::default();
        let phase = Cell::new(Phase::Recovery);
        Ok(Clients { scene, setup, topic, table, phase, clicks, writes, readings, seen, last_id })
    }

    fn next_id(&self) -> u64 {
        self.last_id.replace(self.last_id.get() + 1) + 1
    }

    /// Returns whether a writer should go on.
    async fn pause(&self, rng: &mut Rng, below_ms: u64) -> bool {
        pause(rng, below_ms * if self.phase.get() == Phase::Busy { 1 } else { 4 }).await;
        self.phase.get() != Phase::Ending
    }

    pub(super) async fn write(&self) -> Result<(), Broken> {
        let rng = |purpose| Rng::new(self.scene.plan.seed, purpose);
        try_join4(self.click(rng(10)), self.click(rng(11)), self.edit(rng(12)), self.edit(rng(13)))
            .await
            .map(drop)
    }

    async fn click(&self, mut rng: Rng) -> Result<(), Broken> {
        loop {
            let pages = (0..rng.between(1, 5)).map(|_| any_page(&mut rng)).collect();
            self.append(pages, &mut rng).await?;
            if !self.pause(&mut rng, 600).await {
                return Ok(());
            }
        }
    }

    async fn append(&self, pages: Vec<String>, rng: &mut Rng) -> Result<(), Broken> {
        let now_ms = runtime::unix_time() / 1_000_000;
        let click_on = |page: String| {
            let time_ms = match rng.below(10) {
                0 => now_ms + rng.below(2000),
                1 | 2 => now_ms - rng.below(4000),
                _ => now_ms - rng.below(300),
            };
            Click { id: self.next_id(), row_version: self.writes.borrow().version(&page), page, time_ms }
        };
        let batch: Vec<_> = pages.into_iter().map(click_on).collect();
        for (outcome, click) in self.topic.propose_all(&batch).await.into_iter().zip(batch) {
            if let Some(committed) = if_committed(outcome)? {
                let place = (self.topic.number_of(click.page.as_bytes()), committed.index);
                if let Some(other) = self.clicks.borrow_mut().insert(place, click) {
                    return Err(format!("another click has got the record {place:?} of {other:?}").into());
                }
            }
        }
        Ok(())
    }

    /// Prefers one page, and pauses between its read and its write, so that the two editors collide.
    async fn edit(&self, mut rng: Rng) -> Result<(), Broken> {
        loop {
            let page = if rng.once_in(3) { "page-0".to_owned() } else { any_page(&mut rng) };
            let second = any_page(&mut rng);
            let (old, new) = (self.table.get(&page).await?, (!rng.once_in(5)).then(|| self.next_id()));
            let goes_on = self.pause(&mut rng, 800).await;
            let index = match old {
                // Moves the value in one step.
                Some(value)
                    if new.is_none() && self.table.group_of(&page) == self.table.group_of(&second) =>
                {
                    let step = Step::new()
                        .if_value(&page, &value)
                        .if_absent(&second)
                        .delete(&page)
                        .put(&second, &value);
                    let done =
                        if_committed(self.table.apply(step).await)?.filter(|it| it.reply == Outcome::Done);
                    done.map(|done| done.index)
                        .inspect(|index| self.writes.borrow_mut().note(&second, *index, None, old))
                }
                None if new.is_none() => continue,
                _ => if_committed(self.table.compare_and_set(&page, old.as_ref(), new.as_ref()).await)?
                    .flatten(),
            };
            self.scene.checker.tally(if index.is_some() {
                "steps of the table"
            } else {
                "conflicts in the table"
            });
            if let Some(index) = index {
                self.writes.borrow_mut().note(&page, index, old, new);
                // This click races with its row.
                self.append(vec![page], &mut rng).await?;
            }
            if !goes_on {
                return Ok(());
            }
        }
    }

    /// Each reader has its own idea of the live version. Reader 1 is slower, so it misses some switches.
    pub(super) async fn read(&self, number: u64) -> Result<(), Broken> {
        let job = JobClient::<Tally>::new(groups(self.scene, JOB).with_timeout(Duration::from_secs(2)));
        let mut rng = Rng::new(self.scene.plan.seed, 20 + number);
        loop {
            self.pause(&mut rng, 200 + 600 * number).await;
            let (page, mut before) = (any_page(&mut rng), self.seen.borrow().clone());
            let answers = if rng.coin_flip() {
                job.query_all(page).await
            } else {
                before.retain(|other, _| *other == page);
                job.query(page).await.map(|answer| vec![answer])
            };
            let counts: BTreeMap<_, _> = match answers {
                Ok(answers) => {
                    answers.into_iter().flatten().filter(|(key, _)| key.starts_with("page")).collect()
                }
                Err(error) if error.is_retryable() => continue,
                Err(error) => return Err(format!("a read of the job fails for good: {error}").into()),
            };
            if let Some((page, count)) = before.iter().find(|(page, count)| counts.get(*page) < Some(count)) {
                return Err(
                    format!("a read has seen {count} clicks of {page}, and a later one {counts:?}").into()
                );
            }
            self.scene.checker.tally("reads of the job");
            for (page, count) in counts {
                self.seen
                    .borrow_mut()
                    .entry(page)
                    .and_modify(|seen| *seen = count.max(*seen))
                    .or_insert(count);
            }
        }
    }

    /// Follows the changelog. Often continues from its bookmark, and sometimes begins again.
    pub(super) async fn follow(&self, number: u64) -> Result<(), Broken> {
        let (mut rng, checker) = (Rng::new(self.scene.plan.seed, 30 + number), &self.scene.checker);
        pause(&mut rng, 8000).await;
        loop {
            let (mut changelog, own) = (self.table.changes(), self.readings.borrow().len());
            self.readings.borrow_mut().push(Reading::after(&self.writes.borrow()));
            checker.tally("readers of the changelog");
            while !rng.once_in(30) {
                match changelog.next().await {
                    Ok(changes) => self.readings.borrow_mut()[own].take(changes, changelog.is_caught_up()),
                    Err(ChangelogError::Purged) => break,
                    Err(ChangelogError::Query(error)) if error.is_retryable() => {}
                    Err(error) => return Err(format!("the changelog fails: {error}").into()),
                }
                pause(&mut rng, 400).await;
                if rng.once_in(8) {
                    changelog = self.table.changes_after(changelog.bookmark());
                }
            }
            self.readings.borrow_mut()[own].is_abandoned = true;
        }
    }
}
