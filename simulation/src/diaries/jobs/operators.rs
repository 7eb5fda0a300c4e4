//! The operators of the job. They do not wait for each other.

use std::cell::Cell;
use std::time::Duration;

use lovebird_core::client::operator::OperatorError;
use lovebird_core::ports::runtime;
use lovebird_feeds::jobs::{Comparison, JobOperator, Stage};
use lovebird_feeds::{FeedOperator, Start};

use super::clients::Clients;
use super::setup::{Build, JOB, MIRROR};
use crate::lock;
use crate::mixed::scene::{Broken, pause, until};
use crate::plan::Rng;

const QUERY: &str = "\"any page\"";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Reprocess,
    Compare,
    Switch,
    Delete,
    /// Lets the mirror scan the table again.
    ResetMirror,
}

/// Ends only if an invariant is broken. `live` is the version of the last switch that has succeeded.
pub(super) async fn operate(clients: &Clients<'_>, number: u64, live: &Cell<u32>) -> Result<(), Broken> {
    let Clients { scene, setup, .. } = clients;
    let (mut rng, mut begun) = (Rng::new(scene.plan.seed, 40 + number), vec![1]);
    pause(&mut rng, 3000).await;
    loop {
        pause(&mut rng, 600).await;
        // Most commands for the live version end at once.
        let mut versions = setup.versions();
        versions.retain(|version| *version != live.get() || rng.once_in(4));
        let version = *rng.one_of(&versions);
        let may_delete =
            version == setup.shape.doomed && *lock(&setup.build) != Build::First && rng.once_in(3);
        let action = match rng.below(20) {
            0..6 if may_delete => Action::Delete,
            0..16 if !begun.contains(&version) => Action::Reprocess,
            0..12 | 16 => Action::Switch,
            17 => Action::ResetMirror,
            _ => Action::Compare,
        };

        let operator = scene.operator();
        let jobs = JobOperator::new(&operator);
        let call = async {
            match action {
                Action::Reprocess => jobs.reprocess(JOB, version).await.map(|()| begun.push(version))?,
                Action::Compare => return jobs.compare(JOB, version, QUERY).await.map(Some),
                Action::Switch => jobs.switch(JOB, version).await.map(|()| live.set(version))?,
                Action::Delete => jobs.delete(JOB, version).await?,
                Action::ResetMirror => {
                    FeedOperator::new(&operator).reset_even_healthy(MIRROR, Start::State).await?
                }
            }
            Ok(None)
        };
        scene.checker.note(format!("operator {number}: {action:?} {version}"));
        let patience_ms = if rng.once_in(4) { rng.between(1, 200) } else { 6000 };
        match runtime::timeout(Duration::from_millis(patience_ms), call).await {
            Err(_) => scene.checker.record("operators who give up", number),
            // Each build has version 2, and the topic keeps all records.
            Ok(Err(OperatorError::Refused(reason)))
                if action == Action::Reprocess && version == 2 && setup.shape.doomed != 2 =>
            {
                return Err(format!("reprocessing is refused: {reason}").into());
            }
            Ok(Err(error)) => scene.checker.note(format!("operator {number} is told: {error}")),
            Ok(Ok(comparison)) => {
                scene.checker.record(&format!("operators who succeed: {action:?}"), number);
                comparison.iter().try_for_each(check_equal)?;
            }
        }
    }
}

/// After the faults, each remaining version must become live once, and the doomed one must go. An abandoned switch may still interfere.
pub(super) async fn finish(clients: &Clients<'_>) -> Result<(), Broken> {
    let doomed = clients.setup.shape.doomed;
    // A node that has dropped out of the cluster shows the stages that it has last known. So each attempt may ask another node.
    let is_live = async |version| {
        let statuses = JobOperator::new(&clients.scene.operator()).status().await?;
        Ok::<_, Broken>(
            statuses.iter().any(|status| status.version == version && status.stage == Stage::Live),
        )
    };
    let operator = clients.scene.operator();
    let jobs = JobOperator::new(&operator);
    for version in clients.setup.versions().into_iter().filter(|version| *version != doomed) {
        clients.scene.checker.note(format!("the last operator switches to version {version}"));
        let comparison = until(async || {
            jobs.reprocess(JOB, version).await?;
            Ok(if is_live(version).await? { None } else { Some(jobs.compare(JOB, version, QUERY).await?) })
        });
        comparison.await?.iter().try_for_each(check_equal)?;
        until(async || {
            jobs.switch(JOB, version).await?;
            jobs.delete(JOB, doomed).await?;
            if is_live(version).await? {
                Ok(())
            } else {
                Err(format!("version {version} is not live").into())
            }
        })
        .await?;
    }
    Ok(())
}

/// The versions spread the pages differently over their groups. Each entry of an answer is one line.
fn check_equal(comparison: &Comparison) -> Result<(), Broken> {
    let [live, other] = [&comparison.live, &comparison.other].map(|answers| {
        let lines = answers.iter().flat_map(|answer| answer.lines());
        let mut entries: Vec<_> =
            lines.filter(|line| line.contains("page")).map(|line| line.trim_matches([' ', ','])).collect();
        entries.sort_unstable();
        entries
    });
    if live == other { Ok(()) } else { Err(format!("a comparison finds {live:?} and {other:?}").into()) }
}
