//! Watches feeds that have delivered everything: counts the files that change, and the groups that wake.
//!
//! One cluster has a sink, a link and a function on its nodes. A second one also has a feed in its own process.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Instant, SystemTime};

use lovebird::ReplicaActivity;
use lovebird_benchmark::{Goal, duration};
use serde::Serialize;
use serde_json::json;

use super::control;
use super::writer::{VALUE_BYTES, Writer};
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::feeds::{EVENTS, JOURNAL, Journal, LINK, start_outside};
use crate::systems::replicas;

#[derive(Serialize)]
struct Activity {
    written_files: usize,
    woken_groups: usize,
}

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let dirs = [dir.join("nodes"), dir.join("outside")];
    let (on_nodes, outside) =
        tokio::try_join!(watch(&dirs[0], None, scale), watch(&dirs[1], Some("outside"), scale))?;
    let goal = |what: &str, Activity { written_files, woken_groups }: &Activity| Goal {
        figure: format!("{what}, {} groups, for {}", scale.few_groups, duration(scale.feeds.idle)),
        goal: "no write, no wake".to_owned(),
        measured: format!("{written_files} files written, {woken_groups} groups woken"),
        met: written_files + woken_groups == 0,
    };
    let goals =
        vec![goal("idle feeds on nodes", &on_nodes), goal("an idle feed in its own process", &outside)];
    let figures = json!({ "on_nodes": on_nodes, "outside": outside });
    Ok(Part { name: "idle", tables: Vec::new(), goals, figures })
}

async fn watch(dir: &Path, outside: Option<&str>, scale: &Scale) -> Outcome<Activity> {
    let mut cluster = control::start(dir, scale.few_groups, &[JOURNAL, LINK, EVENTS]).await?;
    let _process = outside.map(|name| start_outside(&cluster, name)).transpose()?;
    for group in 0..scale.few_groups {
        let mut writer = Writer::connect(&cluster, group).await?;
        writer.append(1, VALUE_BYTES, scale).await?;
        for feed in outside.into_iter().chain([JOURNAL]) {
            control::delivered(&Journal::new(dir, feed, group), writer.written).await?;
        }
    }
    control::until_all(&cluster, "all feeds have delivered", |group| group.cursor > 0).await?;
    if scale.feeds.awaits_sleep {
        cluster.fall_asleep().await?;
    }
    tokio::time::sleep(scale.feeds.rest).await;

    let (operator, mut woken) = (cluster.operator(), BTreeSet::new());
    let (begun, since) = (Instant::now(), SystemTime::now());
    while begun.elapsed() < scale.feeds.idle {
        for report in operator.groups().await.into_iter().filter_map(|(_, report)| report.ok()) {
            let awake = replicas(&report).filter(|replica| replica.activity != ReplicaActivity::Asleep);
            woken.extend(awake.map(|replica| replica.group));
        }
        tokio::time::sleep(5 * control::POLL_INTERVAL).await;
    }
    // A node that has died writes nothing either.
    cluster.until("all nodes answer", |_| true).await?;
    drop(cluster);
    Ok(Activity { written_files: written_files(dir, since)?, woken_groups: woken.len() })
}

/// Counts the files of the nodes and of the sinks that were modified after `since`.
fn written_files(path: &Path, since: SystemTime) -> Outcome<usize> {
    if path.is_dir() {
        return fs::read_dir(path)?.map(|entry| written_files(&entry?.path(), since)).sum();
    }
    Ok(usize::from(path.metadata()?.modified()? > since))
}
