//! Sends staged batches to the groups of a source's target. Each group stores a cursor, as it does for a link.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use lovebird_core::client::{Keyed, group_of_command};
use lovebird_core::collections::SmallMap;
use lovebird_core::format::codec::{Bincode, Codec, Data};
use lovebird_core::format::link::{LinkCursor, LinkId};
use lovebird_core::format::versions::LINKS_VERSION;
use lovebird_core::ports::runtime::{self, try_join_all};
use lovebird_core::ports::transport::Status;
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::text::describe;

use super::rows::{RowQueries, StoredRows};
use super::staging::{Batch, Commands};
use crate::delivery::outlets::Failure;
use crate::delivery::outlets::link::{self, Adapt};
use crate::delivery::place::{AnyClient, Groups, Place};
use crate::services::table::{Step, Table, TableKey};
use crate::{FIRST, SourceId};

/// So many groups are asked at the same time.
pub(super) const GROUPS_AT_ONCE: usize = 16;

/// How long a source waits for that version before it tells operators, and how often it asks meanwhile.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
const VERSION_INTERVAL: Duration = Duration::from_millis(100);

/// The groups into which a source writes, without their types.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) name: String,
    adapt: Adapt,
    /// Finds the group of an encoded command among so many.
    group_of: fn(&[u8], u32) -> Result<u32, String>,
    /// Only a table has this.
    rows: Option<RowQueries>,
}

impl Target {
    pub(super) fn first<G: Service>() -> Target {
        Target {
            name: FIRST.to_owned(),
            adapt: |group, commands| link::adapt::<G>(group, commands).boxed(),
            group_of: |_, _| Ok(0),
            rows: None,
        }
    }

    pub(super) fn keyed<G: Service<Proposal: Keyed>>(name: String) -> Target {
        let group_of = |command: &[u8], count| {
            let command: G::Proposal = Values::<G>::decode(command).map_err(|error| error.0)?;
            group_of_command(&command, count).map_err(|error| error.to_string())
        };
        Target { name, group_of, ..Target::first::<G>() }
    }

    pub(super) fn table<K: TableKey, V: Data>(name: String) -> Target {
        Target { rows: Some(RowQueries::new::<K>()), ..Target::keyed::<Table<K, V>>(name) }
    }

    pub(super) fn is_table(&self) -> bool {
        self.rows.is_some()
    }
}

/// Returns the group and the command for the change of one row.
pub(super) fn encode_step<K: TableKey, V: Data>(
    step: &Step<K, V>,
    groups: u32,
) -> Result<(u32, Bytes), String> {
    let command = link::encode::<Table<K, V>>(Values::<Table<K, V>>::NEWEST, step).map_err(|reason| {
        let key = step.first_key().map(|key| describe(&key)).unwrap_or_default();
        format!(
            "the table cannot take the row {key:.200}: {reason}. Deploy a program that keeps less of it, or correct the \
             row and reset the source"
        )
    })?;
    Ok((group_of_command(step, groups).map_err(|error| error.to_string())?, command.into()))
}

/// One worker's connection to the target.
pub(super) struct Writer {
    target: Target,
    groups: Groups,
    link: LinkId,
    cursors: Vec<LinkCursor>,
}

impl Writer {
    pub(super) async fn open(place: &Place, source: &str, target: &Target) -> Result<Writer, Failure> {
        let groups = place.groups(&target.name).await.map_err(Failure::Unreadable)?;
        let link = LinkId::from_hash(SourceId::new(source, 0).digest(b"source"));
        let cursor_of = |number| {
            let client = groups.client(number);
            async move { client?.link_cursor(link).await }
        };
        let reading = stream::iter(0..groups.count()).map(cursor_of).buffered(GROUPS_AT_ONCE);
        let cursors = reading.try_collect().await.map_err(unavailable)?;
        Ok(Writer { target: target.clone(), groups, link, cursors })
    }

    pub(super) fn groups(&self) -> u32 {
        self.groups.count()
    }

    /// The number of the source's commands that the target has.
    pub(super) fn total(&self) -> u64 {
        self.cursors.iter().map(|cursor| cursor.total).sum()
    }

    /// The number of the last batch of which the target has a command.
    pub(super) fn last_batch(&self) -> u64 {
        self.cursors.iter().map(|cursor| cursor.index).max().unwrap_or(0)
    }

    /// The number of a batch's commands that each group has.
    fn taken_of(&self, batch: &Batch) -> Vec<u64> {
        self.cursors
            .iter()
            .map(|cursor| if cursor.index == batch.number { cursor.within } else { 0 })
            .collect()
    }

    /// Returns the commands of the staged batch, if the target has exactly the batches before it.
    pub(super) fn resume(&self, batch: &Batch) -> Result<Commands, Failure> {
        let earlier = self.total() - self.taken_of(batch).iter().sum::<u64>();
        if earlier != batch.earlier {
            return Err(Failure::Lost(format!(
                "its target has {earlier} of its earlier commands instead of {}, because the program names another \
                 target, or because a shard has lost records",
                batch.earlier
            )));
        }
        if batch.count == 0 {
            return Ok(Commands::new());
        }
        Bincode::decode(&batch.commands).map_err(|error| Failure::Lost(error.0))
    }

    /// For a batch from before a reshape: the commands that the target lacks, with their new groups. The cursor of an
    /// old group is now in the group with the same number.
    pub(super) fn reroute(&self, batch: &Batch, commands: Commands) -> Result<Commands, Failure> {
        let route = |command: Bytes| Ok(((self.target.group_of)(&command, self.groups())?, command));
        untaken(commands, self.taken_of(batch)).map(route).collect::<Result<_, _>>().map_err(Failure::Refused)
    }

    /// Sends each group those commands of a staged batch that it lacks.
    pub(super) async fn deliver(&mut self, batch: u64, commands: Commands) -> Result<(), Failure> {
        let mut by_group = SmallMap::<u32, Vec<(u64, Vec<u8>)>>::new();
        for (group, command) in commands {
            by_group.entry(group).or_default().push((batch, command.into()));
        }
        let this = &*self;
        let sending = by_group.into_iter().map(|(group, mut commands)| async move {
            let client = this.groups.client(group)?;
            let known = this.cursors[group as usize];
            if known.total == 0 {
                wait_for_links_version(&client).await;
            }
            let version = (this.target.adapt)(&client, &mut commands).await?;
            let cursor = link::send(client, this.link, Some(known), &commands, version).await;
            cursor
                .map(|cursor| (group, cursor))
                .map_err(|reason| format!("the target's group {group} has not taken a command: {reason}"))
        });
        for (group, cursor) in try_join_all(sending).await.map_err(Failure::Refused)? {
            self.cursors[group as usize] = cursor;
        }
        Ok(())
    }

    /// Reads the rows with all that is delivered by now. Returns `None` if the target is no table.
    pub(super) fn rows(&self) -> Option<StoredRows> {
        Some(StoredRows::new(self.target.rows?, self.groups.clone()))
    }
}

/// A new group has a leader before it has agreed on its versions, and that is no failure of the source. If a pin or an
/// absent member keeps the version back, this returns all the same, and the group's refusal tells the remedy.
async fn wait_for_links_version(group: &AnyClient) {
    let is_pending = |status: Status| status.versions.library < LINKS_VERSION && status.hold.is_none();
    let waiting = async {
        while group.replica_status().await.is_ok_and(is_pending) {
            runtime::sleep(VERSION_INTERVAL).await;
        }
    };
    let _ = runtime::timeout(VERSION_TIMEOUT, waiting).await;
}

pub(super) fn unavailable(reason: String) -> Failure {
    Failure::Unreadable(format!("cannot read the target: {reason}"))
}

/// Leaves out so many of the first commands of each group.
fn untaken(commands: Commands, mut taken: Vec<u64>) -> impl Iterator<Item = Bytes> {
    commands.into_iter().filter_map(move |(group, command)| match taken.get_mut(group as usize) {
        Some(count) if *count > 0 => {
            *count -= 1;
            None
        }
        _ => Some(command),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_a_partly_delivered_batch_keeps_its_order() {
        let commands =
            [(0, "a"), (1, "b"), (0, "c"), (2, "d"), (1, "e")].map(|(group, text)| (group, text.into()));
        assert_eq!(Vec::from_iter(untaken(commands.into(), vec![1, 0, 1])), ["b", "c", "e"]);
    }
}
