//! How the diaries take part in incidents.

use std::time::{Duration, SystemTime};

use futures_util::future::LocalBoxFuture;
use lovebird::host::Program;
use lovebird::{GroupId, Model, NodeId, OnceKey, Read};

use super::clients::Caller;
use super::readers;
use super::{Action, Cause, Command, Diaries, NAME};
use crate::check::Broken;
use crate::cluster::Cluster;
use crate::diaries::lives::{Ends, Life};
use crate::mixed::cast::{Cast, Errand, Fork, Lineage, Oracle, Sent, Turn, Visitor};
use crate::mixed::poisons::Poisons;
use crate::plan::{FIRST_NAMED_GROUP, Feature, Plan};
use crate::world::true_time;

impl Cast for Diaries {
    fn groups(&self) -> Vec<GroupId> {
        Diaries::groups(self)
    }

    fn is_on_disk(&self, _: GroupId) -> bool {
        Diaries::is_on_disk(self)
    }

    fn model(&self, _: GroupId) -> Model {
        if self.plan.has(Feature::Primary) { Model::PrimaryBackup } else { Model::StateMachine }
    }

    fn reshape(&self) -> Option<&'static str> {
        (!Diaries::is_on_disk(self)).then_some("from memory to disk")
    }

    fn reshaped_program(&self) -> Program {
        self.program_on_disk()
    }

    fn life(&self) -> usize {
        self.lives().number()
    }

    fn lineage(&self, life: usize) -> Lineage {
        let lives = self.lives();
        Lineage { origin: lives.get(life).origin, is_uneven: lives.get(life).is_uneven }
    }

    fn forks(&self) -> u64 {
        self.lives().forks()
    }

    fn on_fork(&self, fork: Fork<'_>) {
        let mut lives = self.lives();
        match fork {
            Fork::Restore { life, ends, founder } => {
                let restored = lives.get(life).restored(&ends_of(ends), founder);
                lives.begin(restored);
            }
            Fork::Loss(ends) => ends.iter().for_each(|(group, after)| lives.may_lose(*group, *after)),
            Fork::Rescue => lives.go_on().is_rescued = true,
            Fork::Reshape { founder } => {
                let life = lives.go_on();
                life.is_reshaped = true;
                life.on_import(founder);
            }
            Fork::Empty => {
                let empty = Life::empty(lives.number() + 1);
                lives.begin(empty);
            }
        }
    }

    fn poisons(&self) -> &Poisons {
        &self.poisons
    }

    fn next_poison(&self) -> u64 {
        self.lives().next_number()
    }

    fn on_poison(&self, group: GroupId, number: u64) {
        self.lives().present_mut().skips.on_send(group, number);
    }

    fn visitor<'a>(
        &'a self,
        cluster: &'a Cluster,
        address: u64,
        through: Option<(GroupId, &[NodeId])>,
    ) -> Box<dyn Visitor + 'a> {
        Box::new(match through {
            Some((group, nodes)) => Caller::through(self, cluster, address, group, nodes),
            None => Caller::new(self, cluster, address),
        })
    }

    fn oracle(&self) -> Option<&dyn Oracle> {
        Some(self)
    }
}

impl Oracle for Diaries {
    fn heal_outside(&self) {
        self.outside.heal();
    }

    fn client_commands(&self, group: GroupId) -> usize {
        self.lives().present().rows(group).filter(|row| matches!(row.cause, Cause::Client(_))).count()
    }

    fn on_turn(&self, poison: u64, turn: Turn) {
        self.lives().present_mut().skips.update(poison, |fate| match turn {
            Turn::Logged(index) => fate.index = index,
            Turn::Risked => fate.is_risked = true,
            Turn::Skipped => fate.skipped_at = Some(true_time()),
        });
    }

    fn is_complete(&self, life: usize, ends: &[(String, u64)], time: SystemTime) -> bool {
        self.lives().get(life).is_complete(&ends_of(ends), time)
    }

    fn check_instant(
        &self,
        life: usize,
        ends: &[(String, u64)],
        latest: Option<SystemTime>,
    ) -> Result<(), Broken> {
        self.lives().get(life).check_instant(&ends_of(ends), latest)
    }

    fn has_true_log_time(&self, life: usize, time: SystemTime, tolerance: Duration) -> bool {
        self.lives().get(life).has_true_log_time(time, tolerance)
    }

    fn has_late_log_time(&self, life: usize, tolerance: Duration) -> bool {
        self.lives().get(life).has_late_log_time(tolerance)
    }
}

/// The ends of the first group and of the shards, among groups with these labels.
fn ends_of(groups: &[(String, u64)]) -> Ends {
    let id_of = |label: &str| match label.split_once('/') {
        Some((NAME, number)) => Some(FIRST_NAMED_GROUP + number.parse::<GroupId>().ok()?),
        _ => (label == "0").then_some(0),
    };
    groups.iter().filter_map(|(label, index)| Some((id_of(label)?, *index))).collect()
}

impl Caller<'_> {
    fn command_for(&self, errand: Errand, plan: &Plan) -> (Command, Option<OnceKey>) {
        match errand {
            Errand::Any | Errand::Keyed => (self.command(Action::Nothing), None),
            Errand::Bulky { command_bytes, reply_bytes } => {
                let action = if reply_bytes > 0 { Action::Reply(reply_bytes) } else { Action::Nothing };
                (Command { text: "x".repeat(command_bytes as usize), ..self.command(action) }, None)
            }
            Errand::Poison(number) => (
                Command { cause: Cause::Poison(number), action: Action::Nothing, text: String::new() },
                plan.has(Feature::Keys).then(|| OnceKey::plain(format!("poison-{number}"))),
            ),
        }
    }
}

impl Visitor for Caller<'_> {
    fn send(&self, group: GroupId, errand: Errand) -> LocalBoxFuture<'_, Result<Sent, Broken>> {
        Box::pin(async move {
            let (command, key) = self.command_for(errand, &self.diaries.plan);
            if matches!(errand, Errand::Keyed) {
                return self.send_with_key(group, &command).await;
            }
            let result = Caller::send(self, group, &command, key.as_ref()).await?;
            Ok(result.map_or_else(Sent::from, |_| Sent::Acknowledged))
        })
    }

    fn read(&self, group: GroupId, read: Read, timeout: Duration) -> LocalBoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let client = self.client(group).await.with_timeout(timeout);
            readers::read(self.diaries, &client, group, read)
                .await
                .map(drop)
                .map_err(|error| error.to_string())
        })
    }
}
