//! Reads the messages of the nodes, and does what they say. The texts are under test, so this module decides by them.

use std::collections::BTreeMap;
use std::time::Duration;

use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_storage::{Disk, repair};

use super::rescue;
use crate::cluster::OPERATOR;
use crate::mixed::scene::{Broken, INTERVAL, Scene};
use crate::plan::{Feature, Rng};
use crate::world::Crash;

/// A node that may repair itself gets this long, before the operator follows its alarm.
const AUTOMATIC_PATIENCE: Duration = Duration::from_secs(5);

const RESCUE: &str = "`lovebird rescue`";
const NOT_NEEDED: &str = "no longer needs its data";
const REPAIR: &str = "`lovebird repair --data";
const DELETE: &str = "To start anyway, delete this file";
const RESTART: [&str; 3] = ["start the node again", "Start one of these nodes", "upgrade this node"];

struct Operator<'a> {
    scene: &'a Scene,
    /// When each alarm was first seen.
    alarms: BTreeMap<String, Instant>,
    /// How often each node has advised a rescue since the timed faults have ended.
    rescue_advice: BTreeMap<NodeId, u32>,
}

/// Ends only if some advice cannot be followed.
pub(crate) async fn follow_advice(scene: &Scene) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let mut operator = Operator { scene, alarms: BTreeMap::new(), rescue_advice: BTreeMap::new() };
    loop {
        runtime::sleep(INTERVAL).await;
        for node in cluster.ids() {
            operator.look_at(node).await?;
        }
        if !scene.is_attended() {
            continue;
        }
        cluster.start_missing_members();
        if scene.plan.has_builds() && cluster.leader_status().is_some_and(|status| status.hold.is_some()) {
            cluster.release_hold().await;
        }
        if scene.plan.has_builds() {
            cluster.release_inherited_holds().await;
        }
        // The advice is to try again with all nodes started, and only then to rescue.
        operator.rescue_advice.retain(|node, _| cluster.machine(*node).is_damaged());
        if operator.rescue_advice.values().any(|times| *times > 1)
            && let Some(_claim) = cluster.try_claim()
        {
            operator.rescue_advice.clear();
            cluster.close().await;
            let nodes: Vec<u64> =
                cluster.ids().into_iter().filter(|id| cluster.machine(*id).has_directory()).collect();
            rescue(scene, &nodes, &mut Rng::new(runtime::random_u64(), 0))?;
        }
    }
}

impl Operator<'_> {
    async fn look_at(&mut self, node: NodeId) -> Result<(), Broken> {
        let cluster = &self.scene.cluster;
        let machine = cluster.machine(node);
        let last_words = machine.last_words();
        if machine.is_up() && machine.is_damaged() && !machine.has_failing_disk() {
            return match last_words {
                Some(message) => self.follow(node, &message),
                None => self.read_alarms(node).await,
            };
        }
        if self.scene.is_attended() {
            let has_stopped_group = |node: lovebird::host::AnyNode| {
                node.groups_report().replicas.iter().any(|it| it.activity.failure().is_some())
            };
            if machine.has_failing_disk() && cluster.node(node).is_ok_and(has_stopped_group) {
                cluster.kill(node, Crash::Process);
            }
            if !machine.is_up() || last_words.is_some() {
                cluster.restart(node);
            }
        }
        Ok(())
    }

    fn follow(&mut self, node: NodeId, message: &str) -> Result<(), Broken> {
        let Scene { cluster, checker, .. } = self.scene;
        let machine = cluster.machine(node);
        cluster.kill(node, Crash::Process);
        if message.contains(NOT_NEEDED) {
            return Ok(());
        }
        if message.contains(RESCUE) {
            *self.rescue_advice.entry(node).or_default() += u32::from(self.scene.is_attended());
        } else if message.contains(REPAIR) {
            checker.record("repair commands", machine.path.display());
            repair::request(&machine.disk, &machine.path)?;
        } else if let Some(file) =
            message.split(' ').find(|word| word.starts_with('/') && message.contains(DELETE))
        {
            checker.record("deleted files", file);
            machine.disk.remove(file.as_ref())?;
        } else if !RESTART.iter().any(|advice| message.contains(advice)) {
            return Err(format!("node {node} ends without advice that fits: {message}").into());
        }
        cluster.restart(node);
        Ok(())
    }

    async fn read_alarms(&mut self, node: NodeId) -> Result<(), Broken> {
        let command = format!("`lovebird repair {node} --group ");
        for alarm in self.scene.troubles(node) {
            // The node's log then names the damaged file.
            if alarm.contains("cannot be read; the log of this node says why") && self.has_lasted(&alarm) {
                self.alarms.remove(&alarm);
                return self.follow(node, REPAIR);
            }
            let Some((label, _)) = alarm.split_once(&command).and_then(|(_, rest)| rest.split_once('`'))
            else {
                continue;
            };

            if self.scene.plan.has(Feature::NoRepair) || self.has_lasted(&alarm) {
                return self.repair_replica(node, label).await;
            }
        }
        Ok(())
    }

    fn has_lasted(&mut self, alarm: &str) -> bool {
        Instant::now()
            >= *self.alarms.entry(alarm.to_owned()).or_insert_with(Instant::now) + AUTOMATIC_PATIENCE
    }

    async fn repair_replica(&mut self, node: NodeId, label: &str) -> Result<(), Broken> {
        let scene = self.scene;
        let operator = scene.operator().with_timeout(AUTOMATIC_PATIENCE / 2);
        let Ok(directory) = operator.directory().await else { return Ok(()) };
        let group = directory.map_or(label.parse().ok(), |directory| directory.find(label));
        let machine = scene.cluster.machine(node);
        let Some(group) = group.filter(|_| machine.is_damaged()) else { return Ok(()) };
        let result = operator.for_group(group).repair(&scene.transport(OPERATOR), node).await;
        scene.checker.record("repair commands", format_args!("group {label} on node {node}: {result:?}"));
        match result.map_err(|error| error.to_string()) {
            _ if machine.has_failing_disk() || !machine.is_damaged() => Ok(()),
            Err(message) if message.contains(RESCUE) || message.contains(REPAIR) => {
                self.follow(node, &message)
            }
            _ => Ok(()),
        }
    }
}
