//! What each node gives to a backup: the ends of its logs, their entries, and their older snapshots.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::format::entry::EntryId;
use crate::format::identity::{GroupId, Membership};
use crate::history::backups::DELAY_MAX;
use crate::instance::Instance;
use crate::node::handler::Handler;
use crate::ports::past::Past;
use crate::ports::runtime;
use crate::ports::transport::backups::{End, Entries, Life, NodeEnds, ReplicaEnd, Round};
use crate::ports::transport::{Route, TransportError, TransportResult};

/// Without a delay, a node waits this long for its leaders to apply their entries in flight.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

impl Handler {
    pub(in crate::node) async fn replica_ends(&self, _: Route, round: Round) -> TransportResult<NodeEnds> {
        let backups = &self.instance.history.node.backups;
        let is_look = matches!(round, Round::Look(_));
        let timeout = match round {
            Round::Look(hold) => {
                hold.into_iter().for_each(|hold| backups.hold(hold));
                APPLY_TIMEOUT
            }
            Round::Delay(cut, time) => {
                backups.delay(cut, time);
                time.min(DELAY_MAX)
            }
            Round::Release(cut) => {
                backups.release(cut);
                return Ok(NodeEnds::default());
            }
        };
        let groups = self.groups.upgrade();
        let further = groups.iter().flat_map(|groups| groups.replicas.servers());
        let mut instances: Vec<Arc<Instance>> = further.map(|servers| servers.instance.clone()).collect();
        instances.push(self.instance.clone());
        let in_flight: Vec<Option<u64>> = instances.iter().map(|instance| last_proposed(instance)).collect();
        let applying = async {
            for (instance, last) in instances.iter().zip(&in_flight) {
                if let Some(last) = last {
                    instance.replica.wait_applied(*last).await;
                }
            }
        };
        // After a timeout, the answer shows who is behind.
        let _ = runtime::timeout(timeout, applying).await;

        // A Kafka consumer may stand at any record that the node keeps.
        let needs_all = self.gateway.address.get().is_some();
        let mut replicas = Vec::new();
        for (instance, last) in instances.iter().zip(in_flight) {
            let past = is_look.then(|| instance.history.keeper.needed_past(needs_all));
            replicas.extend(end_of(instance, last).map(|end| ReplicaEnd { past, ..end }));
        }
        let knows_directory =
            groups.is_some_and(|groups| groups.knows_directory() || groups.local_directory().index > 0);
        Ok(NodeEnds { knows_directory, replicas })
    }

    pub(in crate::node) async fn export_entries(
        &self,
        _: GroupId,
        life: Life,
        from: u64,
        last: u64,
    ) -> TransportResult<Option<Entries>> {
        self.check_life(life)?;
        let history = self.instance.history.clone();
        let read = runtime::blocking(move || history.export_entries(from, last)).await;
        let entries = read.map_err(|error| TransportError::refused("the log cannot be read", &error))?;
        self.check_life(life).map(|()| entries)
    }

    pub(in crate::node) async fn history_start(
        &self,
        _: GroupId,
        life: Life,
        after: u64,
    ) -> TransportResult<Option<End>> {
        self.check_life(life)?;
        let base = self.instance.history.past.bases().into_iter().rfind(|base| base.index <= after);
        let gone = || TransportError::refusal(format!("the history up to record {after} is gone"));
        let base = base.ok_or_else(gone)?;
        Ok(base.last.map(|EntryId { term, raft_index }| End { term, raft_index, index: base.index }))
    }

    pub(in crate::node) async fn export_base(
        &self,
        _: GroupId,
        life: Life,
        end: End,
        offset: u64,
    ) -> TransportResult<Bytes> {
        self.check_life(life)?;
        let history = self.instance.history.clone();
        let last = EntryId::new(end.term, end.raft_index);
        let read = runtime::blocking(move || history.export_base(last, offset)).await;
        read.map_err(|error| TransportError::refused("the snapshot cannot be read", &error))
    }

    fn check_life(&self, life: Life) -> TransportResult<()> {
        self.serving()?;
        match end_of(&self.instance, None) {
            Some(end) if end.life == life => Ok(()),
            _ => Err(TransportError::refusal("this replica is behind, or has another log")),
        }
    }
}

/// The raft index of a leader's last entry. `None` for all other replicas.
fn last_proposed(instance: &Instance) -> Option<u64> {
    instance.leads().then(|| Some(instance.log.state().last?.raft_index))?
}

/// `None` for a replica whose word does not count. `proposed` is an earlier result of [`last_proposed`].
fn end_of(instance: &Instance, proposed: Option<u64>) -> Option<ReplicaEnd> {
    let logged = instance.log.state().last.map_or(0, |last| last.raft_index);
    let position = instance.replica.position();
    let EntryId { term, raft_index } = position.last?;
    let counts = instance.formation.takes_part() && instance.stop.refusal().is_none();
    counts.then(|| ReplicaEnd {
        group: instance.group,
        replica: instance.identity.id,
        life: Life::new(instance.identity.cluster, position.version_entry.cluster_key, term),
        applied: End { term, raft_index, index: position.numbering.last_index },
        time: position.numbering.time,
        voters: Membership { voters: position.membership.voters, ..Membership::default() },
        last: logged.max(raft_index),
        is_working_leader: proposed.is_some_and(|proposed| proposed <= raft_index),
        past: None,
    })
}
