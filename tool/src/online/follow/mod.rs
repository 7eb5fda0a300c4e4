//! `export --follow`: keeps an archive up to date.
//!
//! A mistake in the command line must end the command while the operator still watches: a place that cannot
//! be written, or a cluster that refuses the tool. After the first restore point, only Ctrl-C or SIGTERM ends it.

mod journal;
mod metrics;

use std::path::Path;
use std::time::{Duration, SystemTime};

use lovebird_backup::{Error, Event, KeepFor, Settings, settle_retention};
use lovebird_core::ports::runtime;
use tokio::sync::{mpsc, watch};

use super::Cluster;
use crate::archive::{Location, Scratch};
use crate::args::Follow;
use crate::failure::Failure;
use crate::output::Output;
use journal::Journal;
use metrics::Metrics;

const TASK: &str = "add a restore point";

/// The tool looks for a renewed certificate at this interval, and after each failure.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn run(
    cluster: &Cluster,
    out: &Path,
    every: Option<Duration>,
    options: &Follow,
    output: &mut Output,
) -> Result<(), Failure> {
    let location = Location::parse(out)?;
    let place = location.open_for_writing().await?;
    let keep =
        settle_retention(place.clone(), options.keep_for, |text| output.warn(&Failure::File(text))).await;
    let keep = keep.map_err(|error| cluster.backup_failure("set the retention", error))?;
    let settings = settings(every, options, keep);
    let scratch = match (&options.scratch, location) {
        (Some(parent), _) => Scratch::new(parent)?,
        // The archive's disk may be full.
        (None, Location::Local(parent)) => {
            Scratch::new(parent).or_else(|_| Scratch::new(&Scratch::default_parent()))?
        }
        (None, Location::S3 { .. }) => Scratch::new(&Scratch::default_parent())?,
    };
    let started = SystemTime::UNIX_EPOCH + Duration::from_nanos(runtime::unix_time());
    let metrics = watch::Sender::new(Metrics::new(started));
    if let Some(address) = options.metrics {
        // A tool that restarts again and again must not make an old archive look fresh.
        if let Ok(Some(time)) = lovebird_backup::newest_time(place.clone()).await {
            metrics.send_replace(Metrics::new(time));
        }
        metrics::serve(address, metrics.subscribe()).await?;
    }
    let journal = Journal::begin(place.to_string(), settings.keep, output);
    let source = cluster.for_backups(cluster.nodes.clone());
    let folder = scratch.folder();
    let (sender, events) = mpsc::unbounded_channel();
    let send = |event| drop(sender.send(event));
    tokio::select! {
        biased;
        ended = observe(cluster, events, journal, metrics) => ended,
        never = lovebird_backup::follow(&source, place, &folder, settings, send) => match never {},
    }
}

fn settings(every: Option<Duration>, options: &Follow, keep: KeepFor) -> Settings {
    let default = Settings::default();
    Settings {
        every: every.unwrap_or(default.every),
        base_every: options.base_every.unwrap_or(default.base_every),
        keep: match keep {
            KeepFor::Time(time) => Some(time),
            KeepFor::Ever => None,
        },
    }
}

/// Reports the events, and keeps the certificate fresh.
async fn observe(
    cluster: &Cluster,
    mut events: mpsc::UnboundedReceiver<Event>,
    mut journal: Journal<'_>,
    metrics: watch::Sender<Metrics>,
) -> Result<(), Failure> {
    let mut next_reload = runtime::Instant::now() + RELOAD_INTERVAL;
    while let Some(event) = events.recv().await {
        metrics.send_modify(|metrics| metrics.record(&event));
        if matches!(event, Event::Failed(_)) || runtime::Instant::now() >= next_reload {
            next_reload = runtime::Instant::now() + RELOAD_INTERVAL;
            cluster.reload_certificate().unwrap_or_else(|failure| journal.warn(&failure));
        }
        match event {
            Event::Failed(error @ Error::Refused(_)) if !journal.has_worked() => {
                return Err(cluster.backup_failure(TASK, error));
            }
            Event::Failed(error) => journal.fail(&cluster.backup_failure(TASK, error)),
            Event::Warning(text) => journal.warn(&Failure::File(text)),
            event => journal.tell(&event),
        }
    }
    Ok(())
}
