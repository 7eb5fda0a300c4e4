//! The part of a builder that does not depend on the service's types. It hands the node to the host.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::ports::runtime;
use tokio::sync::oneshot;

use super::groups::GroupSettings;
use super::history::build_of_executable;
use super::platform::{Access, RealPlatform};
use crate::host::{AnyNode, Config, Host, Program};

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) config: Config,
    pub(super) program: Program,
    pub(super) access: Access,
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
            groups: GroupSettings::default(),
            jobs: BTreeMap::new(),
            unfit,
        }
    }

    /// Starts the node in a task of its own. If the caller drops the future, that task shuts the node down.
    pub(super) fn start(self) -> BoxFuture<'static, Result<AnyNode, StartError>> {
        Box::pin(async move {
            self.unfit.iter().for_each(|reason| report_unfit(reason));
            let (done, started) = oneshot::channel();
            let (confirm, confirmed) = oneshot::channel();
            runtime::spawn(async move {
                let result = self.start_here().await;
                let node = result.as_ref().ok().cloned();
                let is_taken = done.send(result).is_ok() && confirmed.await.is_ok();
                if let Some(unwanted) = node.filter(|_| !is_taken) {
                    unwanted.abort().await;
                }
            });
            let result = started.await;
            // Sending fails only if the task has ended.
            let _ = confirm.send(());
            result.unwrap_or_else(|_| Err(StartError::Internal("the start panicked".to_owned())))
        })
    }

    async fn start_here(self) -> Result<AnyNode, StartError> {
        let Settings { mut config, mut program, access, groups, jobs, .. } = self;
        if config.cluster.is_empty() {
            return Err(StartError::Config("the cluster has no name: set one".to_owned()));
        }
        if config.data_dir.as_os_str().is_empty() {
            return Err(StartError::Config("the node has no data directory: set one".to_owned()));
        }
        if config.options.build == 0 {
            config.options.build = runtime::blocking(build_of_executable).await;
        }
        config.tenants =
            config.tenants.map(|tenants| tenants.for_node(jobs)).transpose().map_err(StartError::Config)?;
        if config.tenants.is_some() && (access.tls.is_none() || access.is_insecure) {
            tracing::warn!(
                "the node's own port takes callers without a certificate, and they get around the rules for tenants"
            );
        }
        program.groups = groups.definitions()?;
        config.rebalances = groups.rebalances;
        let platform = Arc::new(RealPlatform { config: config.clone(), access });
        Host { config, program, platform }.start().await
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
