//! Delivers into other groups. Each of them stores a [cursor](LinkCursor), and admits only the command that follows it.
//!
//! A pump continues at the checkpoint, and leaves out the commands that a target has already. It asks a target for its cursor only when it
//! has something to send there, so idle targets sleep on. The mark is the number of all commands.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use lovebird_core::collections::SmallMap;
use lovebird_core::error::ProposeError;
use lovebird_core::format::codec::Encoding;
use lovebird_core::format::era::Fork;
use lovebird_core::format::link::{LinkCursor, LinkId};
use lovebird_core::format::position::Position;
use lovebird_core::format::record::PAYLOAD_BYTES_MAX;
use lovebird_core::ports::runtime::join_all;
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;

use super::items::Decoder;
use super::{Failure, Input, Outlet, Pipe, Proposals, Rest, Surroundings};
use crate::SourceId;
use crate::delivery::place::{AnyClient, Groups};
use crate::delivery::registry::Checkpoint;

/// A request ends with the command that reaches one of these limits.
const REQUEST_BYTES: usize = 1 << 20;
const REQUEST_COMMANDS: usize = 1 << 14;

/// Encoded commands, each with the log index of the record that has caused it.
type Commands = Vec<(u64, Vec<u8>)>;

/// Returns the commands for each of so many target groups.
type Route = dyn Fn(&SourceId, Input, u32) -> Result<SmallMap<u32, Commands>, Failure> + Send + Sync;

/// Encodes the commands again if their target has not switched to its newest encoding yet. Returns the version of the
/// target that must be in force before they are sent.
pub(crate) type Adapt = for<'a> fn(&'a AnyClient, &'a mut Commands) -> BoxFuture<'a, Result<u32, String>>;

pub(crate) struct Link {
    adapt: Adapt,
    target: String,
    route: Box<Route>,
}

struct LinkPipe {
    outlet: Arc<Link>,
    lane: Surroundings,
    id: LinkId,
    cursors: SmallMap<u32, LinkCursor>,
    total: u64,
    /// After a restore: the number of commands in the targets that come from records after the checkpoint.
    retraced: u64,
}

impl Link {
    pub(crate) fn new<G: Service, T: 'static, I: IntoIterator<Item = G::Proposal>>(
        decoder: Decoder<T>,
        target: String,
        map: impl Fn(T) -> I + Send + Sync + 'static,
        group_of: fn(&G::Proposal, u32) -> Result<u32, ProposeError>,
    ) -> Link {
        let route = move |source: &SourceId, input, count| {
            let mut routed = SmallMap::<u32, Commands>::new();
            if let Input::Routed { index, commands } = input {
                commands
                    .into_iter()
                    .for_each(|(group, command)| routed.entry(group).or_default().push((index, command)));
                return Ok(routed);
            }
            for (id, item) in decoder.items(source, input)? {
                for command in map(item) {
                    let group =
                        group_of(&command, count).map_err(|error| Failure::Refused(error.to_string()))?;
                    routed.entry(group).or_default().push((
                        id.index,
                        encode::<G>(Values::<G>::NEWEST, &command).map_err(Failure::Refused)?,
                    ));
                }
            }
            Ok(routed)
        };
        Link {
            adapt: |target, commands| adapt::<G>(target, commands).boxed(),
            target,
            route: Box::new(route),
        }
    }
}

pub(crate) fn encode<G: Service>(encoding: Encoding, command: &G::Proposal) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(120);
    match Values::<G>::write_proposal(encoding, command, &mut bytes) {
        Ok(()) if bytes.len() <= PAYLOAD_BYTES_MAX => Ok(bytes),
        Ok(()) => {
            Err(format!("a command has {} bytes, at most {PAYLOAD_BYTES_MAX} are allowed", bytes.len()))
        }
        Err(error) => Err(format!("a command cannot be encoded: {error}")),
    }
}

pub(crate) async fn adapt<G: Service>(target: &AnyClient, commands: &mut Commands) -> Result<u32, String> {
    let mut version = 1;
    if Values::<G>::HAS_UNSTATED_VERSIONS {
        // The leader refuses a command that cannot be decoded.
        for command in commands.iter().filter_map(|(_, bytes)| Values::<G>::decode(bytes).ok()) {
            version = version.max(Values::<G>::unstated_version(&command));
        }
    }
    if Values::<G>::SWITCHES && target.encoding_of::<G>().await == Encoding::Bincode {
        for (_, bytes) in commands {
            *bytes = encode::<G>(Encoding::Bincode, &Values::<G>::decode(bytes).map_err(|error| error.0)?)?;
        }
    }
    Ok(version)
}

impl Outlet for Link {
    fn rehearse(&self, source: &SourceId, input: Input, groups: u32) -> Result<Proposals, Failure> {
        let mut proposals = Proposals::new();
        for (number, commands) in (self.route)(source, input, groups)? {
            proposals.extend(commands.into_iter().map(|(_, command)| (number, command)));
        }
        Ok(proposals)
    }

    fn open(self: Arc<Self>, lane: Surroundings) -> Box<dyn Pipe> {
        let id = id_of(&lane.source, lane.epoch);
        Box::new(LinkPipe { outlet: self, lane, id, cursors: SmallMap::new(), total: 0, retraced: 0 })
    }
}

/// Each reset makes a new link of a lane.
pub(crate) fn id_of(source: &SourceId, epoch: u64) -> LinkId {
    let salt = [u64::from(source.group()), epoch].map(u64::to_le_bytes);
    LinkId::from_hash(source.digest(salt.as_flattened()))
}

/// The cursor of a link in each of its targets.
pub(crate) async fn cursors_in(targets: Groups, id: LinkId) -> Result<SmallMap<u32, LinkCursor>, String> {
    let cursor_of = |number| {
        let client = targets.client(number);
        async move { client?.link_cursor(id).await.map(|cursor| (number, cursor)) }
    };
    let cursors: Vec<_> = stream::iter(0..targets.count()).map(cursor_of).buffered(16).try_collect().await?;
    Ok(cursors.into_iter().collect())
}

impl LinkPipe {
    async fn route(&self, input: Input, targets: &Groups) -> Result<SmallMap<u32, Commands>, Failure> {
        let outlet = self.outlet.clone();
        let source = self.lane.source.clone();
        let count = targets.count();
        self.lane.isolation.run(async move { (outlet.route)(&source, input, count) }.boxed()).await
    }
}

/// Compares the restored targets with the checkpoint. At a cut, they may be ahead of it, as they are after any crash. Without a
/// cut, `in_targets` leaves out what is retraced. No target then has more than its share, so the sum shows if one has less.
fn compare_totals(in_targets: u64, expected: u64, fork: Fork) -> Result<(), Failure> {
    match in_targets {
        total if total == expected => Ok(()),
        total if total > expected && fork == Fork::AtCut => Ok(()),
        total => Err(Failure::Lost(format!(
            "after a restore, the targets have {total} commands of this link, but its source has sent {expected}"
        ))),
    }
}

#[async_trait]
impl Pipe for LinkPipe {
    async fn resume(&mut self, checkpoint: Option<Checkpoint>) -> Result<Option<Position>, Failure> {
        self.cursors.clear();
        self.total = checkpoint.map_or(0, |checkpoint| checkpoint.mark);
        Ok(checkpoint.map(|checkpoint| checkpoint.position))
    }

    async fn reach_after_restore(&mut self) -> Result<Option<u64>, Failure> {
        let targets = self.lane.place.groups(&self.outlet.target).await.map_err(Failure::Unreadable)?;
        self.cursors = cursors_in(targets, self.id).await.map_err(Failure::Unreadable)?;
        self.retraced = 0;
        Ok(self.cursors.values().map(|cursor| cursor.index).max())
    }

    async fn retrace(&mut self, input: Input) -> Result<(), Failure> {
        let targets = self.lane.place.groups(&self.outlet.target).await.map_err(Failure::Unreadable)?;
        for (number, commands) in self.route(input, &targets).await? {
            let cursor = self.cursors.get(&number).copied().unwrap_or_default();
            self.retraced += count_taken(&commands, cursor) as u64;
        }
        Ok(())
    }

    async fn check_after_restore(&mut self, fork: Fork) -> Result<(), Failure> {
        if fork == Fork::AtCut {
            self.reach_after_restore().await?;
        }
        let in_targets: u64 = self.cursors.values().map(|cursor| cursor.total).sum();
        compare_totals(in_targets.saturating_sub(self.retraced), self.total, fork)
    }

    async fn deliver(&mut self, input: Input, _: Position) -> Result<Option<Rest>, Failure> {
        let targets = self.lane.place.groups(&self.outlet.target).await.map_err(Failure::Refused)?;
        let mut routed = self.route(input, &targets).await?;
        let adapt = self.outlet.adapt;
        let sending = routed.iter_mut().map(|(number, commands)| {
            let (client, id, known) = (targets.client(*number), self.id, self.cursors.get(number).copied());
            async move {
                let client = client?;
                let version = adapt(&client, commands).await?;
                send(client, id, known, commands, version).await
            }
        });
        let results = join_all(sending).await;
        for ((number, commands), result) in routed.iter().zip(results) {
            let refused = |reason| {
                Failure::Refused(format!("the target's group {number} has not taken a command: {reason}"))
            };
            self.cursors.insert(*number, result.map_err(refused)?);
            self.total += commands.len() as u64;
        }
        Ok(None)
    }

    fn mark(&self) -> u64 {
        self.total
    }
}

/// Sends the commands that one target lacks. They are those of whole records.
pub(crate) async fn send(
    target: AnyClient,
    id: LinkId,
    known: Option<LinkCursor>,
    commands: &[(u64, Vec<u8>)],
    version: u32,
) -> Result<LinkCursor, String> {
    let mut cursor = match known {
        Some(cursor) => cursor,
        None => target.link_cursor(id).await?,
    };
    loop {
        match next_request(commands, cursor) {
            [] => return Ok(cursor),
            request => cursor = target.propose_linked(id, cursor, request, version).await?,
        }
    }
}

/// The number of these commands that a target with this cursor has.
fn count_taken(commands: &[(u64, Vec<u8>)], cursor: LinkCursor) -> usize {
    let earlier = commands.partition_point(|(index, _)| *index < cursor.index);
    let up_to_cursor = commands.partition_point(|(index, _)| *index <= cursor.index);
    up_to_cursor.min(earlier.saturating_add(cursor.within as usize))
}

/// The commands that follow a cursor, as far as they fit into one request.
fn next_request(commands: &[(u64, Vec<u8>)], cursor: LinkCursor) -> &[(u64, Vec<u8>)] {
    let missing = &commands[count_taken(commands, cursor)..];
    let mut bytes = 0;
    let count = missing.iter().take(REQUEST_COMMANDS).take_while(|(_, command)| {
        bytes += command.len();
        bytes - command.len() < REQUEST_BYTES
    });
    &missing[..count.count()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_continues_within_the_commands_of_a_record() {
        let commands = [(3, vec![1]), (5, vec![2]), (5, vec![3]), (6, vec![4])];
        let after = |index, within| next_request(&commands, LinkCursor { index, within, total: 0 });
        assert_eq!(after(0, 0), &commands);
        assert_eq!(after(5, 1), &commands[2..]);
        assert_eq!(after(5, 9), &commands[3..]);
        assert!(after(6, 1).is_empty());
    }

    #[test]
    fn a_request_ends_with_the_command_that_fills_it() {
        let commands = [(1, vec![0; REQUEST_BYTES - 1]), (2, vec![0; 5]), (3, vec![0])];
        assert_eq!(next_request(&commands, LinkCursor::default()).len(), 2);
    }

    #[test]
    fn restored_targets_may_be_ahead_only_at_a_cut() {
        let continues = |fork| [7, 8, 9].map(|total| compare_totals(total, 8, fork).is_ok());
        assert_eq!(continues(Fork::AtCut), [false, true, true]);
        assert_eq!(continues(Fork::Uneven), [false, true, false]);
    }
}
