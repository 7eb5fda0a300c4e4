//! Replays disputed records many times, for the audit.

use bytes::Bytes;

use super::ReplayError;
use super::explorer::{Explorer, Visit};
use super::jobs::Job;
use crate::format::directory::mix;
use crate::ports::transport::Probe;
use crate::replica::digests::{EntryDigest, Hasher};
use crate::service::events::audited;

/// Number of replays. A `HashSet` with two items has the same order in all of them once in two billion trials.
const REPLAYS: u32 = 32;

/// Returns the digest of a probe if all replays give the same, and otherwise `None`. Each replay begins at the snapshot, because the cause
/// may lie in an earlier record. The job ends at once if a replay gives the digest `enough`.
pub(crate) fn trial(probe: Probe, enough: Option<u64>) -> Job<Option<u64>> {
    let (mut first, mut done, mut replay) = (None, 0, None);
    Box::new(move |explorer| {
        let current = replay.get_or_insert_with(|| {
            explorer.discard();
            digest(probe)
        });
        let Some(digest) = current(explorer)? else { return Ok(None) };
        (done, replay) = (done + 1, None);
        Ok(match *first.get_or_insert(digest) == digest {
            true => (done == REPLAYS || Some(digest) == enough).then_some(Some(digest)),
            false => Some(None),
        })
    })
}

/// Computes the same digest as the live replica.
fn digest(probe: Probe) -> Job<u64> {
    let (mut at, last) = match probe {
        Probe::Outcomes { after, last } => (after, last),
        Probe::State(index) | Probe::Entry(index) => {
            return Box::new(move |explorer| state_digest(explorer, index));
        }
    };
    let (mut sum, mut entry) = (0_u64, EntryDigest::default());
    Box::new(move |explorer| {
        if !explorer.seek(at, Visit::PassThrough)? {
            return Ok(None);
        }
        while at < last && !explorer.must_pause() {
            explorer.step(|output| {
                entry.add_replies(output.reply);
                if !output.events.is_empty() {
                    entry.add_events(output.index, &Bytes::copy_from_slice(&audited(output.events)));
                }
            })?;
            at += 1;
            if explorer.replay().is_between_entries() {
                sum = sum.wrapping_add(std::mem::take(&mut entry).hash(at));
            }
        }
        Ok((at >= last).then_some(sum))
    })
}

fn state_digest(explorer: &mut Explorer, index: u64) -> Result<Option<u64>, ReplayError> {
    if !explorer.seek(index, Visit::PassThrough)? {
        return Ok(None);
    }
    let replay = explorer.replay();
    let digest = Hasher::of_state(&*replay.machine, replay.context(&explorer.source).version());
    digest
        .map(|hasher| Some(hasher.digest()))
        .ok_or_else(|| ReplayError::failed("the state cannot be written"))
}

/// Returns a digest of the outputs after the record `at`, up to the record `last`. It ignores the order of the
/// bytes within a reply, and within the events of a record. So a `HashMap` has the same digest in any order,
/// whatever its types are, while any single wrong byte changes the digest.
pub(crate) fn unordered_digest(mut at: u64, last: u64) -> Job<u64> {
    let mut digest = 0;
    Box::new(move |explorer| {
        if !explorer.seek(at, Visit::PassThrough)? {
            return Ok(None);
        }
        while at < last && !explorer.must_pause() {
            explorer.step(|output| {
                for bytes in [output.reply, output.events] {
                    let terms = bytes.iter().map(|byte| mix(u64::from(*byte) + 1));
                    digest = mix(terms.fold(digest, u64::wrapping_add));
                }
            })?;
            at += 1;
        }
        Ok((at >= last).then_some(digest))
    })
}
