//! Finds the primary among the hosts of a connection string, and connects to it.

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use lovebird_core::ports::secret::Secret;
use lovebird_feeds::SinkError;
use tokio::task::AbortHandle;
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::clear_password::Withhold;
use crate::hosts::Endpoint;
use crate::settings::{Mode, TlsSettings};
use crate::{connection_string, settings, tls};

/// The time for each of several hosts, unless `connect_timeout` is set. A silent one must not hide the others.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) const NO_POOL: &str = "connect to PostgreSQL itself, and not to a pool";

const VERIFIED_BY_DEFAULT: &str = "beyond loopback, the server needs a certificate that can be verified, unless you accept \
                                   the risk with sslmode=require or sslmode=disable";

/// The servers whose last connection fell back to plain text. Each gets one warning, and not one for each connection.
static IN_PLAIN_TEXT: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// A parsed connection string.
pub(crate) struct Database {
    pub(crate) config: Config,
    pub(crate) tls: TlsSettings,
}

/// The way to one server. Further connections take it too, so none of them has less encryption than the first.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) endpoint: Endpoint,
    pub(crate) config: Config,
    pub(crate) tls: Option<MakeRustlsConnect>,
    /// Whether the server may ask for the password itself, and not just for a proof of it.
    pub(crate) may_send_password: bool,
}

pub(crate) struct Connection {
    pub(crate) client: Client,
    pub(crate) route: Route,
    task: AbortHandle,
}

/// Where a connection string leads. This has no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Destination {
    /// The hosts with their ports, in the order of the string.
    pub servers: Vec<String>,
    /// The name of the database.
    pub database: String,
}

/// Checks a connection string without connecting. The error never shows the password.
///
/// # Errors
/// If a sink or a source could never connect with this string.
pub fn destination_of(config: &str) -> Result<Destination, SinkError> {
    let Database { config, .. } = Database::parse(&config.into())?;
    let servers = Endpoint::all_of(&config)?.iter().map(Endpoint::to_string).collect();
    // PostgreSQL's default for the database is the user's name.
    Ok(Destination {
        servers,
        database: config.get_dbname().or(config.get_user()).unwrap_or_default().to_owned(),
    })
}

impl Database {
    pub(crate) fn parse(config: &Secret) -> Result<Database, SinkError> {
        let usual_mode = std::env::var_os("PGSSLMODE").map(|mode| mode.to_string_lossy().into_owned());
        let read = connection_string::parse(config.expose())
            .and_then(|options| settings::read(options, usual_mode.as_deref()));
        let (config, tls) = read.map_err(|reason| format!("invalid connection string: {reason}"))?;
        Ok(Database { config, tls })
    }

    /// Tries the hosts in their order, but that of `known` first. The error has the cause for each.
    pub(crate) async fn connect(&self, known: Option<&Endpoint>) -> Result<Connection, SinkError> {
        let mut hosts = Endpoint::all_of(&self.config)?;
        hosts.sort_by_key(|it| known.is_none_or(|known| known.host != it.host || known.port != it.port));
        let timeout = match hosts.len() {
            1 => Duration::MAX,
            _ => self.config.get_connect_timeout().copied().unwrap_or(HOST_TIMEOUT),
        };
        let mut causes = Vec::new();
        for host in hosts {
            let mut endpoints = host.resolve().await.unwrap_or_else(|error| {
                causes.push(format!("{host}: {error}"));
                Vec::new()
            });
            endpoints.sort_by_key(|endpoint| Some(endpoint) != known);
            for endpoint in endpoints {
                let cause = match tokio::time::timeout(timeout, self.connect_if_primary(&endpoint)).await {
                    Ok(Ok(connection)) => return Ok(connection),
                    Ok(Err(error)) => explain(&*error),
                    Err(_) => format!("no answer within the connect_timeout of {timeout:?}"),
                };
                causes.push(format!("{endpoint}: {cause}"));
            }
        }
        Err(format!("cannot connect to PostgreSQL at {}", causes.join("; at ")).into())
    }

    async fn connect_if_primary(&self, endpoint: &Endpoint) -> Result<Connection, SinkError> {
        let connection = self.negotiate(endpoint).await?;
        // A proxy that sends our writes to the primary could let a standby answer `SELECT pg_is_in_recovery()`.
        match connection.client.batch_execute("BEGIN READ WRITE; COMMIT").await {
            Ok(()) => Ok(connection),
            Err(error) if error.code() == Some(&SqlState::FEATURE_NOT_SUPPORTED) => {
                Err("this server is a standby: the URL must also name the primary".into())
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn negotiate(&self, endpoint: &Endpoint) -> Result<Connection, SinkError> {
        let plain = Route {
            endpoint: endpoint.clone(),
            config: endpoint.config(&self.config),
            tls: None,
            may_send_password: true,
        };
        // PostgreSQL has no TLS on a Unix socket, and libpq asks for none there.
        let mode = endpoint.address.map_or(Mode::Disable, |address| self.tls.mode_for(address));
        let is_default = self.tls.chosen_mode().is_none();
        if mode == Mode::Disable {
            return plain.connect().await;
        }
        let encrypted =
            async { Route { tls: Some(tls::connector(&self.tls, mode)?), ..plain.clone() }.connect().await };
        let in_plain_text = || IN_PLAIN_TEXT.lock().unwrap_or_else(PoisonError::into_inner);
        let cause = match encrypted.await {
            Ok(connection) => {
                in_plain_text().remove(&endpoint.to_string());
                return Ok(connection);
            }
            Err(error) if mode == Mode::Prefer && allows_plain_text(&*error) => explain(&*error),
            Err(error) if is_default && mode == Mode::VerifyFull && allows_plain_text(&*error) => {
                return Err(format!("{} ({VERIFIED_BY_DEFAULT})", explain(&*error)).into());
            }
            Err(error) => return Err(error),
        };
        let plain = Route { may_send_password: false, ..plain };
        let connection =
            plain.connect().await.map_err(|error| format!("{} (with TLS: {cause})", explain(&*error)))?;
        // By default, only a connection on loopback gets here.
        if !is_default && in_plain_text().insert(endpoint.to_string()) {
            tracing::warn!(
                "the connection to PostgreSQL at {endpoint} is in plain text: {cause}. Set sslmode=verify-full to \
                 forbid that, or sslmode=disable if you intend it"
            );
        }
        Ok(connection)
    }
}

impl Route {
    pub(crate) async fn connect(mut self) -> Result<Connection, SinkError> {
        // The client's calls report the errors of the connection's task.
        Ok(match self.tls.clone() {
            Some(tls) => {
                let (client, task) = self.config.ssl_mode(SslMode::Require).connect(tls).await?;
                Connection { client, route: self, task: tokio::spawn(task).abort_handle() }
            }
            None if !self.may_send_password => {
                let mut config = self.config.clone();
                config.ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
                let (client, task) = config.connect(Withhold).await?;
                Connection { client, route: self, task: tokio::spawn(task).abort_handle() }
            }
            None => {
                let (client, task) = self.config.connect(NoTls).await?;
                Connection { client, route: self, task: tokio::spawn(task).abort_handle() }
            }
        })
    }
}

/// Keeps all connections of a sink on one primary, even while two of the hosts claim to be it.
#[derive(Default)]
pub(crate) struct Primary {
    endpoint: Option<Endpoint>,
    tasks: Vec<AbortHandle>,
}

impl Primary {
    pub(crate) async fn connect(&mut self, config: &Secret) -> Result<Client, SinkError> {
        let Connection { client, route, task } =
            Database::parse(config)?.connect(self.endpoint.as_ref()).await?;
        if self.endpoint.as_ref() != Some(&route.endpoint) {
            self.tasks.iter().for_each(AbortHandle::abort);
            self.endpoint = Some(route.endpoint);
        }
        self.tasks.retain(|task| !task.is_finished());
        self.tasks.push(task);
        Ok(client)
    }
}

fn tls_error(error: &tokio_postgres::Error) -> Option<&rustls::Error> {
    error.source()?.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()
}

/// A server that is down, starting or full is no reason for plain text, although a second attempt might succeed.
fn allows_plain_text(error: &(dyn Error + 'static)) -> bool {
    let Some(error) = error.downcast_ref::<tokio_postgres::Error>() else { return true };
    if tls_error(error).is_some_and(tls::forbids_plain_text) {
        return false;
    }
    match (error.code(), error.source().and_then(|cause| cause.downcast_ref::<io::Error>())) {
        // `pg_hba.conf` can have other rules for logins without TLS.
        (Some(state), _) => state.code().starts_with("28"),
        (None, Some(cause)) => {
            matches!(cause.kind(), io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput)
        }
        (None, None) => !error.is_closed(),
    }
}

/// tokio-postgres itself says only "db error", and has the rest as the error's source.
fn explain(error: &(dyn Error + 'static)) -> String {
    let Some(error) = error.downcast_ref::<tokio_postgres::Error>() else { return error.to_string() };
    let cause = error.source().unwrap_or(error);
    match tls_error(error).and_then(tls::remedy) {
        Some(remedy) => format!("{cause}. {remedy}"),
        // That is how a pool refuses the settings in a login.
        None if error.code() == Some(&SqlState::PROTOCOL_VIOLATION)
            && cause.to_string().contains("startup") =>
        {
            format!("{cause}: {NO_POOL}")
        }
        None => cause.to_string(),
    }
}
