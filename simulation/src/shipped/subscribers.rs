//! A subscriber that follows records and outputs, and compares them with those of the replicas. It begins in the past, where
//! outputs come from a replay or a store, and often reaches the live replica.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lovebird::Client;
use lovebird::subscriptions::{Event, Output};
use lovebird_core::error::SubscribeError;
use lovebird_core::format::reply::{Reply, replies};
use lovebird_core::ports::runtime;
use lovebird_core::service::detached::Content;

use super::lives::Lives;
use super::recording::{History, Record, RecordedGroup, Recording};
use super::untyped::{Encoded, Untyped};
use crate::mixed::scene::{Broken, Scene, pause};
use crate::plan::Rng;

/// Time limit for one record or output.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The highest number of records that one subscription reads.
const RECORDS_MAX: u64 = 20;

pub(super) async fn follow(scene: &Scene, lives: Arc<Lives>, address: u64) -> Result<(), Broken> {
    let rng = &mut Rng::new(scene.plan.seed, 2000 + address);
    loop {
        pause(rng, 3000).await;
        let id = *rng.one_of(&scene.cast().groups());
        let recording = lives.present();
        let Some(group) = recording.with_id(id) else { continue };
        let client = scene.cluster.client(address, id, scene.cluster.ids()).retyped();
        let first = group.history().seen.saturating_sub(rng.below(16)) + 1;
        let subscriber = Subscriber { scene, recording: &recording, group, client };
        match rng.once_in(3) {
            true => subscriber.follow_records(first).await?,
            false => subscriber.follow_outputs(first, rng.below(RECORDS_MAX)).await?,
        }
    }
}

struct Subscriber<'a> {
    scene: &'a Scene,
    recording: &'a Recording,
    group: &'a RecordedGroup,
    client: Client<Untyped>,
}

impl Subscriber<'_> {
    /// Compares the records with those of the replicas, and marks them as shown: no subscriber may get a command that is skipped, even
    /// later.
    async fn follow_records(&self, first: u64) -> Result<(), Broken> {
        let mut subscription = self.client.subscribe(first);
        for _ in 0..RECORDS_MAX {
            let Ok(Ok(event)) = runtime::timeout(TIMEOUT, subscription.next()).await else { break };
            let Event::Record(got) = event else { continue };
            let mut history = self.group.history();
            let Some(record) = history.record_mut(got.index).filter(|_| !self.recording.has_ended()) else {
                break;
            };
            record.is_shown = true;
            if record.content != Content::Command(got.command.0.into()) && record.risk.is_none() {
                let (index, label) = (got.index, self.group.label());
                let known = self.group.family.types.show_content(&record.content);
                return Err(format!(
                    "a subscriber gets another command for record {index} of {label} than {known}"
                )
                .into());
            }
        }
        Ok(())
    }

    async fn follow_outputs(&self, mut next: u64, count: u64) -> Result<(), Broken> {
        let Scene { cluster, checker, .. } = self.scene;
        let mut outputs = self.client.outputs::<Encoded>(next);
        for _ in 0..count {
            let output = match runtime::timeout(TIMEOUT, outputs.next()).await {
                _ if self.recording.has_ended() => break,
                Err(_) | Ok(Err(SubscribeError::Purged { .. })) => break,
                // The new recording begins when a shard loses its majority, but the shard's log forks only later, when it is revived.
                Ok(Err(SubscribeError::OtherCluster { .. })) if self.recording.lineage.is_uneven => break,
                // Perhaps no node can replay the record.
                Ok(Err(_))
                    if cluster.undamaged() != cluster.ids()
                        || self.scene.cast().poisons().is_any_active() =>
                {
                    break;
                }
                Ok(output) => output?,
            };
            checker.tally("outputs");
            let mut history = self.group.history();
            history.confirm(output.index);
            history.see(output.index);
            if !is_right(&history, next..=output.index, &output) {
                let (index, label) = (output.index, self.group.label());
                return Err(format!(
                    "a subscriber gets wrong outputs for the records {next} to {index} of {label}"
                )
                .into());
            }
            next = output.index + 1;
        }
        Ok(())
    }
}

/// Whether `output` is what a replica has produced for the last of these records, and all the others were skipped.
fn is_right(history: &History, indexes: RangeInclusive<u64>, output: &Output<Untyped, Encoded>) -> bool {
    let is_equal = |batch: &Bytes, values: &[Encoded]| {
        let values = values.iter().map(|value| Some(Bytes::copy_from_slice(&value.0)));
        replies(batch.clone())
            .map(|it| if let Reply::Reply(bytes) = it { Some(bytes) } else { None })
            .eq(values)
    };
    let fits = |record: &Record| match record.place.index == output.index {
        _ if record.risk.is_some() => true,
        true => record.outputs.iter().any(|(_, known)| {
            is_equal(&known.reply, output.reply.as_slice()) && is_equal(&known.events, &output.events)
        }),
        false => record.content == Content::Skipped,
    };
    !indexes.is_empty() && indexes.into_iter().all(|index| history.record(index).is_some_and(fits))
}
