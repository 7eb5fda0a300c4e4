//! What a replica does when another one has a different digest: it finds the first record that differs, and who is wrong.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;

use super::verdict::{Ballot, Poll, Verdict};
use super::{Audit, Audited, Auditor, Finding, alarm_subject};
use crate::format::entry::EntryKind;
use crate::format::identity::{NodeId, RaftId};
use crate::format::record::records_in;
use crate::format::reply::{Reply, replies};
use crate::monitoring::metrics;
use crate::ports::runtime::{self, Instant, join_all, lock};
use crate::ports::transport::{Comparison, Divergence, EntryOutcomes, Probe, Proof, Testimony};
use crate::service::events::first_bytes;

/// After an inquiry, further differences from the same replica are only counted, for this many election timeouts.
const PAUSE_ELECTIONS: u32 = 10;

/// A replica remembers its first so many divergences.
const DIVERGENCES_MAX: usize = 8;

/// The node's reports show a divergence for this time, unless its replica has stopped.
pub(super) const WARNING_TIME: Duration = Duration::from_secs(3600);

/// Pause after a failed attempt to replace a fetched snapshot.
const RENEWAL_PAUSE: Duration = Duration::from_secs(10);

impl Auditor {
    /// Called when the replica `found.to` has another digest for `found.probe`.
    pub(super) async fn inquire(&self, audited: &Arc<Audited>, found: Comparison) {
        let Audited { replica, stop, .. } = &**audited;
        replica.telemetry().labels.counter(metrics::AUDIT_MISMATCHES).increment(1);
        let is_recent = |at: Instant| at.until(Instant::now()) < self.election * PAUSE_ELECTIONS;
        if stop.refusal().is_some()
            || audited.with_cursor(found.to, |cursor| cursor.inquired.is_some_and(is_recent))
        {
            return audited.with_cursor(found.to, |cursor| cursor.pass(found.probe));
        }
        let narrowed = self.bisect(audited, found).await;
        let divergence = self.describe(audited, narrowed).await;
        // Without a verdict, the cursor stays. So the next round tries again.
        if self.judge(audited, narrowed, divergence).await {
            audited.with_cursor(found.to, |cursor| {
                cursor.pass(found.probe);
                cursor.inquired = Some(Instant::now());
            });
        }
    }

    /// Polls again about the earliest difference that has no verdict yet. A voter that was missing may answer by now.
    pub(super) async fn reopen(&self, audited: &Arc<Audited>) {
        let open = lock(&audited.state)
            .findings
            .iter()
            .filter(|finding| finding.is_open)
            .min_by_key(|finding| finding.divergence.last)
            .cloned();
        if let Some(Finding { comparison, divergence, .. }) = open {
            self.judge(audited, comparison, divergence).await;
        }
    }

    /// Forgets the differences with a replica that now serves with a later snapshot from another node.
    pub(super) async fn forget_if_repaired(&self, audited: &Audited, found: Comparison) {
        let Some((_, testimony)) = self.ask_replica(found).await else { return };
        if testimony.counts_for_stop && digest_in(&testimony, found.probe).is_none() {
            audited.forget(|known| {
                known.comparison.to == found.to && known.divergence.last <= testimony.received_at
            });
        }
    }

    /// Polls the voters about a difference, and publishes the result. Returns whether another poll would add nothing.
    async fn judge(&self, audited: &Arc<Audited>, found: Comparison, mut divergence: Divergence) -> bool {
        let Audited { id, group, .. } = &**audited;
        audited.replica.digests().inspect(|digests| digests.pin(found.probe));
        let Some(poll) = self.poll(audited, found).await else { return false };
        let (earlier, is_pardoned) = {
            let state = lock(&audited.state);
            (
                state.findings.iter().find(|known| known.comparison == found).and_then(|known| known.verdict),
                state.is_pardoned,
            )
        };
        // While a voter is missing, each round polls again. Only the last poll is worth new replays.
        let verdict = match earlier.filter(|_| !poll.is_complete()) {
            None => self.hold_trial(audited, &poll, found.probe).await,
            earlier => earlier,
        };
        // A repair has replaced the state during the trial.
        if audited.replica.digests().and_then(|digests| digests.digest(found.probe)).is_none() {
            return true;
        }
        let outvoted = poll.outvoted_by(match verdict {
            Some(Verdict::NotDeterministic | Verdict::Reordered) => None,
            Some(Verdict::DamagedMemory) => poll.majority(|_| true),
            _ => poll.majority(|ballot| !ballot.may_be_copy),
        });
        divergence.outvoted = outvoted.iter().map(|id| id.node).collect();
        divergence.has_stopped =
            verdict.is_some_and(Verdict::stops) && self.mode == Audit::Stop && !is_pardoned;
        if divergence.has_stopped {
            let (group, stopped) = (*group, (id.incarnation, divergence.first));
            let storing = self.metadata.change(move |metadata| metadata.diverged.insert(group, stopped));
            // A slow disk must not delay the suspension, so the write may continue after this.
            if let Ok(Err(error)) = runtime::timeout(self.election, storing).await {
                crate::throttled!(error, %error, "cannot store a result of the audit, so a restart of this node would forget it");
            }
        } else {
            distrust_fetched_snapshots(audited);
        }
        let is_final = poll.is_complete() || (!outvoted.is_empty() && !outvoted.contains(id));
        publish(audited, Finding { comparison: found, divergence, is_open: !is_final, verdict });
        is_final
    }

    async fn ask_replica(&self, comparison: Comparison) -> Option<(u64, Testimony)> {
        let (build, mut testimonies) = self.ask(self.disk_of(comparison.to)?, vec![comparison]).await?;
        Some((build, testimonies.pop()?))
    }

    /// Narrows records that differ down to the first entry that differs. Ends early if the other replica does not answer.
    async fn bisect(&self, audited: &Audited, found: Comparison) -> Comparison {
        let (Probe::Outcomes { mut after, mut last }, Some(digests)) =
            (found.probe, audited.replica.digests())
        else {
            return found;
        };
        while let Some(middle) = digests.between(after, last) {
            let probe = Probe::Outcomes { after, last: middle };
            let theirs = self
                .ask_replica(Comparison { probe, ..found })
                .await
                .and_then(|(_, testimony)| digest_in(&testimony, probe));
            match theirs.zip(digests.digest(probe)) {
                Some((theirs, own)) if theirs == own => after = middle,
                Some(_) => last = middle,
                None => break,
            }
        }
        Comparison { probe: Probe::Outcomes { after, last }, ..found }
    }

    /// Asks all voters and `found.to` for their digests. `None` if this replica has forgotten its own.
    async fn poll(&self, audited: &Audited, found: Comparison) -> Option<Poll> {
        let (own, membership) = (audited.id, audited.consensus.membership());
        let digests = audited.replica.digests()?;
        let proof = Proof::Digest(found.probe, digests.digest(found.probe)?);
        let testimony = Testimony { proof, counts_for_stop: true, received_at: digests.received_at() };
        let others: BTreeSet<RaftId> =
            membership.voters.iter().flatten().copied().chain([found.to]).filter(|id| *id != own).collect();
        let asked = others
            .into_iter()
            .map(|to| async move { Some((to, self.ask_replica(Comparison { to, ..found }).await?)) });
        let answers: Vec<_> =
            join_all(asked).await.into_iter().flatten().chain([(own, (audited.build, testimony))]).collect();
        let cursors = &lock(&audited.state).cursors;
        // This replica is a copy, too, unless it has agreed with the other one since its last snapshot.
        let own_harmless_until = cursors.get(&found.to).map_or(0, |cursor| cursor.agreed);
        let ballot = |(id, (build, testimony)): &(RaftId, (u64, Testimony))| {
            let harmless_until = if *id == own {
                own_harmless_until
            } else {
                cursors.get(id).map_or(0, |cursor| cursor.harmless_until)
            };
            let (digest, serves) = (digest_in(testimony, found.probe)?, testimony.counts_for_stop);
            Some((
                *id,
                Ballot {
                    digest,
                    serves,
                    has_same_build: *build == audited.build,
                    may_be_copy: testimony.received_at > harmless_until,
                },
            ))
        };
        Some(Poll { membership, own, ballots: answers.iter().filter_map(ballot).collect() })
    }

    /// Describes a difference. If both replicas still have the replies and events of its entry, finds the exact record.
    async fn describe(&self, audited: &Arc<Audited>, found: Comparison) -> Divergence {
        let (first, last, is_of_state) = match found.probe {
            Probe::Outcomes { after, last } => (after + 1, last, false),
            Probe::State(index) | Probe::Entry(index) => (index, index, true),
        };
        let (node, other) = (audited.id.node, found.to.node);
        let rough = Divergence {
            node,
            other,
            first,
            last,
            is_of_state,
            outvoted: Vec::new(),
            has_stopped: false,
            command: None,
            outcomes: None,
        };
        let digests = audited
            .replica
            .digests()
            .filter(|digests| !is_of_state && digests.between(first - 1, last).is_none());
        let Some(Proof::Entry(own)) = digests.map(|digests| digests.prove(Probe::Entry(last))) else {
            return rough;
        };
        let Some((_, Testimony { proof: Proof::Entry(theirs), .. })) =
            self.ask_replica(Comparison { probe: Probe::Entry(last), ..found }).await
        else {
            return rough;
        };
        let Some((index, outcomes)) = first_differing_record(first, last, [&own, &theirs]) else {
            return rough;
        };
        let audited = audited.clone();
        let (command, outcomes) = runtime::blocking(move || {
            let mut texts = (None, None);
            runtime::on_large_stack(&mut || {
                texts = (
                    command_text(&audited, index),
                    Some([&outcomes[0], &outcomes[1]].map(|outcome| outcome_text(&audited, outcome))),
                );
            });
            texts
        })
        .await;
        // A decoded `HashSet` may come out in the same order for both.
        let outcomes = outcomes.map(|[own, other]: [String; 2]| match own == other {
            true => [own, other + " (in other bytes, such as another order, or a new field without `skip_serializing_if`)"],
            false => [own, other],
        });
        Divergence { first: index, last: index, command, outcomes, ..rough }
    }
}

/// The digest for exactly this probe.
fn digest_in(testimony: &Testimony, probe: Probe) -> Option<u64> {
    match testimony.proof {
        Proof::Digest(proven, digest) if proven == probe => Some(digest),
        _ => None,
    }
}

/// A snapshot from a follower may contain that follower's damage. So a leader that has fetched one takes its own, and fetches no more.
fn distrust_fetched_snapshots(audited: &Arc<Audited>) {
    if audited.replica.digests().is_some_and(|digests| digests.distrust_others()) {
        let audited = audited.clone();
        runtime::spawn(async move {
            let renew = async {
                // The snapshot manager reports its own failures.
                while audited.snapshots.renew().await.is_err() {
                    runtime::sleep(RENEWAL_PAUSE).await;
                }
                // A replay that began at the fetched snapshot would go on answering from it.
                audited.history.forget_replays();
            };
            select(pin!(renew), pin!(audited.stop.wait())).await;
        });
    }
}

/// The reply and the events of one record.
type Outcome = (Option<Reply>, Bytes);

/// The first record of an entry whose outcomes differ. `None` if that lies in a part that was cut.
fn first_differing_record(
    first: u64,
    last: u64,
    entries: [&EntryOutcomes; 2],
) -> Option<(u64, [Outcome; 2])> {
    let mut batches = entries.map(|entry| replies(entry.replies.clone()));
    for index in first..=last {
        let outcomes = [0, 1].map(|side| {
            let events = &entries[side].events;
            let place = events.binary_search_by_key(&index, |(at, _)| *at);
            (batches[side].next(), place.map_or(Bytes::new(), |place| events[place].1.clone()))
        });
        let is_known = |side: usize| {
            let has_events = entries[side].events.last().is_none_or(|(at, _)| *at >= index);
            !entries[side].is_cut || (outcomes[side].0.is_some() && has_events)
        };
        if !is_known(0) || !is_known(1) {
            return None;
        }
        if outcomes[0] != outcomes[1] {
            return Some((index, outcomes));
        }
    }
    None
}

/// Reads a command from the log. `None` for a wake.
fn command_text(audited: &Audited, index: u64) -> Option<String> {
    let raft_index = audited.log.find(index)?;
    let entry = audited.log.read(raft_index..raft_index + 1, 0).ok()?.pop()?;
    let record = records_in(&entry.body).nth(index.checked_sub(entry.header.first_index)? as usize)?.ok()?;
    (entry.header.kind != EntryKind::Wake).then(|| (audited.replica.describer.command)(record.payload))
}

fn outcome_text(audited: &Audited, (reply, events): &Outcome) -> String {
    let reply = match reply {
        Some(Reply::Reply(bytes)) => (audited.replica.describer.reply)(bytes),
        Some(Reply::Undecodable(text)) => format!("({text})"),
        None => "(a wake)".to_owned(),
    };
    first_bytes(events.clone()).fold(reply, |text, event| format!("{text}, event {event}"))
}

/// Remembers a divergence, tells the operator, and stops the replica if it must. Texts for the log contain no user data.
fn publish(audited: &Audited, finding: Finding) {
    let (found, Divergence { first, has_stopped, .. }) = (finding.comparison, &finding.divergence);
    let (first, has_stopped) = (*first, *has_stopped);
    let (telemetry, text) = (audited.replica.telemetry(), warning(&finding));
    {
        let known = &mut lock(&audited.state).findings;
        // A later difference must not take the place of the first one in the warning.
        let is_first =
            known.iter().all(|other| other.comparison.to != found.to || other.divergence.last >= first);
        known.retain(|earlier| earlier.comparison != found);
        if known.len() < DIVERGENCES_MAX || has_stopped {
            known.push(finding);
        }
        if !is_first && !has_stopped && telemetry.prolong_alarm(&alarm_subject(found.to), WARNING_TIME) {
            return;
        }
    }
    if has_stopped {
        audited.suspend(first, text);
    } else {
        telemetry.raise_alarm(&alarm_subject(found.to), text, WARNING_TIME);
    }
}

fn warning(Finding { divergence, verdict, .. }: &Finding) -> String {
    let Divergence { node, other, first, last, is_of_state, outvoted, has_stopped, .. } = divergence;
    let place = match (is_of_state, first == last) {
        (true, _) => format!("in the state at log index {last}"),
        (false, true) => format!("at record {last}"),
        (false, false) => format!("at one of the records {first} to {last}"),
    };
    let nodes = |ids: &[NodeId]| ids.iter().map(|id| format!("node {id}")).collect::<Vec<_>>().join(" and ");
    let finding = match outvoted.as_slice() {
        _ if *verdict == Some(Verdict::NotDeterministic) => format!(
            "replays give different results {place}, so the program is not deterministic: look for a `HashMap` or `HashSet`, a clock or \
             a random number. All replicas go on"
        ),
        _ if *verdict == Some(Verdict::Reordered) => format!(
            "the replicas give the same bytes in different orders {place}: look for a `HashMap` or `HashSet` in a \
             reply or an event. All replicas go on"
        ),
        _ if *has_stopped => {
            format!("this node's replica differs from a majority {place}, and has stopped serving")
        }
        [] => format!("node {node} and node {other} differ {place}; no majority agrees, so both go on"),
        [_] => format!("{} differs from a majority {place}", nodes(outvoted)),
        _ => format!("{} differ from a majority {place}", nodes(outvoted)),
    };
    format!("{finding}: run `lovebird audit`")
}
