//! Timers: a service says when it wants to be woken, and the leader writes a wake then. Each story runs in both models.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use futures_util::future::select_all;
use lovebird::settings::Config;
use lovebird::status::Stopped;
use lovebird::subscriptions::Event;
use lovebird::{Client, Context, Primary, PrimaryBackup, Read, Service, StateMachine};
use lovebird_tests::in_memory::{
    ALL, Cluster, Gate, quick, restart_all, steady, stop_reason, stopping, until,
};
use serde::{Deserialize, Serialize};

const HOUR: Duration = Duration::from_secs(3600);

/// `wake` panics at the alarm with this name.
const PANICS: u64 = 13;
/// `wake` never removes the alarm with this name.
const STUCK: u64 = 14;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Set(u64, Duration),
    Cancel(u64),
    /// Holds the number of lines that the primary saw, or 0.
    Note(usize),
}

/// An applied record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Line {
    index: u64,
    time: SystemTime,
    /// For a wake: the name of its alarm, and the time for which the alarm was set.
    rang: Option<(u64, SystemTime)>,
}

/// Alarms. Each wake rings only one of them, so that the leader must write several wakes.
#[derive(Clone, Default)]
struct Alarms {
    alarms: BTreeSet<(SystemTime, u64)>,
    lines: Vec<Line>,
    /// `Cancel` passes this gate, except in a primary's `execute`.
    gate: Gate,
    /// The same for `Set`.
    set_gate: Gate,
}

impl StateMachine for Alarms {
    type Command = Command;
    type Reply = Command;
    type Query = ();
    type Answer = Vec<Line>;
    type Snapshot = (BTreeSet<(SystemTime, u64)>, Vec<Line>);

    fn apply(&mut self, context: &Context, command: Command) -> Command {
        let is_replica = std::thread::current().name() == Some("lovebird-apply");
        match command {
            Command::Set(name, delay) => {
                if is_replica {
                    self.set_gate.pass();
                }
                self.alarms.insert((context.time() + delay, name));
            }
            Command::Cancel(name) => {
                if is_replica {
                    self.gate.pass();
                }
                self.alarms.retain(|(_, other)| *other != name);
            }
            Command::Note(seen) => {
                assert!([0, self.lines.len()].contains(&seen), "the primary saw {seen} lines")
            }
        }
        self.lines.push(Line { index: context.index(), time: context.time(), rang: None });
        command
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.alarms.first().map(|(time, _)| *time)
    }

    fn wake(&mut self, context: &Context) {
        let (due, name) = *self.alarms.first().unwrap();
        assert!(name != PANICS, "the alarm clock fell off the table");
        if name != STUCK {
            self.alarms.pop_first();
        }
        self.lines.push(Line { index: context.index(), time: context.time(), rang: Some((name, due)) });
    }

    fn query(&self, _: &Context, (): ()) -> Vec<Line> {
        self.lines.clone()
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        (self.alarms.clone(), self.lines.clone())
    }

    fn restore(&mut self, _version: u32, snapshot: Self::Snapshot) {
        (self.alarms, self.lines) = snapshot;
    }
}

impl PrimaryBackup for Alarms {
    type Request = Command;

    fn execute(&self, _: &Context, request: Command) -> Command {
        if let Command::Note(_) = request { Command::Note(self.lines.len()) } else { request }
    }
}

trait AlarmService:
    Service<Proposal = Command, Command = Command, Reply = Command, Query = (), Answer = Vec<Line>>
{
    fn of(alarms: Alarms) -> Self;
}

impl AlarmService for Alarms {
    fn of(alarms: Alarms) -> Self {
        alarms
    }
}

impl AlarmService for Primary<Alarms> {
    fn of(alarms: Alarms) -> Self {
        Primary(alarms)
    }
}

macro_rules! in_both_models {
    ($runtime:meta; $($(#[$attribute:meta])* $story:ident),+ $(,)?) => {
        $(mod $story {
            #[$runtime]
            $(#[$attribute])*
            async fn state_machine() {
                super::$story::<super::Alarms>().await;
            }

            #[$runtime]
            $(#[$attribute])*
            async fn primary_backup() {
                super::$story::<lovebird::Primary<super::Alarms>>().await;
            }
        })+
    };
}

in_both_models!(
    tokio::test(start_paused = true);
    an_idle_cluster_wakes_once_and_never_early,
    a_command_in_flight_cancels_a_due_timer,
    timers_that_are_set_and_cancelled_in_flight_stop_no_replica,
    #[ignore = "slow"]
    a_late_leader_catches_up_before_it_takes_commands,
    #[ignore = "slow"]
    timers_survive_a_restart_from_snapshots,
    a_restored_follower_knows_its_next_wake,
    a_panic_in_wake_names_its_record,
);

// These stories write without a pause for a second. In virtual time, that would be many more entries.
in_both_models!(
    tokio::test(flavor = "multi_thread", worker_threads = 2);
    #[ignore = "slow"]
    commands_and_wakes_have_the_order_of_their_times,
    #[ignore = "slow"]
    a_wake_that_changes_nothing_does_not_block_commands,
);

async fn start<S: AlarmService>(options: Config, gate: Gate) -> (Cluster<S>, Client<S>) {
    start_from(options, Alarms { gate, ..Alarms::default() }).await
}

async fn start_from<S: AlarmService>(options: Config, alarms: Alarms) -> (Cluster<S>, Client<S>) {
    let make = move |_| S::of(alarms.clone());
    let cluster = Cluster::start_with(3, options, make).await;
    let leader = cluster.leader().await;
    until("timers are in force", || (cluster.node(leader).status().versions.library >= 2).then_some(()))
        .await;
    let client = cluster.client();
    (cluster, client)
}

async fn lines<S: AlarmService>(client: &Client<S>) -> Vec<Line> {
    client.query((), Read::Linearizable).await.unwrap().answer
}

/// For each record: the name of the alarm that it rang, or `None` for a command.
async fn rung<S: AlarmService>(client: &Client<S>) -> Vec<Option<u64>> {
    lines(client).await.iter().map(|line| line.rang.map(|(name, _)| name)).collect()
}

/// Moves log time without waiting for wakes.
fn skip<S: AlarmService>(cluster: &Cluster<S>, ids: &[u64], by: Duration) {
    let now = ids.iter().filter_map(|id| cluster.node(*id).status().clock?.log_time_ns).max().unwrap();
    ids.iter().for_each(|id| cluster.node(*id).advance_log_time(now + by.as_nanos() as u64));
}

async fn an_idle_cluster_wakes_once_and_never_early<S: AlarmService>() {
    let (cluster, client) = start::<S>(quick(), Gate::default()).await;
    client.propose(Command::Set(1, HOUR)).await.unwrap();
    client.propose(Command::Set(2, Duration::from_millis(200))).await.unwrap();
    let Event::Wake { index: 3, time, .. } = client.subscribe(3).next().await.unwrap() else {
        panic!("record 3 is no wake");
    };
    let wake = lines(&client).await.pop().unwrap();
    assert!(matches!(wake, Line { index: 3, rang: Some((2, due)), .. } if due <= time), "{wake:?}");
    assert_eq!(wake.time, time);

    cluster.advance_time(HOUR / 2).await;
    assert_eq!(client.propose(Command::Note(0)).await.unwrap().index, 4, "nothing was due");
    cluster.advance_time(HOUR / 2).await;
    assert_eq!(rung(&client).await, [None, None, Some(2), None, Some(1)]);
    cluster.assert_equal_states().await;
}

async fn commands_and_wakes_have_the_order_of_their_times<S: AlarmService>() {
    let (cluster, client) = start::<S>(steady(), Gate::default()).await;
    for name in 100..130 {
        client.propose(Command::Set(name, HOUR + Duration::from_millis(name * 10))).await.unwrap();
    }
    skip(&cluster, &ALL, HOUR);
    while rung(&client).await.iter().flatten().count() < 30 {
        client.propose_all(&[Command::Note(0); 3]).await.unwrap();
    }
    let lines = lines(&client).await;
    for (position, line) in lines.iter().enumerate() {
        assert_eq!(line.index, position as u64 + 1);
        let Some((_, due)) = line.rang else { continue };
        assert!(due <= line.time, "an early wake: {line:?}");
        // On a busy machine, the wakes may not catch up within a second. Commands may then pass.
        let patience = lines.iter().find_map(|line| line.rang).unwrap().1 + Duration::from_secs(1);
        let overtaking = lines[..position]
            .iter()
            .find(|earlier| earlier.rang.is_none() && (due..patience).contains(&earlier.time));
        assert_eq!(overtaking, None, "a command has overtaken {line:?}");
    }
    cluster.assert_equal_states().await;
}

async fn a_command_in_flight_cancels_a_due_timer<S: AlarmService>() {
    let gate = Gate::default();
    let (cluster, client) = start::<S>(steady(), gate.clone()).await;
    client.propose(Command::Set(1, HOUR)).await.unwrap();
    let closed = gate.close();
    let make_due = async {
        until("all replicas hold the command", || (gate.waiting() == 3).then_some(())).await;
        skip(&cluster, &ALL, HOUR);
        // Gives a wrong leader time to write its wake. The result does not depend on this pause.
        tokio::time::sleep(Duration::from_millis(100)).await;
        drop(closed);
    };
    tokio::join!(client.propose(Command::Cancel(1)), make_due).0.unwrap();
    client.propose(Command::Note(0)).await.unwrap();
    assert_eq!(rung(&client).await, [None, None, None]);
}

/// The replicas apply `Set` while the leader plans a later command. A wake after the `Cancel` would stop all replicas for good.
async fn timers_that_are_set_and_cancelled_in_flight_stop_no_replica<S: AlarmService>() {
    let alarms = Alarms::default();
    let (cluster, client) = start_from::<S>(steady(), alarms.clone()).await;
    let leader = cluster.node(cluster.leader().await);
    let logged = |index| until("the leader logs it", move || (leader.status().last >= index).then_some(()));
    let (sets, cancels) = (alarms.set_gate.close(), alarms.gate.close());
    let cancel = async {
        logged(1).await;
        client.propose(Command::Cancel(1)).await
    };
    let note = async {
        logged(2).await;
        client.propose(Command::Note(0)).await
    };
    let release = async {
        logged(2).await;
        // The pauses give a wrong leader time to write its wake. The result does not depend on them.
        tokio::time::sleep(Duration::from_millis(100)).await;
        drop(sets);
        tokio::time::sleep(Duration::from_millis(300)).await;
        drop(cancels);
    };
    let story =
        async { tokio::join!(client.propose(Command::Set(1, Duration::ZERO)), cancel, note, release) };
    tokio::select! {
        reason = leader.stopped() => panic!("{reason}"),
        (_, _, note, ()) = story => assert_eq!(note.unwrap().index, 3),
    }
    assert_eq!(rung(&client).await, [None, None, None]);
}

async fn a_late_leader_catches_up_before_it_takes_commands<S: AlarmService>() {
    let (mut cluster, client) = start::<S>(quick(), Gate::default()).await;
    for name in 1..=2 {
        client.propose(Command::Set(name, HOUR * name as u32)).await.unwrap();
    }
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    skip(&cluster, &cluster.others(leader), 3 * HOUR);
    client.propose(Command::Note(0)).await.unwrap();
    assert_eq!(rung(&client).await, [None, None, Some(1), Some(2), None]);
    cluster.restart(leader).await;
    cluster.assert_equal_states().await;
}

async fn timers_survive_a_restart_from_snapshots<S: AlarmService>() {
    let (mut cluster, client) =
        start::<S>(Config { snapshot_records: 1, keep_records: 0, ..quick() }, Gate::default()).await;
    client.propose(Command::Set(1, HOUR)).await.unwrap();
    until("all have a snapshot", || {
        ALL.iter().all(|id| cluster.node(*id).status().snapshot == 1).then_some(())
    })
    .await;
    cluster.kill_all().await;
    cluster.restart(1).await;
    until("node 1 has restored its snapshot", || (cluster.node(1).status().applied == 1).then_some(())).await;
    assert!(cluster.node(1).next_wakes_ns()[0].2.is_some(), "`advance_time` would not wait for the wake");
    cluster.restart(2).await;
    cluster.restart(3).await;
    assert_eq!(rung(&client).await, [None]);
    cluster.advance_time(HOUR).await;
    assert_eq!(rung(&client).await, [None, Some(1)]);
    restart_all(&mut cluster).await;
    client.propose(Command::Note(0)).await.unwrap();
    assert_eq!(rung(&client).await, [None, Some(1), None]);
    cluster.assert_equal_states().await;
}

/// `advance_time` may ask any node whether a timer is still due.
async fn a_restored_follower_knows_its_next_wake<S: AlarmService>() {
    let (mut cluster, client) = start::<S>(steady(), Gate::default()).await;
    client.propose(Command::Set(1, HOUR)).await.unwrap();
    cluster.applied(1).await;
    let follower = cluster.others(cluster.leader().await)[0];
    cluster.node(follower).endpoint().take_snapshot(0).await.unwrap();
    let wake = cluster.node(follower).next_wakes_ns()[0].2;
    cluster.kill(follower).await;
    cluster.restart(follower).await;
    cluster.applied(1).await;
    assert!(wake.is_some());
    assert_eq!(cluster.node(follower).next_wakes_ns()[0].2, wake);
}

async fn a_wake_that_changes_nothing_does_not_block_commands<S: AlarmService>() {
    let (cluster, client) = start::<S>(quick(), Gate::default()).await;
    client.propose(Command::Set(STUCK, Duration::ZERO)).await.unwrap();
    assert!(matches!(client.subscribe(2).next().await, Ok(Event::Wake { .. })));
    let last = client.propose(Command::Cancel(STUCK)).await.unwrap().index;
    assert_eq!(client.propose(Command::Note(0)).await.unwrap().index, last + 1);
    cluster.assert_equal_states().await;
}

async fn a_panic_in_wake_names_its_record<S: AlarmService>() {
    let (mut cluster, client) = start::<S>(stopping(quick()), Gate::default()).await;
    client.propose(Command::Set(PANICS, HOUR)).await.unwrap();
    skip(&cluster, &ALL, HOUR);
    let reason = select_all(ALL.map(|id| Box::pin(stop_reason(cluster.node(id))))).await.0;
    let Stopped::StateMachine { index: 2, panic } = reason else { panic!("{reason:?}") };
    assert!(panic.starts_with("in `wake`") && panic.contains("fell off the table"), "{panic}");
    cluster.kill_all().await;
}
