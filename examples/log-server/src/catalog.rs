//! The catalog: the state machine that knows which logs exist, and what each pipeline's name stands for.
//!
//! Lovebird lets the name of a sharded service be used only once. So each use of a log's name is a *generation*, and its shards
//! have a name such as `clicks.2`.
//!
//! A schema is only a text here. The routes check it before they propose it, so a newer validator cannot change a replay.

use std::collections::BTreeMap;
use std::fmt;

use lovebird::{Context, Encoding, StateMachine};
use serde::{Deserialize, Serialize};

pub const NAME_BYTES_MAX: usize = 40;
pub const LOGS_MAX: usize = 200;
pub const SHARDS_MAX: u32 = 64;
pub const ALL_SHARDS_MAX: u32 = 1024;
pub const PIPELINES_MAX: usize = 500;
const GENERATION_MAX: u32 = 999_999;

/// The number of offsets that each generation owns in each shard. So a log never reuses an offset of a deleted log of the same name.
const GENERATION_OFFSETS: u64 = 1_000_000_000_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Catalog {
    pub logs: BTreeMap<String, Log>,
    /// The last generation of each deleted name.
    pub deleted: BTreeMap<String, u32>,
    /// The route of each pipeline. A name keeps its route for ever, because the pipeline's cursors mean nothing on another one.
    pub pipelines: BTreeMap<String, Route>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Log {
    pub id: LogId,
    pub shards: u32,
    pub retention: Limits,
    pub schema: Option<String>,
    /// The pipeline that alone writes this table.
    pub source: Option<String>,
}

/// One generation of a name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LogId {
    pub kind: Kind,
    pub name: String,
    pub generation: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Kind {
    Topic,
    Table,
}

/// The retention of a log. A record may be deleted once it is beyond either limit. If neither is set, it stays for ever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    pub seconds: Option<u64>,
    /// For each shard.
    pub bytes: Option<u64>,
}

/// The two ends that a pipeline connects. A route contains no password or other secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Route {
    pub log: LogId,
    pub outside: Outside,
    /// A hash of the database's hosts or the webhook's URL, at the time when the pipeline's name was bound. It only tells two servers
    /// apart, so a pipeline's URL may change later.
    pub address: u64,
}

/// The end of a pipeline that is not in the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outside {
    Source { database: String, table: String },
    Load { database: String, schema: Option<String>, table: String },
    Webhook,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Create {
        kind: Kind,
        name: String,
        shards: u32,
        retention: Limits,
        schema: Option<String>,
    },
    /// `schema` has the old schema, against which the new one was checked, and the new one.
    Change {
        id: LogId,
        retention: Option<Limits>,
        schema: Option<(String, String)>,
    },
    /// Removes a log from the catalog, after its shards have been deleted.
    Forget(LogId),
    Bind {
        pipeline: String,
        route: Route,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Refusal {
    InvalidName,
    InvalidShards,
    Exists,
    TooManyLogs,
    NameUsedUp,
    /// The log was deleted, or has got another schema.
    Outdated,
    TooManyPipelines,
    /// The pipeline's name stands for this route.
    OtherRoute(Box<Route>),
    /// The named pipeline already has the same route.
    Doubles(String),
    /// The named pipeline is already the table's source.
    HasSource(String),
    SourceIntoTopic,
}

impl LogId {
    /// The name of its sharded service.
    pub fn groups(&self) -> String {
        format!("{}.{}", self.name, self.generation)
    }

    /// A record's offset is this plus its log index.
    pub fn offset_base(&self) -> u64 {
        u64::from(self.generation - 1) * GENERATION_OFFSETS
    }
}

impl Kind {
    /// The word for this kind in URLs and messages. It is also the name of the kind's state machine.
    pub fn noun(self) -> &'static str {
        match self {
            Kind::Topic => "topic",
            Kind::Table => "table",
        }
    }
}

/// A name must also be valid in a URL's path and as a Kafka topic, and must not pass for one of Lovebird's own.
pub fn check_name(name: &str) -> Result<(), Refusal> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        && name.split('.').next() != Some("lovebird");
    if is_valid { Ok(()) } else { Err(Refusal::InvalidName) }
}

impl Catalog {
    /// Whether this generation still exists.
    pub fn has(&self, id: &LogId) -> bool {
        self.logs.get(&id.name).is_some_and(|log| log.id == *id)
    }

    /// Whether a pipeline's name stands for this route, or may do so from now on.
    ///
    /// Nodes can have different pipeline files. These rules keep them from feeding one cursor into two tables, and one table twice.
    pub fn check_route(&self, pipeline: &str, route: &Route) -> Result<(), Refusal> {
        let has_same_ends = |other: &Route| other.log == route.log && other.outside == route.outside;
        if let Some(bound) = self.pipelines.get(pipeline) {
            return if has_same_ends(bound) {
                Ok(())
            } else {
                Err(Refusal::OtherRoute(bound.clone().into()))
            };
        }
        let log =
            self.logs.get(&route.log.name).filter(|log| log.id == route.log).ok_or(Refusal::Outdated)?;
        if let Outside::Source { .. } = route.outside {
            if log.id.kind == Kind::Topic {
                return Err(Refusal::SourceIntoTopic);
            }
            if let Some(other) = &log.source {
                return Err(Refusal::HasSource(other.clone()));
            }
        }
        if let Some((other, _)) = self.pipelines.iter().find(|(_, other)| *other == route) {
            return Err(Refusal::Doubles(other.clone()));
        }
        if self.pipelines.len() >= PIPELINES_MAX { Err(Refusal::TooManyPipelines) } else { Ok(()) }
    }

    /// The generation that a new log of this name would get.
    fn next_generation(&self, name: &str, shards: u32) -> Result<u32, Refusal> {
        check_name(name)?;
        let generation = self.deleted.get(name).map_or(1, |last| last + 1);
        let used_shards: u32 = self.logs.values().map(|log| log.shards).sum();
        if !(1..=SHARDS_MAX).contains(&shards) {
            Err(Refusal::InvalidShards)
        } else if self.logs.contains_key(name) {
            Err(Refusal::Exists)
        } else if self.logs.len() >= LOGS_MAX || used_shards + shards > ALL_SHARDS_MAX {
            Err(Refusal::TooManyLogs)
        } else if generation > GENERATION_MAX {
            Err(Refusal::NameUsedUp)
        } else {
            Ok(generation)
        }
    }

    fn log_mut(&mut self, id: &LogId) -> Result<&mut Log, Refusal> {
        self.logs.get_mut(&id.name).filter(|log| log.id == *id).ok_or(Refusal::Outdated)
    }
}

impl StateMachine for Catalog {
    type Command = Command;
    type Reply = Result<(), Refusal>;
    /// The name of one log, or `None` for all.
    type Query = Option<String>;
    type Answer = Vec<Log>;
    type Snapshot = Catalog;

    const ENCODING: Encoding = Encoding::SelfDescribing;

    fn apply(&mut self, _: &Context, command: Command) -> Result<(), Refusal> {
        match command {
            Command::Create { kind, name, shards, retention, schema } => {
                let generation = self.next_generation(&name, shards)?;
                let id = LogId { kind, name: name.clone(), generation };
                self.logs.insert(name, Log { id, shards, retention, schema, source: None });
            }
            Command::Change { id, retention, schema } => {
                let log = self.log_mut(&id)?;
                if let Some((old, new)) = schema {
                    // Two changes that each fit the old schema need not fit each other.
                    if log.schema != Some(old) {
                        return Err(Refusal::Outdated);
                    }
                    log.schema = Some(new);
                }
                log.retention = retention.unwrap_or(log.retention);
            }
            Command::Forget(id) => {
                if self.has(&id) {
                    self.logs.remove(&id.name);
                    self.deleted.insert(id.name, id.generation);
                }
            }
            Command::Bind { pipeline, route } => {
                self.check_route(&pipeline, &route)?;
                if !self.pipelines.contains_key(&pipeline) {
                    if let Outside::Source { .. } = route.outside {
                        self.log_mut(&route.log)?.source = Some(pipeline.clone());
                    }
                    self.pipelines.insert(pipeline, route);
                }
            }
        }
        Ok(())
    }

    fn query(&self, _: &Context, name: Option<String>) -> Vec<Log> {
        match name {
            Some(name) => self.logs.get(&name).into_iter().cloned().collect(),
            None => self.logs.values().cloned().collect(),
        }
    }

    fn snapshot(&self, _version: u32) -> Catalog {
        self.clone()
    }

    fn restore(&mut self, _version: u32, catalog: Catalog) {
        *self = catalog;
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let log = format!("the {} {}", self.log.kind.noun(), self.log.name);
        match &self.outside {
            Outside::Source { database, table } => {
                write!(f, "from {table:?} in the database {database:?} to {log}")
            }
            Outside::Load { database, schema, table } => {
                let schema = schema.as_ref().map(|schema| format!("{schema:?}.")).unwrap_or_default();
                write!(f, "from {log} to {schema}{table:?} in the database {database:?}")
            }
            Outside::Webhook => write!(f, "from {log} to a webhook"),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::InvalidName => write!(
                f,
                "invalid name: use 1 to {NAME_BYTES_MAX} ASCII letters, digits, `.`, `_` and `-`, and begin with a letter or a digit. \
                 `lovebird` and the names that begin with `lovebird.` are reserved"
            ),
            Refusal::InvalidShards => write!(f, "invalid shards: choose a number from 1 to {SHARDS_MAX}"),
            Refusal::Exists => write!(f, "the name is in use"),
            Refusal::TooManyLogs => write!(
                f,
                "a cluster can have {LOGS_MAX} topics and tables, with {ALL_SHARDS_MAX} shards in all: delete one, or ask for fewer shards"
            ),
            Refusal::NameUsedUp => write!(f, "a name can be used {GENERATION_MAX} times: choose another one"),
            Refusal::Outdated => {
                write!(f, "another request has changed or deleted it meanwhile: look at it again")
            }
            Refusal::TooManyPipelines => {
                write!(f, "the cluster has had {PIPELINES_MAX} pipelines, which is the limit")
            }
            Refusal::OtherRoute(route) => write!(
                f,
                "its name stands for the pipeline {route}, and keeps that meaning. Undo the change. Or choose a new name, and end the \
                 old pipeline with `lovebird feeds remove`"
            ),
            Refusal::Doubles(other) => write!(
                f,
                "the pipeline {other} has the same two ends, so each record would arrive twice: use that name. If it was removed, \
                 `lovebird feeds reset` starts it again"
            ),
            Refusal::HasSource(other) => write!(
                f,
                "the pipeline {other} writes its table, and a table takes only one source: use that name, or delete the table and \
                 create it again"
            ),
            Refusal::SourceIntoTopic => write!(f, "its target is a topic, but a source needs a table"),
        }
    }
}
