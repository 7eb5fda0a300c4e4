//! Refuses a plan that cannot work, before its process starts.

use std::collections::BTreeSet;

use lovebird_core::error::StartError;
use lovebird_core::format::directory::check_name;
use lovebird_core::groups::GroupDefinition;

use super::plan::Plan;
use crate::{FIRST, Feed, Kind, Start};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidPlan {
    /// A job or a source has found a mistake in its own declaration.
    #[error("{0}")]
    Declaration(String),
    #[error("a feed has an {0}")]
    FeedName(String),
    #[error("the feed {feed} uses groups with an {reason}")]
    GroupName { feed: String, reason: String },
    #[error("two sources have the name {0}: rename one")]
    TwoSources(String),
    #[error(
        "the source {owner} deletes the rows that its outside table lacks, so {other} must not write into the same table: give each its own"
    )]
    SharedTable { owner: String, other: String },
    #[error("two feeds have the name {0}: rename one")]
    TwoFeeds(String),
    #[error("the feed {0} would read its own dead letters: give them another topic")]
    ReadsOwnDeadLetters(String),
    #[error("{0} cannot have dead letters, because its target takes each command: see `link_replies`")]
    LinkWithDeadLetters(String),
    #[error(
        "the view {0} cannot begin now, because it would differ between the nodes: let it begin with a state"
    )]
    ViewBeginsNow(String),
    #[error(
        "the source {name} writes into {target:?}, but that is a job: write into a topic or a table, and let the job read it"
    )]
    SourceIntoJob { name: String, target: String },
    #[error("the source {name} writes into {target:?}, but the node has no such groups: correct the name")]
    UnknownTarget { name: String, target: String },
    #[error(
        "the feed {feed} uses {groups:?}, but the node has no such groups: correct the name, or use `feeds::FIRST` for the first state machine"
    )]
    UnknownGroups { feed: String, groups: String },
    #[error("`on_shard_leader` names {0:?}, but the node has no such groups: correct the name")]
    TaskWithoutGroups(String),
    #[error("the feed {feed} reads group {only}, but the groups of its source are 0 to {last}")]
    NoSuchGroup { feed: String, only: u32, last: u32 },
    #[error("the feeds have no address of a node: give at least one")]
    NoAddress,
    #[error("the feed {0} cannot begin with a state in this process: give it to the nodes")]
    NeedsNode(String),
    #[error(
        "the link {0} begins with a state, which needs a group of its own: declare it before the node starts"
    )]
    LateLink(String),
}

impl InvalidPlan {
    pub(super) fn into_start_error(self) -> StartError {
        StartError::Config(self.to_string())
    }
}

impl Plan {
    /// Checks the plan against a node's groups.
    pub fn check_on_node(&self, definitions: &[GroupDefinition]) -> Result<(), StartError> {
        let checked = self.live.as_ref().map_or_else(|| self.check(), |live| live.reserve_names(self));
        checked.and_then(|()| self.check_groups(definitions)).map_err(InvalidPlan::into_start_error)
    }

    pub(super) fn check_outside(&self, addresses: &[String]) -> Result<(), InvalidPlan> {
        self.check()?;
        if addresses.is_empty() {
            return Err(InvalidPlan::NoAddress);
        }
        let needs_node = self.feeds.iter().find(|feed| feed.is_link_with_state() || feed.store.is_some());
        needs_node.map_or(Ok(()), |feed| Err(InvalidPlan::NeedsNode(feed.shown_name().to_owned())))
    }

    /// Checks what holds in any process.
    pub(super) fn check(&self) -> Result<(), InvalidPlan> {
        self.jobs.iter().try_for_each(|job| job.check(&self.jobs)).map_err(InvalidPlan::Declaration)?;
        // Operators see sources and feeds in one list, and a renamed feed still owns its first name.
        let mut names = BTreeSet::new();
        for source in &self.sources {
            source.check().map_err(InvalidPlan::Declaration)?;
            if !names.insert(source.name()) {
                return Err(InvalidPlan::TwoSources(source.name.clone()));
            }
        }
        for feed in &self.feeds {
            let own = BTreeSet::from([feed.name.as_str(), feed.shown_name()]);
            if let Some(name) = own.into_iter().find(|name| !names.insert(*name)) {
                return Err(InvalidPlan::TwoFeeds(name.to_owned()));
            }
            check_feed(feed)?;
        }
        self.check_owned_tables()
    }

    /// A source's truncate or reset would delete the rows of any other writer of its table.
    fn check_owned_tables(&self) -> Result<(), InvalidPlan> {
        let sources = self.sources.iter().map(|source| (source.name(), source.target_name()));
        let links = self.feeds.iter().filter_map(|feed| match &feed.definition.kind {
            Kind::Link(target) => Some((feed.shown_name(), target.as_str())),
            _ => None,
        });
        let writers: Vec<(&str, &str)> = sources.chain(links).collect();
        for owner in self.sources.iter().filter(|source| source.owns_target()) {
            for &(name, target) in &writers {
                if target == owner.target_name() && name != owner.name() {
                    return Err(InvalidPlan::SharedTable {
                        owner: owner.name.clone(),
                        other: name.to_owned(),
                    });
                }
            }
        }
        Ok(())
    }

    fn check_groups(&self, definitions: &[GroupDefinition]) -> Result<(), InvalidPlan> {
        let count_of = |name: &str| match name {
            FIRST => Some(1),
            _ => definitions.iter().find(|it| it.name == name && it.count > 0).map(|it| it.count),
        };
        // Operators can create further names.
        let is_open = self.live.is_some() || definitions.iter().any(|definition| definition.count == 0);
        let is_unknown = |name: &str| !is_open && count_of(name).is_none();
        if let Some(task) = self.tasks.leader_tasks.iter().find(|task| is_unknown(&task.name)) {
            return Err(InvalidPlan::TaskWithoutGroups(task.name.clone()));
        }
        for source in &self.sources {
            let name = source.name.clone();
            let target = source.target_name().to_owned();
            if self.jobs.iter().any(|job| job.name() == target) {
                return Err(InvalidPlan::SourceIntoJob { name, target });
            }
            if is_unknown(&target) {
                return Err(InvalidPlan::UnknownTarget { name, target });
            }
        }
        for feed in &self.feeds {
            if let Some(groups) = feed.names().find(|groups| is_unknown(groups)) {
                return Err(InvalidPlan::UnknownGroups {
                    feed: feed.name.clone(),
                    groups: groups.to_owned(),
                });
            }
            if let Some((only, count)) = feed.definition.only_group.zip(count_of(&feed.definition.source))
                && only >= count
            {
                return Err(InvalidPlan::NoSuchGroup { feed: feed.name.clone(), only, last: count - 1 });
            }
        }
        Ok(())
    }
}

fn check_feed(feed: &Feed) -> Result<(), InvalidPlan> {
    let name = feed.shown_name().to_owned();
    for name in [&name, &feed.name] {
        check_name(name, 1, None).map_err(InvalidPlan::FeedName)?;
    }
    for groups in feed.names().filter(|groups| *groups != FIRST) {
        check_name(groups, 1, None)
            .map_err(|reason| InvalidPlan::GroupName { feed: name.clone(), reason })?;
    }
    match (&feed.definition.kind, &feed.dead_letters) {
        (_, Some(letters)) if letters.topic == feed.definition.source => {
            Err(InvalidPlan::ReadsOwnDeadLetters(name))
        }
        (Kind::Link(_), Some(_)) => Err(InvalidPlan::LinkWithDeadLetters(name)),
        (Kind::View, _) if feed.start == Start::Now => Err(InvalidPlan::ViewBeginsNow(name)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::registry::tests::feed;

    fn plan(feeds: &[Feed]) -> Plan {
        let mut plan = Plan::default();
        feeds.iter().for_each(|feed| plan.add(feed.clone()));
        plan
    }

    #[test]
    fn a_renamed_feed_keeps_both_its_names() {
        let renamed = feed().formerly("post");
        for name in ["mail", "post"] {
            let other = Feed { name: name.into(), ..feed() };
            assert_eq!(plan(&[renamed.clone(), other]).check(), Err(InvalidPlan::TwoFeeds(name.into())));
        }
    }

    #[test]
    fn an_unknown_source_is_refused_unless_others_may_create_it() {
        let mut plan = plan(&[feed()]);
        assert_eq!(
            plan.check_groups(&[]),
            Err(InvalidPlan::UnknownGroups { feed: "mail".into(), groups: "orders".into() })
        );
        plan.add_live(crate::LiveFeeds::new());
        assert_eq!(plan.check_groups(&[]), Ok(()));
    }
}
