//! Commands for a running cluster.

mod status;
mod members;
mod change_members;
mod transfer;
mod drain;
mod versions;
mod zones;
mod web_pages;
mod snapshot;
mod export;
mod records;
mod backups;
mod follow;
mod groups;
mod feeds;
mod history;
mod jobs;
mod keys;
mod audit;
mod repair;
mod skip;
mod trial;
mod live;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use clap::CommandFactory;
use clap::error::ErrorKind;
use lovebird::operations::{Change, OperatorError};
use lovebird::shards::directory::DIRECTORY_GROUP;
use lovebird::status::Status;
use lovebird::{Operator, Tls};
use lovebird_transport::{GrpcTransport, Security};
use serde_json::json;

use crate::args::{Args, GlobalOptions, GroupsCommand, Online};
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::partial_file::IfExists;
use crate::runtime::{block_on, on_hangup, until_interrupted};
use groups::{Holds, Target};

/// The cluster that the given nodes belong to.
pub(crate) struct Cluster {
    transport: GrpcTransport,
    /// The operator for the target, or else for group 0.
    operator: Operator,
    /// The given nodes.
    nodes: Vec<String>,
    /// The group that `--group` names, unless it is group 0.
    target: Option<Target>,
    /// Keeps the connections of [`Cluster::node`] open.
    connections: RefCell<BTreeMap<String, Operator>>,
    /// The last result of [`Cluster::for_backups`].
    backup_source: RefCell<Option<Arc<lovebird_backup::Cluster>>>,
    /// Time during which a command retries.
    timeout: std::time::Duration,
    tls: Option<Tls>,
    /// The options for TLS, as a part of a command line.
    tls_flags: String,
}

impl Cluster {
    /// Returns the status of the leader.
    async fn leader(&self) -> Result<Status, OperatorError> {
        self.operator.leader(&self.transport).await
    }

    /// Returns one operator for each node. Some commands must run on one particular node, and need such an operator.
    fn node_operators(&self) -> impl Iterator<Item = (&String, Operator)> {
        let nodes = self.target.as_ref().map_or(&self.nodes, |target| &target.addresses);
        nodes.iter().map(|node| (node, self.node(node)))
    }

    /// Returns an operator that asks only this node.
    fn node(&self, address: &str) -> Operator {
        let mut connections = self.connections.borrow_mut();
        let connect = || Operator::over(&self.transport, [address.to_owned()]);
        let node = connections.entry(address.to_owned()).or_insert_with(connect);
        node.for_group(self.target.as_ref().map_or(0, |target| target.group))
    }

    /// Returns an operator that asks the nodes of one group.
    fn operator_for(&self, target: &Target) -> Operator {
        let operator = Operator::over(&self.transport, target.addresses.iter().cloned());
        operator.for_group(target.group).with_timeout(self.timeout)
    }

    /// The option that names the target, as a part of a command line.
    fn group_flag(&self) -> String {
        self.target.as_ref().map_or_else(String::new, |target| format!(" --group {}", target.label))
    }

    /// Returns a command line that the user can run to learn more about this cluster.
    fn command_line(&self, command: &str) -> String {
        let group = if command.starts_with("groups") { String::new() } else { self.group_flag() };
        command_line(command, &self.nodes) + &group + &self.tls_flags
    }

    /// Reads the certificate again. A command that runs for months must notice a renewal.
    fn reload_certificate(&self) -> Result<(), Failure> {
        self.tls.as_ref().map_or(Ok(()), Tls::reload).map_err(|error| Failure::File(error.to_string()))
    }

    fn failure(&self, task: impl Into<String>, error: OperatorError, command: &str) -> Failure {
        Failure::Cluster { task: task.into(), error, hint: self.command_line(command) }
    }

    /// The handle with which `lovebird_backup` reaches these nodes.
    fn for_backups(&self, addresses: Vec<String>) -> Arc<lovebird_backup::Cluster> {
        let source =
            lovebird_backup::Cluster::new(Arc::new(transport(self.tls.clone())), addresses, self.timeout);
        self.backup_source.borrow_mut().insert(Arc::new(source)).clone()
    }

    fn backup_failure(&self, task: &str, error: lovebird_backup::Error) -> Failure {
        use lovebird_backup::Error;
        match error {
            Error::Unavailable(_) => Failure::Unavailable {
                message: format!("cannot {task}: {error}"),
                hint: self.command_line("status"),
            },
            Error::Files(_) => Failure::File(format!("cannot {task}: {error}")),
            Error::Refused(_) => self.failure(task, OperatorError::Refused(error.to_string()), "status"),
        }
    }
}

fn transport(tls: Option<Tls>) -> GrpcTransport {
    GrpcTransport::with_security(tls.map_or(Security::Plaintext, Security::Tls))
}

/// Returns a command line with the addresses of these nodes.
fn command_line(command: &str, nodes: &[String]) -> String {
    let nodes: String = nodes.iter().map(|node| format!(" --node {node}")).collect();
    format!("lovebird {command}{nodes}")
}

/// Runs the command and prints the answer.
pub(crate) fn run(options: &GlobalOptions, command: Online, mut output: Output) -> Result<(), Failure> {
    if options.nodes.is_empty() {
        let missing = "no node is given: name at least one with --node HOST:PORT";
        Args::command().error(ErrorKind::MissingRequiredArgument, missing).exit();
    }
    let (tls, tls_flags) = load_tls(options)?.unzip();
    block_on(async {
        if runs_until_stopped(&command) {
            reload_on_hangup(tls.clone(), Output::new(options.format()))?;
        }
        let transport = transport(tls.clone());
        let operator =
            Operator::over(&transport, options.nodes.iter().cloned()).with_timeout(options.timeout());
        let mut cluster = Cluster {
            transport,
            operator,
            nodes: options.nodes.clone(),
            target: None,
            connections: RefCell::default(),
            backup_source: RefCell::default(),
            timeout: options.timeout(),
            tls,
            tls_flags: tls_flags.unwrap_or_default(),
        };
        if let Some(label) = command.group()
            && let Some(target) = Target::find(&cluster, label).await?
        {
            cluster.operator = cluster.operator_for(&target);
            cluster.target = Some(target);
        }
        let outcome = dispatch(&cluster, command, &mut output).await;
        // A signal drops a backup at any point. The nodes must not go on keeping their logs for it.
        if let Some(source) = cluster.backup_source.take() {
            source.release().await;
        }
        outcome
    })
}

fn runs_until_stopped(command: &Online) -> bool {
    match command {
        Online::Dashboard { .. } | Online::Top { once: false } => true,
        Online::Export { every, archive, .. } => archive.follow || every.is_some(),
        _ => false,
    }
}

/// Treats SIGHUP as a node does, so that the same signal reloads the certificates of all that runs on a machine.
fn reload_on_hangup(tls: Option<Tls>, mut output: Output) -> Result<(), Failure> {
    on_hangup(move || match tls.as_ref().map(Tls::reload) {
        Some(Ok(())) => {
            let text = "Reloaded the certificates.".to_owned();
            // The command must continue even if nobody reads the output any more.
            let _ = output.note(&Answer { text, json: json!({ "event": "reloaded" }) });
        }
        Some(Err(error)) => output.warn(&Failure::File(format!("the old certificates stay in use: {error}"))),
        None => {}
    })
}

/// Reads the files for TLS, if the options name them. Also returns these options as text.
fn load_tls(options: &GlobalOptions) -> Result<Option<(Tls, String)>, Failure> {
    match (&options.tls_ca, &options.tls_cert, &options.tls_key) {
        (None, None, None) => Ok(None),
        (Some(ca), Some(certificate), Some(key)) => {
            let identities = options.tls_identities.as_ref();
            let more =
                identities.map(|file| format!(" --tls-identities {}", file.display())).unwrap_or_default();
            let identities = identities.map(lovebird::security::Identities::from_file).transpose();
            let tls = identities.and_then(|identities| {
                Tls::from_files_with(ca, certificate, key, identities.unwrap_or_default())
            });
            let tls = tls.map_err(|error| Failure::File(error.to_string()))?;
            let [ca, certificate, key] = [ca, certificate, key].map(|file| file.display());
            Ok(Some((tls, format!(" --tls-ca {ca} --tls-cert {certificate} --tls-key {key}{more}"))))
        }
        _ => Args::command()
            .error(ErrorKind::MissingRequiredArgument, "TLS needs --tls-ca, --tls-cert and --tls-key")
            .exit(),
    }
}

async fn dispatch(cluster: &Cluster, command: Online, output: &mut Output) -> Result<(), Failure> {
    let is_one_group = command.group().is_some();
    let answer = match command {
        Online::Dashboard { listen, insecure } => {
            let audience = if insecure { live::Audience::Everybody } else { live::Audience::ThisMachine };
            return until_interrupted(live::dashboard(cluster, listen, audience, output)).await.map(drop);
        }
        Online::Top { once: true } => live::top_once(cluster).await,
        Online::Top { once: false } => return until_interrupted(live::top(cluster, output)).await.map(drop),
        Online::Export { out: Some(place), every, archive, .. } if archive.follow => {
            return until_interrupted(follow::run(cluster, &place, every, &archive, output)).await.map(drop);
        }
        Online::Export { out: Some(directory), every, keep, .. } => {
            return backups::run(cluster, &directory, every, keep, output).await;
        }
        Online::Status(_) => status::run(cluster, output).await,
        Online::Skip(arguments) => skip::run(cluster, arguments).await,
        Online::Repair(arguments) => repair::run(cluster, arguments).await,
        Online::CorrectTime => repair::correct_time(cluster).await,
        Online::UseReserve => repair::use_reserve(cluster).await,
        Online::DeclareReal => trial::declare_real(cluster).await,
        Online::Members(_) => members::run(cluster).await,
        Online::Groups { change: Some(change), .. } => change_groups(cluster, change, output).await,
        Online::Groups { selection, all, .. } => groups::list(cluster, selection.as_deref(), all).await,
        Online::Feeds { change: Some(change) } => feeds::change(cluster, change).await,
        Online::Feeds { change: None } => feeds::list(cluster).await,
        Online::Jobs { change: Some(change) } => jobs::change(cluster, change).await,
        Online::Jobs { change: None } => jobs::list(cluster).await,
        Online::Rebalance { stop: true, .. } => groups::stop_rebalance(cluster, output).await,
        Online::Rebalance { at_once, .. } => groups::rebalance(cluster, at_once, output).await,
        Online::Transfer { node, .. } => match &cluster.target {
            // The directory names the leaders of these groups. A plain hand-over would soon be undone.
            Some(target) if target.group > DIRECTORY_GROUP => {
                groups::lead(cluster, target.group, node, output).await
            }
            _ => transfer::run(cluster, node).await,
        },
        Online::Drain(arguments) => drain::run(cluster, &arguments, output).await,
        Online::Versions { hold_all: true, .. } => {
            groups::holds(cluster, None, Holds::SetInForce, output).await
        }
        Online::Versions { hold, release, group, all, .. } if all || (group.is_some() && !is_one_group) => {
            let holds = hold.map_or(if release { Holds::Release } else { Holds::Keep }, Holds::Set);
            groups::holds(cluster, group.as_deref(), holds, output).await
        }
        Online::Versions { hold, release, .. } => {
            let change = hold.map(|version| Change::Hold { version }).or(release.then_some(Change::Release));
            if let Some(change) = change.as_ref().filter(|_| !is_one_group) {
                let advice = "use --hold-all or `--all --release` for all groups, or name some with --group";
                groups::check_only_group(cluster, &change.to_string(), advice).await?;
            }
            versions::run(cluster, change).await
        }
        Online::History { forget: None, .. } if !is_one_group => {
            groups::add_history(cluster, history::run(cluster, None).await?).await
        }
        Online::History { forget, .. } => history::run(cluster, forget.as_deref()).await,
        Online::Audit(_) => return audit::run(cluster, is_one_group, output).await,
        Online::Keys(arguments) => keys::run(cluster, &arguments, output).await,
        Online::Snapshot(_) => snapshot::run(cluster).await,
        Online::Export { file: Some(file), force, allow_stale, group, .. } => {
            let if_exists = if force { IfExists::Replace } else { IfExists::Refuse };
            export::run(cluster, &file, group.as_deref(), if_exists, allow_stale, output).await
        }
        Online::Export { .. } => unreachable!("the arguments require a file or a folder"),
        change @ (Online::Add { .. }
        | Online::Promote { .. }
        | Online::Remove { .. }
        | Online::Replace { .. }
        | Online::Move { .. }
        | Online::Voters { .. }) => {
            let (change, expected) = change_members::requested_change(change);
            change_members::run(cluster, change, expected, output).await
        }
    };
    output.answer(&answer?)
}

async fn change_groups(
    cluster: &Cluster,
    change: GroupsCommand,
    output: &mut Output,
) -> Result<Answer, Failure> {
    match change {
        GroupsCommand::Create(new) => groups::create(cluster, new, output).await,
        GroupsCommand::Delete { name, destroy_data } => {
            groups::delete(cluster, &name, destroy_data, output).await
        }
        GroupsCommand::Limit { name, limits } => groups::limit(cluster, &name, limits.change(), output).await,
        GroupsCommand::Revive { labels, lost } => repair::revive(cluster, &labels, &lost, output).await,
        GroupsCommand::Recreate(recreation) => groups::recreate(cluster, recreation, output).await,
    }
}
