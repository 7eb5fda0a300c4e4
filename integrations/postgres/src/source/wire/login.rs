//! Opens a connection for the stream or the copy, on the route of the connection for SQL.

use bytes::{Buf, Bytes, BytesMut};
use lovebird_feeds::sources::SourceError;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::config::{self, Host};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};

use super::{READY, Refusal, Socket, Wire};
use crate::clear_password::WITHHELD;
use crate::connect::Route;
use crate::hosts::Endpoint;
use crate::source::hosting::Hosting;
use crate::source::server::{LIFT_TIMEOUTS, STARTED_AT, STREAM_NAME, Server, TEXT_FORMS};

/// The server frees the slot of a node that has been silent for this time.
const SILENCE_MAX: &str = "20s";

const AUTHENTICATION: u8 = b'R';

/// The kinds of [`AUTHENTICATION`].
const ACCEPTED: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// Returns a connection with the settings of the one for SQL, and the server's process for it.
pub(crate) async fn for_queries(server: &Server) -> Result<(Wire, i32), SourceError> {
    let config = &server.route.config;
    let mut parameters = vec![("options", config.get_options().unwrap_or_default())];
    parameters.extend(config.get_application_name().map(|name| ("application_name", name)));
    log_in(server, parameters).await.map_err(|error| format!("cannot connect for the copy: {error}").into())
}

/// Returns a connection for replication, and the server's process for it.
pub(crate) async fn for_replication(server: &Server) -> Result<(Wire, i32), SourceError> {
    if server.route.config.get_channel_binding() == config::ChannelBinding::Require {
        return Err(
            "a source has no channel binding: replace channel_binding=require with sslmode=verify-full"
                .into(),
        );
    }
    let mut parameters = vec![
        ("replication", "database"),
        ("application_name", STREAM_NAME),
        ("wal_sender_timeout", SILENCE_MAX),
        ("options", server.options.as_str()),
    ];
    parameters.extend(TEXT_FORMS);
    let error = match log_in(server, parameters).await {
        Ok(connection) => return Ok(connection),
        Err(error) => error,
    };
    let remedy = match error.downcast_ref::<Refusal>().map(|refusal| &refusal.state) {
        Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            format!(". Run `{}`", Hosting::of(server).await?.grant_replication(&server.user))
        }
        Some(&SqlState::TOO_MANY_CONNECTIONS) => ". Raise max_wal_senders, and restart PostgreSQL".to_owned(),
        _ => String::new(),
    };
    Err(format!("cannot connect for replication: {error}{remedy}").into())
}

/// Logs in to the same server and database as `server`, and as the same user.
async fn log_in<'a>(
    server: &'a Server,
    mut parameters: Vec<(&'a str, &'a str)>,
) -> Result<(Wire, i32), SourceError> {
    let mut wire = Wire::new(open_socket(&server.route).await?);
    // If the server checked such texts, its error would name no row, and an unread column could cause one.
    let encoding = if server.has_unchecked_texts { "SQL_ASCII" } else { "UTF8" };
    parameters.extend([
        ("user", server.user.as_str()),
        ("database", server.database.as_str()),
        ("client_encoding", encoding),
    ]);
    wire.send(|out| frontend::startup_message(parameters, out)).await?;
    authenticate(&mut wire, &server.user, &server.route).await?;
    while wire.next().await?.0 != READY {}
    let [process, started_at] =
        wire.query(&format!("{LIFT_TIMEOUTS}; SELECT pg_backend_pid(), {STARTED_AT}")).await?;
    server.check_is_same(&started_at)?;
    Ok((wire, process.parse()?))
}

async fn open_socket(route: &Route) -> Result<Box<dyn Socket>, SourceError> {
    let Endpoint { host, address, port } = &route.endpoint;
    let name = match host {
        Host::Tcp(name) => name.as_str(),
        #[cfg(unix)]
        Host::Unix(folder) if address.is_none() => {
            return Ok(Box::new(
                tokio::net::UnixStream::connect(folder.join(format!(".s.PGSQL.{port}"))).await?,
            ));
        }
        #[cfg(unix)]
        Host::Unix(_) => "",
    };
    let address = address.ok_or("the host has no address")?;
    let mut socket = TcpStream::connect((address, *port)).await?;
    socket.set_nodelay(true)?;
    let Some(mut tls) = route.tls.clone() else { return Ok(Box::new(socket)) };

    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    if socket.read_u8().await? != b'S' {
        return Err("the server has no TLS".into());
    }
    let Ok(connector) = MakeTlsConnect::<TcpStream>::make_tls_connect(&mut tls, name);
    Ok(Box::new(connector.connect(socket).await?))
}

async fn authenticate(wire: &mut Wire, user: &str, route: &Route) -> Result<(), SourceError> {
    let password = route.config.get_password().unwrap_or_default();
    match next_request(wire).await? {
        (ACCEPTED, _) => return Ok(()),
        (CLEARTEXT, _) if !route.may_send_password => return Err(WITHHELD.into()),
        (CLEARTEXT, _) => wire.send(|out| frontend::password_message(password, out)).await?,
        (MD5, salt) => {
            let hash = md5_hash(user.as_bytes(), password, salt[..].try_into()?);
            wire.send(|out| frontend::password_message(hash.as_bytes(), out)).await?;
        }
        (SASL, _) => {
            let mut scram = ScramSha256::new(password, ChannelBinding::unsupported());
            wire.send(|out| frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), out)).await?;
            scram.update(&expect(wire, SASL_CONTINUE).await?)?;
            wire.send(|out| frontend::sasl_response(scram.message(), out)).await?;
            scram.finish(&expect(wire, SASL_FINAL).await?)?;
        }
        _ => return Err("the server asks for an unsupported login: use a password or a certificate".into()),
    }
    expect(wire, ACCEPTED).await.map(drop)
}

async fn next_request(wire: &mut Wire) -> Result<(u32, Bytes), SourceError> {
    match wire.next().await? {
        (AUTHENTICATION, mut body) => Ok((body.try_get_u32()?, body)),
        _ => Err("the server has not answered the login".into()),
    }
}

async fn expect(wire: &mut Wire, expected: u32) -> Result<Bytes, SourceError> {
    let (kind, body) = next_request(wire).await?;
    if kind == expected { Ok(body) } else { Err("the server has left out a step of the login".into()) }
}
