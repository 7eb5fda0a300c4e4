//! Moves a service from memory to disk, or into more groups. The cluster takes no commands meanwhile.
//! [The guide](crate::guide::growing)
//! walks through it.
//!
//! A reshape makes the first data directory of a new cluster from a running one. It needs your types, so it runs in your
//! new program. With `serve`, it is the command `reshape`. Otherwise:
//!
//! ```no_run
//! # use lovebird::{NodeBuilder, Service};
//! # async fn example<S: Service>(wallet: fn() -> S) -> Result<(), lovebird::reshape::Error> {
//! let builder = NodeBuilder::only_groups().groups("wallets", 8, move |_| wallet()).data_dir("data/new");
//! let report = builder.reshape().first_into("wallets").run(["127.0.0.1:7001"]).await?;
//! println!("{report}");
//! # Ok(())
//! # }
//! ```
//!
//! # Steps
//!
//! | step | the old cluster | after a crash |
//! |---|---|---|
//! | 1. checks the program and the room, and tries its methods on one group | serves | nothing has happened |
//! | 2. lets the links and feeds finish | answers queries and retries | run it again, or abort it |
//! | 3. takes a backup, converts it, and writes the data directory | the same | the same |
//! | 4. retires the old cluster | refuses everything but retries | run it again |
//! | 5. marks the data directory as complete | the same | run it again |
//!
//! After an error before step 4, the old cluster continues by itself. The data directory is complete only after step 4,
//! and an abort makes that step fail. So the two clusters never both take commands.

mod convert;
mod draining;
mod files;
mod kafka;
mod old_cluster;
mod plan;
mod preflight;
mod report;
mod room;
mod steps;
mod unsynced;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::transport::Transport;
use lovebird_storage::Disk;

use crate::host::{Config, Program};
pub use lovebird_core::service::reshaping::{MemorySnapshot, OwnedKeys};
pub use report::{Error, Report};

/// A reshape with its settings. [`NodeBuilder::reshape`](crate::NodeBuilder::reshape) creates it.
#[must_use = "nothing happens before `run`"]
#[doc(alias("reshard", "split", "repartition"))]
pub struct Reshape {
    config: Config,
    /// The error says why no node could start with this program.
    program: Result<Program, String>,
    first_into: Option<String>,
    /// Why the first state machine cannot move into groups.
    first_must_stay: Option<&'static str>,
    skips_kafka_messages: bool,
    disk: Arc<dyn Disk>,
    transport: Arc<dyn Transport>,
    patience: Duration,
    scratch: Option<PathBuf>,
    kafka: kafka::Topics,
    progress: Arc<dyn Fn(&str) + Send + Sync>,
}

impl Reshape {
    /// The simulator calls this with its own disk and network.
    #[doc(hidden)]
    pub fn new(
        config: Config,
        program: Result<Program, String>,
        disk: Arc<dyn Disk>,
        transport: Arc<dyn Transport>,
    ) -> Reshape {
        Reshape {
            config,
            program,
            first_into: None,
            first_must_stay: None,
            skips_kafka_messages: false,
            disk,
            transport,
            patience: Duration::from_secs(60),
            scratch: None,
            kafka: kafka::Topics::default(),
            progress: Arc::new(|line| tracing::info!("{line}")),
        }
    }

    /// Tests put the temporary folder and the new data directory on a simulated disk.
    #[doc(hidden)]
    pub fn with_disk(self, disk: Arc<dyn Disk>) -> Reshape {
        Reshape { disk, ..self }
    }

    /// Moves the service of the old cluster's first state machine into the groups of `name`. The first state machine then
    /// refuses all calls, so that no old client writes to it. This has no effect if the old cluster has that name already.
    pub fn first_into(self, name: impl Into<String>) -> Reshape {
        Reshape { first_into: Some(name.into()), ..self }
    }

    #[cfg(all(feature = "serve", not(madsim)))]
    pub(crate) fn unless(self, first_must_stay: Option<&'static str>) -> Reshape {
        Reshape { first_must_stay, ..self }
    }

    /// Goes on even if a consumer group of Kafka's has not read all messages. It then never gets those, and its offset is
    /// out of range. By default, the reshape fails.
    pub fn skip_kafka_messages(self) -> Reshape {
        Reshape { skips_kafka_messages: true, ..self }
    }

    /// Names the topics of the new program, so that the committed offsets of Kafka's clients move with their groups.
    #[cfg(all(feature = "serve", not(madsim)))]
    pub fn kafka(self, port: lovebird_kafka::Port) -> Reshape {
        Reshape { kafka: kafka::Topics::of(port), ..self }
    }

    /// Connects with this certificate, which must be an operator's.
    #[cfg(not(madsim))]
    pub fn tls(self, tls: crate::Tls) -> Reshape {
        use lovebird_transport::{GrpcTransport, Security};
        Reshape { transport: Arc::new(GrpcTransport::with_security(Security::Tls(tls))), ..self }
    }

    /// Sets how long a step waits without progress, for example for a node or a feed. The default is 60 s.
    pub fn patience(self, patience: Duration) -> Reshape {
        Reshape { patience, ..self }
    }

    /// Names the folder in which the temporary folder `lovebird-reshape` lies. By default, that is the folder around the
    /// data directory. It needs room for about four times the data.
    pub fn scratch(self, folder: impl Into<PathBuf>) -> Reshape {
        Reshape { scratch: Some(folder.into()), ..self }
    }

    /// Calls `show` with a sentence for each step, and for each finished group. By default, these go to the log.
    pub fn on_progress(self, show: impl Fn(&str) + Send + Sync + 'static) -> Reshape {
        Reshape { progress: Arc::new(show), ..self }
    }

    /// Reshapes the cluster that has a node at one of these addresses. Afterwards, stop its nodes. Then start the new
    /// cluster as after a restore: its first node on the data directory, and the others on empty ones.
    ///
    /// If you drop the future, the old cluster may stay stopped. Call this again then, or [`Reshape::abort`].
    ///
    /// # Errors
    /// The error says what has failed, and whether the old cluster serves. Its data is never changed.
    pub async fn run(self, addresses: impl IntoIterator<Item = impl Into<String>>) -> Result<Report, Error> {
        steps::run(self, addresses.into_iter().map(Into::into).collect()).await
    }

    /// Converts a backup, to show whether that works and how long it takes. `backup` is a folder or a file that
    /// `lovebird export` has written. No cluster is asked, no feed runs, and the result is deleted.
    ///
    /// # Errors
    /// The error that [`Reshape::run`] would return for this data.
    pub async fn rehearse(self, backup: impl AsRef<Path>) -> Result<Report, Error> {
        steps::rehearse(self, backup.as_ref().to_owned()).await
    }

    /// Lets a cluster continue after a reshape that was interrupted. If that reshape still runs, it fails.
    ///
    /// # Errors
    /// Fails if a reshape has retired the cluster, because the new one may have taken commands.
    pub async fn abort(self, addresses: impl IntoIterator<Item = impl Into<String>>) -> Result<(), Error> {
        steps::abort(self, addresses.into_iter().map(Into::into).collect(), false).await
    }

    /// Like [`Reshape::abort`], but also for a retired cluster. **First stop the new cluster, and delete its data. All
    /// commands that it has taken are lost.** If it has written to a sink, keep the clients away until you have
    /// cleaned that sink, and have reset its feed. Do not reset links.
    ///
    /// # Errors
    /// Fails if a group does not answer.
    pub async fn go_back(self, addresses: impl IntoIterator<Item = impl Into<String>>) -> Result<(), Error> {
        steps::abort(self, addresses.into_iter().map(Into::into).collect(), true).await
    }
}

impl fmt::Debug for Reshape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reshape").field("data_dir", &self.config.data_dir).finish_non_exhaustive()
    }
}
