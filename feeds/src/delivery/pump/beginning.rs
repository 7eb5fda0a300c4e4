//! Begins a link with a state, or with the rows of a table. Its commands pass through the cluster's
//! [beginnings](crate::delivery::beginnings).

use futures_util::FutureExt;
use lovebird_core::client::Client;
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::position::Position;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use super::Pump;
use crate::delivery::beginnings::{BEGINNINGS_NAME, BYTES_MAX, Beginnings, Change, LaneId, Refusal, Stage};
use crate::delivery::outlets::{Failure, Input, Proposals};
use crate::{Kind, SourceId, Start};

/// A piece ends with the command that reaches this size.
const PIECE_BYTES: usize = 1 << 20;

fn unreadable(error: impl ToString) -> Failure {
    Failure::Unreadable(format!("{BEGINNINGS_NAME}: {}", error.to_string()))
}

impl Pump {
    /// Makes sure that a link has delivered the state with which it begins. Returns `false` if the pump is stopped.
    pub(super) async fn begin_link(&mut self) -> Result<bool, Failure> {
        let is_link = matches!(self.task.feed.definition.kind, Kind::Link(_));
        if !is_link || self.lane.start != Start::State || self.has_begun {
            return Ok(true);
        }
        let groups = self.task.place.groups(BEGINNINGS_NAME).await.map_err(unreadable)?;
        let beginnings: Client<Beginnings> =
            groups.client(0).map_err(unreadable)?.retyped().without_session();
        while self.lane.checkpoint.is_none() {
            match self.load(&beginnings).await? {
                (Stage::Incomplete, _) => {
                    let Some((commands, end)) = self.commands_of_state().await? else { return Ok(false) };
                    self.save(&beginnings, commands, end).await?;
                }
                (Stage::Complete(end), commands) => {
                    self.pipe.resume(None).await?;
                    self.pipe.deliver(Input::Routed { index: end.index(), commands }, end).await?;
                    self.advance(end);
                }
                (Stage::Delivered, _) => {
                    let Some(lane) = self.task.claim().await else { return Ok(false) };
                    let checkpoint = lane.checkpoint.filter(|_| lane.epoch == self.lane.epoch);
                    let lost = || Failure::Lost("the cluster has lost its checkpoint".to_owned());
                    self.lane.checkpoint = Some(checkpoint.ok_or_else(lost)?);
                }
            }
        }
        // The commands may go only when no later pump can miss the checkpoint.
        self.store(self.lane.checkpoint).await?;
        self.change(&beginnings, Change::Delivered).await?;
        self.has_begun = true;
        Ok(true)
    }

    fn lane_id(&self) -> LaneId {
        (self.task.feed.name.clone(), self.task.group)
    }

    async fn change(&mut self, beginnings: &Client<Beginnings>, change: Change) -> Result<(), Failure> {
        let committed =
            beginnings.propose((self.lane_id(), self.lane.epoch, change)).await.map_err(unreadable)?;
        committed.reply.map_err(|refusal| match refusal {
            Refusal::Overtaken => Failure::Moved,
            Refusal::NoRoom => too_large(),
        })
    }

    /// The stage of this lane's beginning, and its commands if it is complete.
    async fn load(&mut self, beginnings: &Client<Beginnings>) -> Result<(Stage, Proposals), Failure> {
        let (mut commands, mut number) = (Proposals::new(), 0);
        loop {
            let answered =
                beginnings.query((self.lane_id(), self.lane.epoch, number), Read::Linearizable).await;
            match answered.map_err(unreadable)?.answer {
                (Stage::Complete(_), Some(piece)) => {
                    commands.extend(Bincode::decode::<Proposals>(&piece).map_err(unreadable)?);
                }
                (stage, _) => return Ok((stage, commands)),
            }
            number += 1;
        }
    }

    async fn save(
        &mut self,
        beginnings: &Client<Beginnings>,
        commands: Proposals,
        end: Position,
    ) -> Result<(), Failure> {
        let (writer, mut commands) = (runtime::random_u64().max(1), commands.into_iter());
        for number in 0.. {
            let (mut piece, mut bytes) = (Proposals::new(), 0);
            while bytes < PIECE_BYTES
                && let Some(command) = commands.next()
            {
                bytes += size_of::<u32>() + command.1.len();
                piece.push(command);
            }
            let piece = Bincode::encode(&piece).map_err(unreadable)?.into();
            let end = (commands.len() == 0).then_some(end);
            self.change(beginnings, Change::Store { writer, number, piece, end }).await?;
            if end.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// The commands of the source's present state, and the place in the log that follows it. `None` if the pump is stopped.
    async fn commands_of_state(&mut self) -> Result<Option<(Proposals, Position)>, Failure> {
        let Some(read) = self.task.feed.rows else {
            let Some((state, end)) = self.state().await? else { return Ok(None) };
            let commands = self.route(state).await?;
            if end.index() == 0 && !commands.is_empty() {
                let reason =
                    "the link can deliver the initial state of its source only after a first record there";
                return Err(Failure::Unreadable(reason.to_owned()));
            }
            return Ok(Some((commands, end)));
        };
        // A row that is written meanwhile leaves the scan, and comes through the log after `end`.
        let table = self.source().await?;
        let end = table.backlog(0, true).await.map_err(Failure::Unreadable)?.end;
        let (mut commands, mut bytes, mut after) = (Proposals::new(), 0, 0);
        while after < end.index() {
            let Some(rows) = self.task.unless_stopped(read(table.clone(), after, end.index())).await else {
                return Ok(None);
            };
            let rows = rows.map_err(Failure::Unreadable)?;
            after = rows.last().map_or(end.index(), |row| row.index);
            let more = self.route(Input::Records(rows)).await?;
            bytes += more.iter().map(|(_, command)| command.len()).sum::<usize>();
            if bytes > BYTES_MAX {
                return Err(too_large());
            }
            commands.extend(more);
        }
        Ok(Some((commands, end)))
    }

    /// Runs the link's function, on the feed's thread.
    async fn route(&mut self, input: Input) -> Result<Proposals, Failure> {
        let feed = self.task.feed.clone();
        let target = feed.definition.names().last().unwrap_or_default();
        let count = self.task.place.groups(target).await.map_err(Failure::Unreadable)?.count();
        let source = SourceId::new(&feed.name, self.task.group);
        let routing = async move { feed.outlet.rehearse(&source, (feed.adapt)(input), count) };
        self.task.isolation.run(routing.boxed()).await
    }
}

fn too_large() -> Failure {
    Failure::Unreadable(format!(
        "the commands with which links begin may take {} MiB at a time: wait for the other groups, or begin with fewer commands",
        BYTES_MAX >> 20
    ))
}
