//! Opens a connection for replication, on the route of the connection for SQL.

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

use super::wire::{READY, Refusal, Socket, Wire};
use crate::connect::Route;
use crate::hosts::Endpoint;
use crate::source::hosting::Hosting;
use crate::source::server::{STREAM_NAME, Server, TEXT_FORMS};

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

pub(super) async fn open(server: &Server) -> Result<Wire, SourceError> {
    if server.route.config.get_channel_binding() == config::ChannelBinding::Require {
        return Err(
            "a source has no channel binding: replace channel_binding=require with sslmode=verify-full"
                .into(),
        );
    }
    let error = match log_in(server).await {
        Ok(wire) => return Ok(wire),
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

async fn log_in(server: &Server) -> Result<Wire, SourceError> {
    let mut wire = Wire::new(open_socket(&server.route).await?);
    let mut parameters = vec![
        ("user", server.user.as_str()),
        ("database", server.database.as_str()),
        ("replication", "database"),
        ("application_name", STREAM_NAME),
        ("client_encoding", "UTF8"),
        ("wal_sender_timeout", SILENCE_MAX),
        ("options", server.options.as_str()),
    ];
    parameters.extend(TEXT_FORMS);
    wire.send(|out| frontend::startup_message(parameters, out)).await?;
    authenticate(&mut wire, &server.user, server.route.config.get_password().unwrap_or_default()).await?;
    while wire.next().await?.0 != READY {}
    Ok(wire)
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

async fn authenticate(wire: &mut Wire, user: &str, password: &[u8]) -> Result<(), SourceError> {
    match next_request(wire).await? {
        (ACCEPTED, _) => return Ok(()),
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
