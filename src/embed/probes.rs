//! The routes `/health`, `/ready` and `/status`.

use std::fmt;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use axum::{Json, Router};
use serde_json::{Value, json};

use super::NodeHandle;
use super::handle::Start;
use crate::operations::Standing;
use crate::status::{GroupsReport, Health, Member, ReplicaActivity, ReplicaStatus, Status};

/// Routes that tell a load balancer or Kubernetes how a node is, for axum's `Router::merge`. They answer during the node's start,
/// too, and do not check their callers. It needs the feature `probes`.
#[derive(Clone)]
#[must_use]
pub struct Probes {
    start: Arc<Start>,
    groups: Option<String>,
}

impl Probes {
    /// Creates the probes of a node.
    pub fn new<S>(node: &NodeHandle<S>) -> Self {
        Probes { start: node.start.clone(), groups: None }
    }

    /// Names the [groups](crate::NodeBuilder::groups) of your service. The node is not ready before the cluster has created them
    /// and they take commands, and `/status` lists them.
    pub fn groups(self, name: impl Into<String>) -> Self {
        Probes { groups: Some(name.into()), ..self }
    }

    /// Whether the node's [health](NodeHandle::health) is `Ready`, its groups exist, and no reshape has replaced its cluster.
    pub fn is_ready(&self) -> bool {
        self.health() == Health::Ready && self.start.node().is_ok_and(|node| node.access().is_ready())
    }

    /// `GET /health` succeeds unless the node has stopped. `GET /ready` succeeds while it [is ready](Probes::is_ready). Both fail
    /// with 503. The answer of `/ready` lists the kinds of the node's troubles.
    pub fn routes<T: Clone + Send + Sync + 'static>(&self) -> Router<T> {
        Router::new()
            .route("/health", self.get(|probes| check(probes.health(), |health| health != Health::Stopped)))
            .route("/ready", self.get(Probes::ready))
    }

    /// `GET /status` shows the node's role, its log indexes, and the members with their addresses, in JSON.
    pub fn status_route<T: Clone + Send + Sync + 'static>(&self) -> Router<T> {
        Router::new().route("/status", self.get(Probes::status))
    }

    fn get<T: Clone + Send + Sync + 'static>(&self, answer: fn(&Probes) -> Response) -> MethodRouter<T> {
        let probes = self.clone();
        get(move || async move { answer(&probes) })
    }

    fn health(&self) -> Health {
        match (self.start.health(), self.start.node(), &self.groups) {
            (Health::Ready, Ok(node), Some(name)) if !node.access().has_founded(name) => Health::CatchingUp,
            (health, ..) => health,
        }
    }

    /// Anybody may call this route, so it shows only the kinds of the troubles, and not their sentences.
    fn ready(&self) -> Response {
        let troubles = self.start.node().map(|node| node.access().trouble_kinds()).unwrap_or_default();
        let health = match troubles.contains(&"retired") {
            true => "retired by a reshape".to_owned(),
            false => self.health().to_string(),
        };
        let status = if self.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        (status, Json(json!({ "health": health, "troubles": troubles }))).into_response()
    }

    fn status(&self) -> Response {
        let Ok(node) = self.start.node() else { return check(self.health(), |_| false) };
        status(node.status(), self.groups.as_ref().map(|name| groups(&node.groups_report(), name)))
    }
}

impl fmt::Debug for Probes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Probes").field("groups", &self.groups).finish_non_exhaustive()
    }
}

fn check(health: Health, is_good: fn(Health) -> bool) -> Response {
    let status = if is_good(health) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(json!({ "health": health.to_string() }))).into_response()
}

fn status(status: Status, groups: Option<Vec<Value>>) -> Response {
    let role = status.role.to_string();
    let standing = |member: &Member| match member.standing {
        Standing::Voter => "voter",
        Standing::Joining => "joining",
        Standing::Leaving => "leaving",
        Standing::Learner => "learner",
    };
    let members: Vec<Value> = status
        .members
        .iter()
        .map(|member| json!({ "id": member.id, "address": member.address, "standing": standing(member) }))
        .collect();
    let mut body = json!({
        "id": status.id,
        "role": role,
        "term": status.term,
        "leader": status.leader,
        "committed": status.committed,
        "applied": status.applied,
        "snapshot": status.snapshot,
        "first": status.first,
        "last": status.last,
        "voters": status.voters(),
        "learners": status.learners(),
        "joint": status.is_joint(),
        "members": members,
    });
    if let Some(groups) = groups {
        body["groups"] = json!(groups);
    }
    Json(body).into_response()
}

/// The status of each group of a name on this node.
fn groups(report: &GroupsReport, name: &str) -> Vec<Value> {
    let name = report.directory.as_ref().and_then(|directory| directory.names.get(name));
    let Some(groups) = name.map(|name| name.groups()) else { return Vec::new() };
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
                idle => format!("stopped: {}", idle.why_not_running().unwrap_or_default()),
            },
        })
    };
    report.replicas.iter().filter(|replica| groups.contains(&replica.group)).map(status).collect()
}
