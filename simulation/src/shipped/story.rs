//! The phases of a run.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join_all, select};
use lovebird::check::Rng;
use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::ports::runtime;

use super::calendar::Calendar;
use super::clients::{Caller, Clients};
use super::probe::{Probe, TIMEOUT};
use super::programs::{Programs, lanes};
use super::recording::Recording;
use crate::check::Invariant;
use crate::cluster::observer::{observe_links, observe_nodes};
use crate::cluster::{Cluster, Software};
use crate::mixed::inject_faults;
use crate::plan::{Fault, OpKind, Plan, ReadKind, UnsyncedData};

/// If the logs still grow after this time, the service probably has timers that repeat.
const QUIET_TIMEOUT: Duration = Duration::from_secs(4);

/// The number of commands that each client sends between two leaps, after the faults.
const BURST_COMMANDS: u64 = 8;

/// Plays a plan up to its first violation.
pub(super) async fn play(plan: Plan, recording: Arc<Recording>) {
    let checker = &recording.checker;
    checker.start();
    plan.groups
        .iter()
        .flat_map(|groups| DIRECTORY_GROUP..groups.ids().end)
        .for_each(|id| checker.add_group(id));
    let software = Software::Shipped(Arc::new(Programs::new(recording.clone())));
    let cluster = Cluster::start(&plan, software, checker.clone(), None);
    if checker.keeps_events() {
        observe_links(cluster.links(), checker);
        cluster.observe_syncs();
    }
    // The audit compares bytes, and the verdict compares values.
    let observer = runtime::spawn(observe_nodes(cluster.clone(), checker.clone(), |_, _| {}));
    let phases = async {
        if let Err(missing) = run_phases(&plan, &cluster, &recording).await {
            checker.violation(
                Invariant::Liveness,
                format!("{missing}\nThe cluster has had {TIMEOUT:?} without a fault."),
            );
        }
    };
    select(pin!(phases), pin!(checker.wait_for_violation(None))).await;
    observer.abort();
    cluster.end();
    // The killed tasks close their stores.
    runtime::sleep(Duration::from_millis(1)).await;
}

async fn run_phases(plan: &Plan, cluster: &Arc<Cluster>, recording: &Arc<Recording>) -> Result<(), String> {
    let probe = Probe { plan, cluster, recording };
    let mut calendar = Calendar::new(plan.seed, cluster, recording);
    let rng = &mut Rng::new(plan.seed, 42);

    // The cluster forms without faults, so each feed reads its source from the first command.
    let groups = probe.wait_for_start().await?;
    let clients = Clients::new(plan, recording.clone());
    recording.leaders_work.store(true, Ordering::Relaxed);
    let mut callers = Vec::new();
    let connected: Vec<_> =
        plan.clients.iter().map(|client| Arc::new(clients.connect(cluster, &groups, client))).collect();
    for (client, caller) in plan.clients.iter().zip(&connected) {
        let from = Duration::from_millis(client.from_ms.min(plan.length_ms));
        callers.extend(
            client.callers.iter().map(|ops| madsim::task::spawn(caller.clone().run(from, ops.clone()))),
        );
    }
    select(pin!(inject_faults(plan, cluster)), pin!(calendar.accompany_faults())).await;
    if plan.beyond {
        return Ok(());
    }

    // Healing also finishes the upgrade. The clients go on until the versions have switched.
    cluster.replace_damaged_disks();
    cluster.heal();
    calendar.set_clocks();
    probe.wait_for_service(&clients, rng).await?;
    probe.wait_for_versions().await?;
    clients.stop();
    join_all(callers).await;

    // The nodes must read the acknowledged commands from their disks.
    restart_after_power_loss(cluster, &calendar);
    probe.wait_for_service(&clients, rng).await?;

    // Commands also meet the newest versions, and the days that have not passed yet.
    send_bursts(&connected, rng).await;
    while calendar.has_leap_before_last() {
        calendar.leap_and_wait().await;
        send_bursts(&connected, rng).await;
    }

    recording.leaders_work.store(false, Ordering::Relaxed);

    // The invariants over all groups see the open timers once, if these leave a pause, and once their results.
    // They are called after the run, and may read a sink. That matches only the ends of the logs.
    if lanes(&recording.definition.current).iter().all(|lane| lane.target().is_some()) {
        drop(probe.wait_until_idle(QUIET_TIMEOUT).await);
    }
    calendar.leap_and_wait().await;
    if probe.wait_until_idle(QUIET_TIMEOUT).await.is_ok() {
        return Ok(());
    }
    recording.groups.iter().for_each(|group| group.history().timers.end(calendar.latest_time_ns()));
    restart_after_power_loss(cluster, &calendar);
    probe.wait_until_idle(TIMEOUT).await
}

/// The sessions may have expired in the last leap, so these commands have none.
async fn send_bursts(clients: &[Arc<Caller>], rng: &mut Rng) {
    for client in clients {
        let seed = rng.any();
        join_all((0..BURST_COMMANDS).map(|number| client.propose(OpKind::NoSession, Rng::new(seed, number))))
            .await;
        client.read(ReadKind::Linearizable, Rng::new(rng.any(), 0)).await;
    }
}

fn restart_after_power_loss(cluster: &Cluster, calendar: &Calendar<'_>) {
    cluster.inject(&Fault::PowerLoss { nodes: cluster.ids(), unsynced: UnsyncedData::Nothing });
    cluster.heal();
    calendar.set_clocks();
}
