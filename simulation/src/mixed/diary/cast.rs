//! How the diaries take part in incidents.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lovebird::host::Program;
use lovebird::{GroupId, Model, NodeId, OnceKey, Read};

use super::{Action, Caller, Cause, Command, Diaries};
use crate::mixed::cast::{Cast, Errand, Fork, Lineage, Sent, Visitor};
use crate::mixed::check::lives::Life;
use crate::mixed::faults::VISITOR;
use crate::mixed::faults::poison::Poisons;
use crate::mixed::operator::ends_of;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Feature, Plan};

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

    fn visitor<'a>(&self, scene: &'a Scene, through: Option<(GroupId, &[NodeId])>) -> Box<dyn Visitor + 'a> {
        Box::new(match through {
            Some((group, nodes)) => Caller::through(scene, VISITOR, group, nodes),
            None => Caller::new(scene, VISITOR),
        })
    }
}

impl Caller<'_> {
    fn command_for(&self, errand: Errand, plan: &Plan) -> (Command, Option<OnceKey>) {
        match errand {
            Errand::Any => (self.command(Action::Nothing), None),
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
            let (command, key) = self.command_for(errand, &self.scene.plan);
            let result = Caller::send(self, group, &command, key.as_ref()).await?;
            Ok(result.map_or_else(Sent::from, |_| Sent::Acknowledged))
        })
    }

    fn read(&self, group: GroupId, read: Read, timeout: Duration) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let client = self.client(group).await.with_timeout(timeout);
            drop(super::read(self.scene, &client, group, read).await);
        })
    }
}
