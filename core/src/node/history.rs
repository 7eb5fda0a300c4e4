//! Admits questions about the history, and watches the registered subscribers of a node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::handler::Handler;
use super::permissions::Origin;
use crate::audit::{Audited, COMPARISONS_MAX, testify};
use crate::format::identity::GroupId;
use crate::instance::{Instance, Servers};
use crate::monitoring::metrics;
use crate::ports::access::{Action, CallerRole};
use crate::ports::runtime;
use crate::ports::transport::{
    Comparison, HistoryReply, HistoryRequest, Probe, Question, Replies, Route, TransportError,
    TransportResult,
};
use crate::read::history_server;

/// Interval between two checks of the subscribers.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The node saves the places of its subscribers after this many checks.
const CHECKS_PER_SAVE: u32 = 5;

impl Handler {
    pub(super) fn serve_history(&self, request: HistoryRequest) -> TransportResult<Replies<HistoryReply>> {
        let HistoryRequest { cluster, group, question } = request;
        if let Question::Compare { route, comparisons } = &question {
            return self.compare(route, comparisons, |group| {
                (group == self.instance.group).then(|| self.servers.audit.clone())
            });
        }
        self.admit_question(&question)?;
        self.check_cluster(cluster)?;
        self.check_group(group)?;
        if question == Question::Divergences {
            return Ok(
                stream::iter([Ok(HistoryReply::Divergences(self.servers.audit.divergences()))]).boxed()
            );
        }
        // A replica that has diverged serves no client. But it still shows how it differs.
        let is_for_audit = matches!(
            question,
            Question::State { .. }
                | Question::Record { .. }
                | Question::Digest { .. }
                | Question::Subscribers
        );
        if is_for_audit { self.running() } else { self.serving() }?;
        history_server::serve(self.servers.source.clone(), group, self.account.clone(), question)
    }

    /// A client needs the permission to subscribe. An operator needs the permission to export the state.
    fn admit_question(&self, question: &Question) -> TransportResult<()> {
        let action = match question {
            Question::Register { incarnation: incarnation @ 1.., .. } => {
                self.permissions.check(Action::Replicate)?;
                return self.check_incarnation(*incarnation);
            }
            // The live state costs the commands a pause, like a snapshot.
            Question::State { index: None } => Action::Export,
            _ if self.permissions.caller.role == CallerRole::Operator => Action::Export,
            // A past state has data that has since been deleted, like the log. So the permission to query is not enough.
            _ => Action::Subscribe,
        };
        self.permissions.check(action)?;
        self.permissions.check_origin(action, Origin::Caller)
    }

    /// Answers the audit of another node, even after this one has stopped. `replica_of` finds this node's replica of a group.
    pub(super) fn compare(
        &self,
        route: &Route,
        comparisons: &[Comparison],
        replica_of: impl Fn(GroupId) -> Option<Arc<Audited>>,
    ) -> TransportResult<Replies<HistoryReply>> {
        self.permissions.check(Action::Replicate)?;
        self.permissions.check_sender(route.from.node)?;
        if route.to != self.instance.identity.id
            || self.instance.peers.cluster().excludes(route.cluster, route.cluster_key)
        {
            return Err(TransportError::refusal("the message is meant for another node"));
        }
        let has_entry = comparisons.iter().any(|comparison| matches!(comparison.probe, Probe::Entry(_)));
        if comparisons.len() > if has_entry { 1 } else { COMPARISONS_MAX } {
            return Err(TransportError::Malformed("the message has too many comparisons".to_owned()));
        }
        let testimonies =
            comparisons.iter().map(|comparison| testify(replica_of(comparison.group).as_deref(), comparison));
        Ok(stream::iter([Ok(HistoryReply::Compared {
            build: self.servers.audit.build,
            testimonies: testimonies.collect(),
        })])
        .boxed())
    }
}

/// Warns of subscribers that need old records, and saves their places. Runs for ever, but costs nothing without subscribers.
pub(super) async fn watch_subscribers(first: Arc<Instance>, all: impl Fn() -> Vec<Arc<Servers>>) {
    let bookmarks = &first.history.node.bookmarks;
    let endangered = first.replica.telemetry().labels.gauge(metrics::ENDANGERED_SUBSCRIBERS);
    for check in (0..CHECKS_PER_SAVE).cycle() {
        endangered
            .set(all().iter().map(|one| one.instance.history.keeper.warn_of_subscribers()).sum::<usize>()
                as f64);
        if check == 0
            && let Err(error) = bookmarks.save().await
        {
            crate::throttled!(warn, %error, "cannot save the places of the subscribers");
        }
        bookmarks.additions.until(|| (!bookmarks.is_empty()).then_some(())).await;
        runtime::sleep(CHECK_INTERVAL).await;
    }
}
