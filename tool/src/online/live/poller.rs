//! Asks all members of a cluster for their reports. Finds the members from the given nodes, and follows their changes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::clients::TransportError;
use lovebird::operations::OperatorError;
use lovebird::status::{Health, Report, Status};
use lovebird::{NodeId, Operator};
use lovebird_core::ports::runtime;

use crate::failure::Failure;
use crate::online::Cluster;

/// Timeout for a report. A paused node delays each round by this time.
const REPLY_TIMEOUT: Duration = Duration::from_millis(1500);

pub(crate) struct Poller<'a> {
    pub(super) cluster: &'a Cluster,
    /// The status with the newest membership so far.
    pub(super) newest: Option<Status>,
    /// The connection to each address, and its latest answer.
    answers: BTreeMap<String, (Operator, Result<Report, TransportError>)>,
}

/// A member, or a given address whose node is not known yet.
pub(super) struct PolledNode<'a> {
    pub(super) id: Option<NodeId>,
    pub(super) address: &'a str,
    pub(super) report: Result<&'a Report, String>,
}

impl<'a> Poller<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        Poller { cluster, newest: None, answers: BTreeMap::new() }
    }

    /// Asks all known nodes, and then the new members that they have named.
    pub(crate) async fn poll(&mut self) {
        // Keeps the connections open.
        let _earlier = std::mem::take(&mut self.answers);
        self.ask_missing().await;
        self.adopt_members();
        self.ask_missing().await;
    }

    async fn ask_missing(&mut self) {
        let members = self.newest.iter().flat_map(|status| &status.members).map(|member| &member.address);
        let mut addresses: Vec<&String> = members
            .chain(&self.cluster.nodes)
            .filter(|address| !self.answers.contains_key(*address))
            .collect();
        addresses.sort();
        addresses.dedup();
        let answers = join_all(addresses.into_iter().map(async |address| {
            let node = Operator::over(&self.cluster.transport, [address.clone()]);
            let answer = runtime::timeout(REPLY_TIMEOUT, report_of(&node)).await.unwrap_or_else(|_| {
                Err(TransportError::Unreachable {
                    address: address.clone(),
                    reason: "no answer in time".to_owned(),
                })
            });
            (address.clone(), (node, answer))
        }));
        let answers = answers.await;
        self.answers.extend(answers);
    }

    fn adopt_members(&mut self) {
        let newest = self.other_cluster().or_else(|| {
            let statuses = self.newest.iter().chain(self.reports().map(|(_, report)| &report.status));
            statuses.max_by_key(|status| (status.version, status.cluster.key))
        });
        self.newest = newest.cloned();
    }

    /// Returns the first cluster that answers, or the one that has taken its place after a rescue or a restore. That cluster must have the
    /// same name, and be ready at a given address, while no node of the known cluster is ready.
    fn other_cluster(&self) -> Option<&Status> {
        let mut given =
            self.cluster.nodes.iter().filter_map(|address| self.answers.get(address)?.1.as_ref().ok());
        let is_ready = |report: &Report| report.health == Health::Ready;
        let report = match &self.newest {
            None => given.min_by_key(|report| !is_ready(report)),
            Some(_) if self.reports().any(|(_, report)| is_ready(report)) => None,
            Some(known) => {
                given.find(|report| is_ready(report) && report.status.cluster.name == known.cluster.name)
            }
        };
        Some(&report?.status)
    }

    /// Describes each node's health, or why it has sent no report.
    pub(crate) fn describe(&self) -> String {
        let describe = |node: PolledNode<'_>| match node.report {
            Ok(report) => format!("{}: {}", node.address, report.health),
            Err(reason) => reason,
        };
        self.nodes().into_iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// The latest reports of the cluster's nodes, each with its address.
    pub(crate) fn reports(&self) -> impl Iterator<Item = (&String, &Report)> {
        let all =
            self.answers.iter().filter_map(|(address, (_, answer))| Some((address, answer.as_ref().ok()?)));
        all.filter(|(_, report)| {
            self.newest.as_ref().is_some_and(|known| {
                let (ours, theirs) = (&known.cluster, &report.status.cluster);
                ours.id == theirs.id && (ours.key == theirs.key || ours.key == 0 || theirs.key == 0)
            })
        })
    }

    /// The members, sorted by id. As long as no member is known, returns the given addresses.
    pub(super) fn nodes(&self) -> Vec<PolledNode<'_>> {
        let members = self.newest.iter().flat_map(|status| &status.members);
        let mut known: Vec<_> = members.map(|member| (Some(member.id), &member.address)).collect();
        known.dedup_by_key(|(id, _)| *id);
        if known.is_empty() {
            let id = |answer: &Result<Report, _>| answer.as_ref().ok().map(|report| report.status.id);
            known = self.answers.iter().map(|(address, (_, answer))| (id(answer), address)).collect();
        }
        known
            .into_iter()
            .map(|(id, address)| {
                // A member may also have answered at a given address, for example through a tunnel.
                let report =
                    self.reports().map(|(_, report)| report).find(|report| Some(report.status.id) == id);
                let report = report.ok_or_else(|| match self.answers.get(address) {
                    Some((_, Err(TransportError::Broken { .. }))) => {
                        format!("the connection to {address} broke")
                    }
                    Some((_, Err(error))) => error.to_string(),
                    _ => format!("another node answers at {address}"),
                });
                PolledNode { id, address, report }
            })
            .collect()
    }

    /// Fails if a node has denied access, and no node has sent a report.
    pub(crate) fn check_access(&self, task: &str) -> Result<(), Failure> {
        let mut errors = self.answers.values().filter_map(|(_, answer)| answer.as_ref().err());
        match (errors.find(|error| matches!(error, TransportError::Denied(_))), self.reports().next()) {
            (Some(denial), None) => {
                Err(self.cluster.failure(task, OperatorError::Refused(denial.to_string()), "status"))
            }
            _ => Ok(()),
        }
    }
}

async fn report_of(node: &Operator) -> Result<Report, TransportError> {
    node.reports().await.remove(0).1
}
