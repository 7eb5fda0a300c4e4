//! The end of a run: collects what the cluster and the sinks have, and passes it to the checks.

use std::collections::BTreeMap;

use lovebird_core::client::Client;
use lovebird_core::client::subscription::{Event, Logged};
use lovebird_core::format::codec::Data;
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;
use lovebird_feeds::jobs::{JobClient, JobOperator, Stage};
use lovebird_feeds::table::TableClient;
use lovebird_feeds::{FeedOperator, Topic};

use super::clients::{Clients, groups};
use super::model::Model;
use super::rows::Reading;
use super::setup::{JOB, Pages, REPORTS};
use super::source::IMPORTS;
use super::table_source::{COPIES, TABLE_SOURCE};
use super::tally::{Output, Tally};
use crate::lock;
use crate::mixed::scene::{Broken, RECOVERY_TIMEOUT, until};
use crate::plan::FIRST_NAMED_GROUP;

/// The writers must have ended. Returns what the output has covered.
pub(super) async fn check(clients: &Clients<'_>) -> Result<Vec<&'static str>, Broken> {
    let Clients { scene, setup, .. } = clients;
    scene.checker.note("the writers have ended");
    until(async || scene.whole_members()).await?;
    let (rows, writes) = (clients.table.range(..).page_rows(3).all().await?, clients.writes.borrow().clone());
    writes.check_table(&rows)?;
    let model = read_clicks(clients).await?;
    until(async || {
        let mut mirror = Reading::default();
        setup.mirror.read_all(|groups| mirror.take(groups.flatten().cloned().collect(), false));
        writes.check_reading(&mirror).map_err(|wrong| format!("the mirror {wrong}"))?;
        let read = clients.readings.borrow().iter().try_for_each(|reading| writes.check_reading(reading));
        read.map_err(|wrong| format!("a reader of the changelog {wrong}"))?;
        check_disks(clients)?;
        check_versions(clients).await
    })
    .await?;
    until(async || check_imports(clients).await).await?;
    until(async || check_copies(clients).await).await?;
    let reports = groups::<Topic<Output>>(scene, REPORTS);
    // Missing output may still come. Wrong output ends the wait.
    until(async || {
        let outputs = if setup.shape.has_reports {
            let records = records(reports.connected().await?.group(0)).await?;
            records.into_iter().map(|record| record.command).collect()
        } else {
            lock(&setup.arrived).clone()
        };
        match model.check(&outputs, &writes) {
            Ok(checked) => checked.if_complete().map(Ok),
            Err(wrong) => Ok(Err(wrong)),
        }
    })
    .await?
}

/// All records of a group, which must begin at 1.
async fn records<T: Data>(group: Client<Topic<T>>) -> Result<Vec<Logged<T>>, Broken> {
    let (mut log, mut records) = (group.subscribe_from_oldest(), Vec::new());
    for index in 1..=group.query((), Read::Linearizable).await?.answer {
        match runtime::timeout(RECOVERY_TIMEOUT, log.next()).await.ok().transpose()? {
            Some(Event::Record(record)) if record.index == index => records.push(record),
            _ => return Err(format!("a topic no longer has record {index}").into()),
        }
    }
    Ok(records)
}

async fn check_imports(clients: &Clients<'_>) -> Result<(), Broken> {
    let topic = groups::<Topic<String>>(clients.scene, IMPORTS).connected().await?;
    let mut numbers = Vec::new();
    for group in 0..topic.count() {
        let log = records(topic.group(group)).await?;
        numbers.push(log.iter().map(|record| record.command.parse()).collect::<Result<_, _>>()?);
    }
    clients.setup.numbers.close_and_check(&numbers)?;
    if numbers.iter().all(|group| !group.is_empty()) {
        clients.scene.checker.tally("checks of a source's topic");
    }
    Ok(())
}

async fn check_copies(clients: &Clients<'_>) -> Result<(), Broken> {
    // A source cannot reset itself until all nodes have reported that they support this. It then waits for an operator.
    let operator = clients.scene.operator();
    let feeds = FeedOperator::new(&operator);
    let source = feeds.status().await?.into_iter().find(|feed| feed.name == TABLE_SOURCE);
    let is_lost = source.is_some_and(|source| source.groups.iter().any(|progress| progress.is_lost));
    if is_lost && clients.setup.moving_rows.awaits_copy() {
        feeds.resume(TABLE_SOURCE).await?;
    }
    let table = TableClient::from(groups::<Pages>(clients.scene, COPIES).connected().await?);
    let rows = table.range(..).all().await?;
    clients.setup.moving_rows.close_and_check(&rows)
}

async fn read_clicks(clients: &Clients<'_>) -> Result<Model, Broken> {
    let (mut logs, mut acknowledged) = (Vec::new(), clients.clicks.borrow().clone());
    for group in 0..clients.topic.count() {
        let log = records(clients.topic.group(group)).await?;
        for Logged { index, command, .. } in &log {
            if acknowledged.remove(&(group, *index)).as_ref() != Some(command) {
                return Err(
                    format!("{command:?} was not acknowledged as record {index} of group {group}").into()
                );
            }
        }
        logs.push(log);
    }
    match acknowledged.first_key_value() {
        Some(click) => Err(format!("the topic has lost {click:?}").into()),
        None => Ok(Model::new(logs, &clients.setup.shape)),
    }
}

/// Each remaining version must have all clicks, and no trouble.
async fn check_versions(clients: &Clients<'_>) -> Result<(), Broken> {
    let (job, mut expected) = (JobClient::<Tally>::new(groups(clients.scene, JOB)), BTreeMap::new());
    for click in clients.clicks.borrow().values() {
        *expected.entry(click.page.clone()).or_default() += 1;
        expected.extend(
            clients.writes.borrow().value(&click.page).map(|row| (format!("row of {}", click.page), row)),
        );
    }
    for status in JobOperator::new(&clients.scene.operator()).status().await? {
        let asked = match (status.stage, status.lag_records, &status.trouble) {
            (Stage::Deleted, _, None) if status.version == clients.setup.shape.doomed => continue,
            (Stage::Live, Some(0), None) => job.clone(),
            (Stage::Standby, Some(0), None) => job.version(status.version),
            _ => return Err(format!("the job has {status:?}").into()),
        };
        let found: BTreeMap<_, _> = asked.query_all(String::new()).await?.into_iter().flatten().collect();
        if found != expected {
            return Err(format!("version {} has {found:?}, not {expected:?}", status.version).into());
        }
    }
    Ok(())
}

fn check_disks(clients: &Clients<'_>) -> Result<(), Broken> {
    let name = format!("{JOB}.v{}", clients.setup.shape.doomed);
    for id in clients.scene.whole_members()? {
        let directory =
            clients.scene.cluster.node(id)?.groups_report().directory.ok_or("there is no directory")?;
        if !directory.is_deleted(&name) {
            return Err(format!("node {id} does not know that {name} is deleted").into());
        }
        let files = clients.scene.cluster.replica(id).ok_or("a node has no files")?.stores;
        let mut named = files.stored()?.into_iter().filter(|group| *group >= FIRST_NAMED_GROUP);
        if let Some(group) = named.find(|group| !directory.placements.contains_key(group)) {
            return Err(format!("the deleted group {group} is still on the disk of node {id}").into());
        }
    }
    Ok(())
}
