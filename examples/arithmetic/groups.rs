//! With `--groups N`, the variables are spread over N groups by their names. Each group has its own log and its own leader.
//!
//! Every statement names one variable, so it needs only one group. The node's first state machine then stays empty.

use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::response::Response;
use clap::{Args, value_parser};
use lovebird::directory::{DIRECTORY_GROUP, GROUPS_MAX};
use lovebird::{Client, GroupClient, Node, NodeBuilder, ReplicaActivity, ReplicaStatus, Service, group_of};
use serde_json::{Value, json};

use crate::http::{failure, reply};

/// The name of the groups in the cluster's directory.
pub const NAME: &str = "variables";

#[derive(Args, Clone, Copy)]
pub struct GroupOptions {
    /// Spread the variables over this number of groups, the same on all nodes. The number cannot change while the data exists.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=i64::from(GROUPS_MAX)))]
    pub groups: Option<u32>,
    /// Put each group on this number of nodes, instead of on all. Counts only when the cluster creates its groups.
    #[arg(long, value_name = "N", requires = "groups", value_parser = value_parser!(u32).range(1..))]
    pub replicas: Option<u32>,
}

impl GroupOptions {
    /// Adds the groups to a node, if there are any.
    pub fn apply<S: Service>(self, mut builder: NodeBuilder<S>, service: fn() -> S) -> NodeBuilder<S> {
        if let Some(count) = self.groups {
            builder = builder.groups(NAME, count, move |_| service());
        }
        if let Some(count) = self.replicas {
            builder = builder.replicas(count);
        }
        builder
    }

    /// The same options as arguments for another process.
    pub fn arguments(self) -> impl Iterator<Item = String> {
        let given = [("--groups", self.groups), ("--replicas", self.replicas)].into_iter();
        given.filter_map(|(flag, count)| Some([flag.to_owned(), count?.to_string()])).flatten()
    }
}

/// Finds the log that holds a variable.
pub struct Variables<S> {
    pub node: Node<S>,
    /// Number of groups. `None` if the node's first state machine holds all variables.
    count: Option<u32>,
}

impl<S> Clone for Variables<S> {
    fn clone(&self) -> Self {
        Variables { node: self.node.clone(), count: self.count }
    }
}

impl<S: Service> Variables<S> {
    /// Fails if the node has variables from a time without groups. In the new groups, these variables would read as zero.
    pub fn new(node: Node<S>, options: GroupOptions) -> Result<Self, &'static str> {
        let variables = Variables { node, count: options.groups };
        let report = variables.node.groups_report();
        let has_groups = match &report.directory {
            Some(directory) => directory.names.contains_key(NAME),
            None => report.replicas.iter().any(is_of_variables),
        };
        if variables.count.is_some() && !has_groups && variables.node.status().last > 0 {
            return Err(
                "the data has variables that were written without --groups: leave --groups out, or delete the data with --fresh",
            );
        }
        Ok(variables)
    }

    /// The group that holds this variable. `None` without groups.
    pub fn group_of(&self, variable: &str) -> Option<u32> {
        self.count.map(|count| group_of(variable.as_bytes(), count))
    }

    /// Checks the parameter `group` of a request for a whole log or a whole state. The groups have no common order, so such a request
    /// must name one of them.
    pub fn check_group(&self, group: Option<u32>) -> Result<(), String> {
        match (self.count, group) {
            (None, None) => Ok(()),
            (Some(count), Some(group)) if group < count => Ok(()),
            (None, Some(_)) => Err("this service has no groups: leave the parameter group out".to_owned()),
            (Some(count), _) => Err(format!(
                "each group has its own log and state: choose one, from group=0 to group={}",
                count - 1
            )),
        }
    }

    /// The client of a group, or of the first state machine. A new cluster needs a moment to create its groups. That time counts
    /// towards `timeout`.
    pub async fn client(&self, group: Option<u32>, timeout: Duration) -> Result<Client<S>, Response> {
        let Some(group) = group else { return Ok(self.node.client().with_timeout(timeout)) };
        let begun = Instant::now();
        let error = match tokio::time::timeout(timeout, self.node.groups(NAME)).await {
            Ok(Ok(groups)) => return self.client_of(&groups, group, timeout.saturating_sub(begun.elapsed())),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "this node does not know the groups yet: start all nodes with the same --groups, and try again".to_owned(),
        };
        Err(reply(StatusCode::SERVICE_UNAVAILABLE, json!({ "error": error, "outcome": "not-committed" })))
    }

    #[expect(clippy::result_large_err, reason = "the error is the response itself")]
    fn client_of(
        &self,
        groups: &GroupClient<S>,
        group: u32,
        timeout: Duration,
    ) -> Result<Client<S>, Response> {
        // With another number, this node would look for the variables in the wrong groups.
        if Some(groups.count()) != self.count {
            let text =
                format!("the cluster has {0} groups: start this node with --groups {0}", groups.count());
            return Err(failure(StatusCode::INTERNAL_SERVER_ERROR, &text));
        }
        Ok(groups.group(group).with_timeout(timeout))
    }

    /// The status of each group on this node. `None` without groups.
    pub fn statuses(&self) -> Option<Vec<Value>> {
        self.count?;
        let report = self.node.groups_report();
        let name = report.directory.as_ref().and_then(|directory| directory.names.get(NAME));
        let Some(groups) = name.map(|name| name.groups()) else { return Some(Vec::new()) };
        let status = |replica: &ReplicaStatus| {
            json!({
                "group": replica.group - groups.start,
                "role": replica.role.to_string(),
                "term": replica.term,
                "leader": replica.leader,
                "applied": replica.applied,
                "activity": match &replica.activity {
                    ReplicaActivity::Awake => "awake".to_owned(),
                    ReplicaActivity::Asleep => "asleep".to_owned(),
                    ReplicaActivity::Stopped(reason) => format!("stopped: {reason}"),
                },
            })
        };
        Some(report.replicas.iter().filter(|replica| groups.contains(&replica.group)).map(status).collect())
    }
}

fn is_of_variables(replica: &ReplicaStatus) -> bool {
    replica.group != DIRECTORY_GROUP
}

/// Adds the group to the body of a reply. A log index means something only within its group.
pub fn in_group(group: Option<u32>, mut body: Value) -> Value {
    if let Some(group) = group {
        body["group"] = json!(group);
    }
    body
}
