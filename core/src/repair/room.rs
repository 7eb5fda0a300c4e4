//! Lets a replica delete its own store, if the disk cannot hold that store and its replacement together.
//!
//! A store follows from committed entries alone. The log and the vote stay, so the replica still votes and stores entries, and
//! its group loses no promise. But the group has one copy of its state less for a while. So a replica deletes only a store that
//! is of no more use, and only while a majority of the voters have a better one.
//!
//! | step | after a crash, the next start |
//! |---|---|
//! | 1. A streamed image does not fit | finds the store as it was |
//! | 2. The replica pauses, and then asks the others whether their stores are intact | the same |
//! | 3. It [deletes](crate::service::on_disk::deletion) its store, in one atomic step | finds no store, and borrows one from any running replica |
//! | 4. It gets a [streamed image](crate::service::on_disk::streamed) from its leader, or borrows one | continues as after any streamed image |
//!
//! A replica that pauses or starts vouches for no other. So of two replicas that delete at once, at least one does not count on the
//! other, and the majority that the later one has found remains. When voters leave, a replica that pauses counts as absent.

use std::sync::Arc;

use super::lenders::Lenders;
use crate::format::identity::{Membership, RaftId};
use crate::monitoring::journal::Severity;
use crate::peers::Peers;
use crate::ports::runtime;
use crate::ports::transport::Role;
use crate::raft::snapshots::Provenance;
use crate::service::on_disk::deletion::OldStore;
use crate::service::on_disk::live::LiveStore;

/// Why a store stays.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Objection {
    #[error("the new store fits beside it, or will when other jobs have ended")]
    Needless,
    #[error("the new store would not fit even without it")]
    Useless,
    #[error("no other node leads with an intact store")]
    NoLeader,
    #[error("the other nodes that are up to date and have an intact store are no majority")]
    NoMajority,
    #[error("the replica can still go on with it")]
    InUse,
}

/// What the other replicas have said.
struct Others {
    membership: Membership,
    intact: Vec<RaftId>,
    /// The leader, and the first record in its log.
    leader: Option<(RaftId, u64)>,
}

/// Deletes the store if the last streamed image did not fit, and if that is safe. Then returns the first record in the leader's log.
/// The caller must resume a running replica.
pub(crate) async fn make(first: &Peers, provenance: &Provenance, store: &Arc<LiveStore>) -> Option<u64> {
    let needed_bytes = store.take_lacking_bytes()?;
    match delete_if_safe(first, provenance, store, needed_bytes).await {
        Ok(leaders_first) => {
            let text = "deleted this replica's outdated or damaged store, because the disk has no room for it and its replacement. \
                        A majority of the other nodes has an intact one";
            provenance.replica.telemetry().announce(Severity::Warning, text.to_owned());
            Some(leaders_first)
        }
        Err(reason) => {
            crate::throttled!(warn, reason, "a new store does not fit on the disk, but the old one stays");
            None
        }
    }
}

/// The error is a part of a sentence.
async fn delete_if_safe(
    first: &Peers,
    provenance: &Provenance,
    store: &Arc<LiveStore>,
    needed_bytes: u64,
) -> Result<u64, String> {
    let replica = &provenance.replica;
    let runs = store.is_open();

    // Withdraw this store first. From here on, it neither changes nor counts for another replica.
    if runs {
        replica.pause_for_image(store).await.map_err(|reason| reason.summary())?;
    }
    let measured = store.clone();
    let (old, spare_bytes) = runtime::blocking(move || (measured.old_store(), spare_bytes(&measured))).await;
    let old =
        old.ok_or("it is gone already, is marked as the only copy, or may have records that the log lacks")?;
    check_room(needed_bytes, old.bytes, spare_bytes).map_err(|objection| objection.to_string())?;

    // Then ask the others. Each must have all that this store has.
    let own = RaftId::new(first.local().node, provenance.incarnation);
    let lenders = Lenders::nodes(first).await.of_group(provenance.group, own).await;
    let intact = lenders.with_intact_store(old.last.max(replica.reached())).await;
    let leaders = lenders.0.iter().filter(|lender| lender.status.role == Role::Leader);
    let leader = leaders.max_by_key(|lender| lender.status.term).map(|it| (it.route.to, it.status.first));
    let others = Others { membership: lenders.membership(), intact, leader };
    let leaders_first =
        check_others(&old, is_idle(provenance, store), &others).map_err(|objection| objection.to_string())?;

    let deleted = if runs {
        replica.delete_store(old, needed_bytes).await
    } else {
        let closed = store.clone();
        runtime::blocking(move || closed.delete(&old, needed_bytes)).await
    };
    deleted.map(|()| leaders_first).map_err(|error| error.to_string())
}

/// Whether the replica has applied all that it knows to be committed. Only then can consensus install a leader's snapshot.
pub(crate) fn is_idle(provenance: &Provenance, store: &LiveStore) -> bool {
    provenance.replica.position().last >= store.setting().log.state().committed
}

/// The room for a new store. It leaves one floor more than an import must, for the checkpoint and the log. `None` while other jobs
/// hold room, because they may give it back, and while another deleted store awaits its replacement.
fn spare_bytes(store: &LiveStore) -> Option<u64> {
    let room = &store.setting().room;
    let disk = room.measure().filter(|_| room.job_bytes() == 0 && room.earmarked_bytes() == 0)?;
    Some(disk.free.saturating_sub(2 * disk.floor() + room.reserved_bytes()))
}

fn check_room(needed_bytes: u64, old_bytes: u64, spare_bytes: Option<u64>) -> Result<(), Objection> {
    let spare_bytes = spare_bytes.filter(|spare| *spare < needed_bytes).ok_or(Objection::Needless)?;
    if spare_bytes + old_bytes < needed_bytes { Err(Objection::Useless) } else { Ok(()) }
}

/// Returns the first record in the leader's log.
fn check_others(old: &OldStore, is_idle: bool, others: &Others) -> Result<u64, Objection> {
    let is_intact = |id: RaftId| others.intact.contains(&id);
    let (_, leaders_first) = others.leader.filter(|(id, _)| is_intact(*id)).ok_or(Objection::NoLeader)?;
    if !others.membership.is_majority(is_intact) {
        return Err(Objection::NoMajority);
    }
    let is_outdated = is_idle && old.last + 1 < leaders_first;
    if old.is_damaged || is_outdated { Ok(leaders_first) } else { Err(Objection::InUse) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(node: u64) -> RaftId {
        RaftId::new(node, node)
    }

    fn store(last: u64, is_damaged: bool) -> OldStore {
        OldStore { folder: "store".into(), bytes: 60, last, is_damaged }
    }

    /// The leader's log begins with record 100.
    fn others(voters: &[&[u64]], intact: &[u64], leader: Option<u64>) -> Others {
        let voters = voters.iter().map(|set| set.iter().copied().map(id).collect()).collect();
        Others {
            membership: Membership { voters, ..Membership::default() },
            intact: intact.iter().copied().map(id).collect(),
            leader: leader.map(|node| (id(node), 100)),
        }
    }

    #[test]
    fn a_store_goes_only_if_that_makes_its_replacement_fit() {
        for (spare_bytes, expected) in [
            (Some(70), Err(Objection::Needless)),
            (None, Err(Objection::Needless)),
            (Some(69), Ok(())),
            (Some(10), Ok(())),
            (Some(9), Err(Objection::Useless)),
        ] {
            assert_eq!(check_room(70, 60, spare_bytes), expected, "{spare_bytes:?}");
        }
    }

    #[test]
    fn a_store_goes_only_if_a_majority_with_the_leader_has_an_intact_one() {
        // Node 9 asks.
        let three: &[u64] = &[1, 2, 9];
        let five: &[u64] = &[1, 2, 3, 4, 9];
        for (case, others, expected) in [
            ("both others are intact", others(&[three], &[1, 2], Some(1)), Ok(100)),
            ("one is down, damaged or deleting", others(&[three], &[1], Some(1)), Err(Objection::NoMajority)),
            ("a learner does not count", others(&[three], &[1, 7], Some(1)), Err(Objection::NoMajority)),
            ("one of two voters", others(&[&[1, 9]], &[1], Some(1)), Err(Objection::NoMajority)),
            ("a lone node", others(&[&[9]], &[], None), Err(Objection::NoLeader)),
            ("a learner asks", others(&[&[1]], &[1], Some(1)), Ok(100)),
            ("the second of five", others(&[five], &[1, 2, 3], Some(1)), Ok(100)),
            ("the third of five", others(&[five], &[1, 2], Some(1)), Err(Objection::NoMajority)),
            ("no other node leads", others(&[three], &[1, 2], None), Err(Objection::NoLeader)),
            ("the leader is not intact", others(&[five], &[2, 3, 4], Some(1)), Err(Objection::NoLeader)),
            ("the voters change", others(&[three, &[1, 3, 9]], &[1, 2], Some(1)), Err(Objection::NoMajority)),
        ] {
            for old in [store(5, false), store(500, true)] {
                assert_eq!(check_others(&old, true, &others), expected, "{case}");
            }
        }
    }

    #[test]
    fn a_sound_store_goes_only_if_no_log_continues_it() {
        let others = others(&[&[1, 2, 9]], &[1, 2], Some(1));
        for (last, is_idle, expected) in
            [(98, true, Ok(100)), (99, true, Err(Objection::InUse)), (98, false, Err(Objection::InUse))]
        {
            assert_eq!(check_others(&store(last, false), is_idle, &others), expected, "{last}, {is_idle}");
        }
    }
}
