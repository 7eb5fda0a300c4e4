//! Asks the other nodes which clusters exist.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use lovebird_core::collections::SmallMap;
use lovebird_core::format::identity::{NodeId, RaftId};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{ClusterInfo, Member, Role, Standing, Status, Transport};

use crate::host::{Config, FIRST_GROUP};

/// Timeout for the answer of one node, unless the election timeout asks for more.
const ANSWER_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// A node counts as absent after a silence of so many election timeouts.
const SILENT_ELECTIONS: u32 = 4;

/// What one node says about itself and its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Answer {
    pub(super) node: NodeId,
    pub(super) address: String,
    pub(super) cluster: ClusterInfo,
    /// A node with an empty log knows no members.
    pub(super) members: SmallMap<RaftId, Standing>,
    /// Whether the node leads, and a majority answers it.
    pub(super) leads: bool,
}

impl Answer {
    pub(super) fn has_data(&self) -> bool {
        !self.members.is_empty()
    }
}

/// The result of asking each node once.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) answers: Vec<Answer>,
    /// For each other address, why it gave no answer.
    pub(super) failures: SmallMap<String, String>,
}

impl Survey {
    /// Asks the nodes of the settings, and then the leaders that they name. An answer may take `patience` times
    /// as long as usual.
    pub(super) async fn take(config: &Config, transport: &dyn Transport, patience: u32) -> Survey {
        let silence_max = silence_max(config);
        let timeout = silence_max * patience;
        let candidates = config.auto_join.iter().flat_map(|auto_join| auto_join.candidates.clone());
        let known: BTreeSet<String> = config.contacts().into_iter().chain(candidates).collect();
        let mut replies = ask_all(transport, &config.cluster, &known, timeout).await;

        let statuses = replies.iter().filter_map(|(_, reply)| reply.as_ref().ok());
        let leaders = statuses.filter_map(leader_of).filter(|leader| leader.id != config.id);
        let named: BTreeSet<String> = leaders.map(|leader| leader.address.clone()).collect();
        replies.extend(ask_all(transport, &config.cluster, &(&named - &known), timeout).await);

        let mut survey = Survey::default();
        for (address, reply) in replies {
            match reply {
                Ok(status) => survey.answers.push(Answer {
                    node: status.id,
                    address,
                    members: standings(&status),
                    leads: leads(&status, silence_max),
                    cluster: status.cluster,
                }),
                Err(reason) => _ = survey.failures.insert(address, reason),
            }
        }
        survey
    }

    /// Whether some node has `disk` among its members.
    pub(super) fn lists(&self, disk: RaftId) -> bool {
        self.answers.iter().any(|answer| answer.members.contains_key(&disk))
    }

    pub(super) fn leaders(&self) -> impl Iterator<Item = &Answer> {
        self.answers.iter().filter(|answer| answer.leads)
    }
}

/// A node counts as absent after this time.
pub(super) fn silence_max(config: &Config) -> Duration {
    ANSWER_TIMEOUT_MIN.max(config.election * SILENT_ELECTIONS)
}

async fn ask_all(
    transport: &dyn Transport,
    cluster: &str,
    addresses: &BTreeSet<String>,
    timeout: Duration,
) -> Vec<(String, Result<Status, String>)> {
    let calls = addresses.iter().map(|address| async move {
        let endpoint = transport.endpoint(address);
        let reply = match runtime::timeout(timeout, endpoint.status(FIRST_GROUP)).await {
            Ok(Ok(status)) if status.cluster.name == cluster => Ok(status),
            Ok(Ok(status)) => Err(format!("{address} belongs to the cluster {:?}", status.cluster.name)),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("{address} did not answer within {timeout:?}")),
        };
        (address.clone(), reply)
    });
    join_all(calls).await
}

pub(super) fn standings(status: &Status) -> SmallMap<RaftId, Standing> {
    status
        .members
        .iter()
        .map(|member| (RaftId::new(member.id, member.incarnation), member.standing))
        .collect()
}

fn leader_of(status: &Status) -> Option<&Member> {
    status.members.iter().find(|member| Some(member.id) == status.leader)
}

/// The role alone says too little, because a leader keeps it when it loses its majority.
fn leads(status: &Status, silence_max: Duration) -> bool {
    let is_present = |member: &&Member| {
        let silent_ms = member.following.and_then(|progress| progress.silent_ms);
        member.id == status.id || silent_ms.is_some_and(|ms| Duration::from_millis(ms) < silence_max)
    };
    // During a change, there are two sets of voters.
    let has_majority = |changing: Standing| {
        let voters =
            status.members.iter().filter(|member| [Standing::Voter, changing].contains(&member.standing));
        2 * voters.clone().filter(is_present).count() > voters.count()
    };
    status.role == Role::Leader && has_majority(Standing::Leaving) && has_majority(Standing::Joining)
}
