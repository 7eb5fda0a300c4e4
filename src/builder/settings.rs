//! The part of a builder that does not depend on the service's types. It hands the node to the host.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::ports::runtime;
use tokio::sync::oneshot;

use super::groups::GroupSettings;
use super::history::build_of_executable;
use super::joining::Joining;
use super::keys::{Keys, delete_key_groups};
use super::platform::{Access, RealPlatform};
use super::port::Port;
use super::starts::Turn;
use crate::host::{AnyNode, Config, Host, Program};

#[derive(Clone)]
pub(crate) struct Settings {
    pub(super) config: Config,
    pub(super) program: Program,
    pub(super) access: Access,
    pub(super) port: Port,
    pub(super) joining: Joining,
    pub(super) keys: Option<Keys>,
    pub(super) groups: GroupSettings,
    /// The name of the job, for the groups of each of its versions.
    pub(super) jobs: BTreeMap<String, String>,
    /// Names a type that cannot work with the encoding of its service.
    pub(super) unfit: Option<String>,
}

impl Settings {
    pub(super) fn new(config: Config, program: Program, unfit: Option<String>) -> Settings {
        Settings {
            config,
            program,
            access: Access::default(),
            port: Port::Own,
            joining: Joining::default(),
            keys: None,
            groups: GroupSettings::default(),
            jobs: BTreeMap::new(),
            unfit,
        }
    }

    pub(crate) fn joins_automatically(&self) -> bool {
        self.joining.is_automatic
    }

    pub(crate) fn shares_port(&self) -> bool {
        !matches!(self.port, Port::Own | Port::Given(_))
    }

    #[cfg(feature = "axum")]
    pub(crate) fn shared_port(&self) -> Option<lovebird_transport::SharedPort> {
        if let Port::Shared(port) = &self.port { Some(port.clone()) } else { None }
    }

    #[cfg(feature = "axum")]
    pub(crate) fn security(&self) -> lovebird_transport::Security {
        self.access.security()
    }

    #[cfg(any(feature = "axum", feature = "serve"))]
    pub(crate) fn trusted_origins(&self) -> &[String] {
        &self.access.trusted_origins
    }

    #[cfg(feature = "serve")]
    pub(crate) fn held_bytes(&self) -> usize {
        self.config.limits.held_bytes
    }

    /// Starts the node in a task of its own. If the caller drops the future, that task shuts the node down.
    /// The node waits for its cluster only while `wanted` lives.
    pub(crate) fn start(self, wanted: Weak<()>) -> BoxFuture<'static, Result<AnyNode, StartError>> {
        Box::pin(async move {
            tracing::fall_back_to_stderr();
            self.unfit.iter().for_each(|reason| report_unfit(reason));
            warn_on_windows();
            let (done, started) = oneshot::channel();
            let (confirm, confirmed) = oneshot::channel();
            let mut turn = Turn::take(&self.config, wanted.clone());
            runtime::spawn(async move {
                let port = self.port.clone();
                let result = match turn.wait().await {
                    Ok(()) => self.start_here(wanted).await,
                    Err(error) => Err(error),
                };
                port.end_start();
                let node = result.as_ref().ok().cloned();
                let is_taken = done.send(result).is_ok() && confirmed.await.is_ok();
                if let Some(unwanted) = node.filter(|_| !is_taken) {
                    unwanted.abort().await;
                }
                drop(turn);
            });
            let result = started.await;
            // Sending fails only if the task has ended.
            let _ = confirm.send(());
            result.unwrap_or_else(|_| {
                Err(StartError::Internal("the start panicked, or its runtime has ended".to_owned()))
            })
        })
    }

    async fn start_here(self, wanted: Weak<()>) -> Result<AnyNode, StartError> {
        let Settings { mut config, mut program, access, port, joining, keys, groups, jobs, .. } = self;
        joining.configure(&mut config)?;
        config.check()?;
        // On a disk in memory, the empty path is the root. On a real one, it would be the working directory.
        if config.data_dir.as_os_str().is_empty() {
            return Err(StartError::Config("the node has no data directory: set one".to_owned()));
        }
        if let Some(keys) = keys {
            keys.configure(&mut config)?;
        }
        if config.build == 0 {
            config.build = runtime::blocking(build_of_executable).await;
        }
        config.tenants =
            config.tenants.map(|tenants| tenants.for_node(jobs)).transpose().map_err(StartError::Config)?;
        if config.tenants.is_some() && access.is_insecure {
            tracing::warn!(
                "the node's own port takes callers without a certificate, and they get around the rules for tenants"
            );
        } else if config.tenants.is_some() && access.tls.is_none() {
            return Err(StartError::Config(
                "a tenant is known by its certificate, so the rules for tenants need TLS. To let callers without one get around \
                 the rules, use --insecure (`NodeBuilder::insecure`)"
                    .to_owned(),
            ));
        }
        program.groups = groups.definitions(config.rebalances)?;
        let mut key_groups: Vec<String> = program.spare.iter().map(|spare| spare.name.clone()).collect();
        key_groups.retain(|name| program.groups.iter().all(|own| own.name != *name));
        let platform = Arc::new(RealPlatform { config: config.clone(), access, port, wanted });
        let node = joining.start(Host { config, program, platform }).await?;
        if !key_groups.is_empty() {
            node.attach(runtime::spawn(delete_key_groups(node.clone(), key_groups)));
        }
        if let Some(keys) = keys {
            node.attach(runtime::spawn(keys.raise_budgets(node.clone())));
        }
        Ok(node)
    }
}

/// Warns once for the whole process.
fn warn_on_windows() {
    const WARNING: &str = "durability is untested on Windows: use this node only for development";
    static WARNED: std::sync::Once = std::sync::Once::new();
    if cfg!(windows) {
        WARNED.call_once(|| tracing::warn!("{WARNING}"));
    }
}

/// Reports a type that cannot work, even in a program without logs. The node starts all the same: it may never
/// meet a value of that type.
pub(crate) fn report_unfit(reason: &str) {
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{reason}");
    } else {
        eprintln!("lovebird: {reason}");
    }
}
