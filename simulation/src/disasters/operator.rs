//! An operator who reads the nodes' messages, and does what they say. The texts are under test, so this module decides by them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use lovebird::host::AnyNode;
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::{Health, ReplicaActivity, Standing};
use lovebird_storage::repair;

use super::Broken;
use super::clients::CLIENTS;
use super::machine::{State, StoryMachine};
use super::rescue::rescue;
use super::world::{NODES, StoryWorld};
use crate::cluster::OPERATOR;
use crate::lock;

/// Pause between two looks at the nodes.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);

/// Time limit for a recovery. It allows for several starts that wait for the other nodes in vain. It also allows for a
/// transfer that a partition has stalled, which a repair gives up only after 90 s.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(200);

/// A node that repairs itself gets this long, before the operator follows its alarm.
const AUTOMATIC_PATIENCE: Duration = Duration::from_secs(5);

pub(super) struct Operator {
    world: Arc<StoryWorld>,
    /// The events of the nodes that are in the journal.
    seen: BTreeSet<(NodeId, u64)>,
    /// When each alarm was first seen.
    alarms: BTreeMap<String, Instant>,
    /// How often each node has advised a rescue during this recovery.
    rescue_advice: BTreeMap<NodeId, u32>,
}

impl Operator {
    pub(super) fn new(world: Arc<StoryWorld>) -> Operator {
        Operator { world, seen: BTreeSet::new(), alarms: BTreeMap::new(), rescue_advice: BTreeMap::new() }
    }

    /// Follows all advice, until the cluster is whole and has served each client.
    pub(super) async fn recover(&mut self) -> Result<(), Broken> {
        let (deadline, mut replies) = (Instant::now() + RECOVERY_TIMEOUT, lock(&self.world.oracle).replies());
        self.rescue_advice.clear();
        self.alarms.clear();
        loop {
            self.look().await?;
            // The advice is to try again with all nodes started, and only then to rescue.
            if self.rescue_advice.values().any(|times| *times > 1) {
                self.rescue_advice.clear();
                rescue(&self.world).await?;
                replies = lock(&self.world.oracle).replies();
            }
            match self.check_recovered(replies).await {
                Ok(()) => return Ok(()),
                Err(lack) if Instant::now() >= deadline => {
                    return Err(format!("the advice does not help: {lack}").into());
                }
                Err(_) => runtime::sleep(INTERVAL).await,
            }
        }
    }

    /// Looks at each node once, and follows all advice except that to rescue.
    pub(super) async fn look(&mut self) -> Result<(), Broken> {
        for machine in self.world.machines.clone() {
            match machine.state() {
                State::Down => machine.start(&self.world),
                State::Starting => {}
                State::Running(node) => self.read_report(machine.id, &node).await?,
                State::Ended(message) => self.follow(&machine, &message)?,
            }
        }
        Ok(())
    }

    fn follow(&mut self, machine: &Arc<StoryMachine>, message: &str) -> Result<(), Broken> {
        machine.kill();
        if message.contains("`lovebird rescue`") {
            *self.rescue_advice.entry(machine.id).or_default() += 1;
        } else if message.contains("`lovebird repair --data") {
            self.world.journal.record("repair commands", machine.path.display());
            repair::request(&machine.disk, &machine.path)?;
        } else if !["start the node again", "Start one of these nodes"]
            .iter()
            .any(|advice| message.contains(advice))
        {
            return Err(format!("node {} ends without advice that fits: {message}", machine.id).into());
        }
        machine.start(&self.world);
        Ok(())
    }

    async fn read_report(&mut self, id: NodeId, node: &AnyNode) -> Result<(), Broken> {
        let Ok(report) = node.endpoint().report(0).await else { return Ok(()) };
        for event in report.events.iter().filter(|event| self.seen.insert((id, event.id))) {
            self.world.journal.note(format!("node {id} reports: {}", event.text));
            if event.text.contains("repaired: ") {
                self.world.journal.count("repairs");
            }
        }
        let command = format!("`lovebird repair {id} --group ");
        for alarm in &report.troubles {
            let Some((label, _)) = alarm.split_once(&command).and_then(|(_, rest)| rest.split_once('`'))
            else {
                continue;
            };
            let since = *self.alarms.entry(alarm.clone()).or_insert_with(Instant::now);
            if !self.world.is_automatic || Instant::now() >= since + AUTOMATIC_PATIENCE {
                self.repair_replica(id, label).await?;
            }
        }
        Ok(())
    }

    async fn repair_replica(&mut self, id: NodeId, label: &str) -> Result<(), Broken> {
        let operator = self.world.operator(&NODES);
        let Ok(directory) = operator.directory().await else { return Ok(()) };
        let Some(group) = directory.map_or(label.parse().ok(), |directory| directory.find(label)) else {
            self.world.journal.note(format!("no node knows the group {label}"));
            return Ok(());
        };
        let result = operator.for_group(group).repair(&self.world.transport(OPERATOR), id).await;
        self.world.journal.record("repair commands", format!("group {label} on node {id}: {result:?}"));
        match result.map_err(|error| error.to_string()) {
            Err(message)
                if message.contains("`lovebird rescue`") || message.contains("`lovebird repair --data") =>
            {
                self.follow(&self.world.machine(id).clone(), &message)
            }
            _ => Ok(()),
        }
    }

    async fn check_recovered(&self, replies: usize) -> Result<(), Broken> {
        for id in NODES {
            let State::Running(node) = self.world.machine(id).state() else {
                return Err(format!("node {id} does not run").into());
            };
            for replica in node.groups_report().replicas {
                if let ReplicaActivity::Stopped(reason) = replica.activity {
                    return Err(format!("group {} has stopped on node {id}: {reason}", replica.group).into());
                }
            }
            if node.health() != Health::Ready {
                return Err(format!("node {id} is not ready: {:?}", node.health()).into());
            }
            for group in self.world.groups() {
                let members = node.endpoint().status(group).await?.members;
                if members.len() != NODES.len()
                    || members.iter().any(|member| member.standing != Standing::Voter)
                {
                    return Err(format!("group {group} on node {id} has the members {members:?}").into());
                }
            }
        }
        let waiting =
            CLIENTS.into_iter().find(|client| !lock(&self.world.oracle).has_served(*client, replies));
        waiting.map_or(Ok(()), |client| Err(format!("client {client} is not served").into()))
    }
}
