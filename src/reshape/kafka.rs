//! Carries the committed offsets of Kafka's clients, if the program has named its topics.

use std::collections::BTreeSet;

use lovebird_core::format::directory::KAFKA_NAME;

use super::files::Snapshots;
use super::old_cluster::OldCluster;
use super::plan::Plan;

/// The topics of the new program.
#[derive(Default)]
pub(super) struct Topics(#[cfg(all(feature = "serve", not(madsim)))] Option<lovebird_kafka::Port>);

/// What becomes of the offsets.
#[derive(Default)]
pub(super) struct Offsets {
    /// The new state of their group. `None` if it stays as it is.
    pub(super) state: Option<Vec<u8>>,
    pub(super) warnings: Vec<String>,
    /// The `group.id` of each consumer that would miss messages.
    pub(super) behind: BTreeSet<String>,
    /// Whether a running consumer has not committed its last messages yet.
    pub(super) is_worth_waiting: bool,
}

impl Offsets {
    pub(super) fn check_nobody_is_behind(&self) -> Result<(), String> {
        if self.behind.is_empty() {
            return Ok(());
        }
        Err(format!(
            "Kafka's consumer groups {:?} have not read all messages, and would miss them: let them catch up, or accept \
             that with --skip-kafka-messages",
            self.behind
        ))
    }
}

impl Topics {
    #[cfg(all(feature = "serve", not(madsim)))]
    pub(super) fn of(port: lovebird_kafka::Port) -> Topics {
        Topics(Some(port))
    }

    /// `files` must have the group of the offsets, if the cluster has it. The error is a sentence.
    #[cfg_attr(
        not(all(feature = "serve", not(madsim))),
        expect(unused_variables, reason = "only a port needs them")
    )]
    pub(super) async fn carry(
        &self,
        old: &OldCluster,
        plan: &Plan,
        files: &Snapshots,
    ) -> Result<Offsets, String> {
        let Some(group) = plan.group_of(KAFKA_NAME) else { return Ok(Offsets::default()) };
        #[cfg(all(feature = "serve", not(madsim)))]
        if let Some(port) = &self.0 {
            return carry(port, old, plan, files.state(group)?).await;
        }
        let warning = "Kafka's clients keep their offsets, which are out of range in the reshaped groups: `Reshape::kafka` moves them.";
        Ok(Offsets { warnings: vec![warning.to_owned()], ..Offsets::default() })
    }
}

#[cfg(all(feature = "serve", not(madsim)))]
async fn carry(
    port: &lovebird_kafka::Port,
    old: &OldCluster,
    plan: &Plan,
    (version, mut state): (u32, Box<dyn std::io::Read + Send>),
) -> Result<Offsets, String> {
    // A job that gets new lanes loses its log, too.
    let jobs = plan.old.live_names().filter(|(text, _)| plan.feeds.rewrites_job(text));
    let jobs = jobs.map(|(text, name)| (text.clone(), text.clone(), name.count));
    let moves = plan.moves.iter().map(|one| (one.old.clone(), one.new.clone(), one.count));
    let mut logs = Vec::new();
    for (old_name, name, count) in moves.chain(jobs).collect::<Vec<_>>() {
        let groups = plan.groups_of(&old_name);
        let parents = groups.clone().map(|group| old.client(group)).zip(old.ends(groups).await?).collect();
        logs.push(lovebird_kafka::reshape::ReshapedLogs { name, count, parents });
    }
    let failed = |error| format!("cannot convert {KAFKA_NAME}: {error}");
    let carried = port.carry_offsets(version, &mut *state, &logs).await.map_err(failed)?;
    let mut state = Vec::new();
    carried.write(&mut state).map_err(failed)?;
    let warn = |id| {
        format!(
            "Kafka's consumer group {id:?} had not read all messages. It misses those, and its offset is out of range."
        )
    };
    Ok(Offsets {
        state: Some(state),
        warnings: carried.behind.iter().map(warn).collect(),
        is_worth_waiting: carried.is_worth_waiting,
        behind: carried.behind,
    })
}
