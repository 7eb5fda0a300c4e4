//! Opens a connection for replication, with the same rules for TLS as any other connection of this crate.

use bytes::{Buf, Bytes, BytesMut};
use lovebird_feeds::sources::SourceError;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::escape::escape_identifier;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::Config;
use tokio_postgres::config::{self, Host};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::wire::{Refusal, Socket, Wire};
use crate::connect::{client_config, parse};
use crate::settings::{Mode, TlsSettings};
use crate::source::server::{STREAM_NAME, Server, TEXT_FORMS};

const DEFAULT_PORT: u16 = 5432;

/// The server frees the slot of a node that has been silent for this time.
const SILENCE_MAX: &str = "20s";

const AUTHENTICATION: u8 = b'R';
const READY: u8 = b'Z';

/// The kinds of [`AUTHENTICATION`].
const ACCEPTED: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

pub(super) async fn open(config: &str, server: &Server) -> Result<Wire, SourceError> {
    let (config, mode, tls) = parse(config)?;
    if config.get_hosts().len() > 1 || config.get_hostaddrs().len() > 1 {
        return Err("a slot exists on one server only: give the source a single host".into());
    }
    if config.get_channel_binding() == config::ChannelBinding::Require {
        return Err(
            "a source has no channel binding: replace channel_binding=require with sslmode=verify-full"
                .into(),
        );
    }
    let opened = match attempt(&config, mode, &tls, server).await {
        Err(first) if mode == Mode::Prefer => {
            attempt(&config, Mode::Disable, &tls, server).await.map_err(|_| first)
        }
        opened => opened,
    };
    opened.map_err(|error| {
        let remedy = match error.downcast_ref::<Refusal>().map(|refusal| &refusal.state) {
            Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                format!(". Run `ALTER ROLE {} REPLICATION`", escape_identifier(&server.user))
            }
            _ => String::new(),
        };
        format!("cannot connect for replication: {error}{remedy}").into()
    })
}

async fn attempt(
    config: &Config,
    mode: Mode,
    tls: &TlsSettings,
    server: &Server,
) -> Result<Wire, SourceError> {
    let mut wire = Wire::new(open_socket(config, mode, tls).await?);
    let mut parameters = vec![
        ("user", server.user.as_str()),
        ("database", server.database.as_str()),
        ("replication", "database"),
        ("application_name", STREAM_NAME),
        ("client_encoding", "UTF8"),
        ("wal_sender_timeout", SILENCE_MAX),
    ];
    parameters.extend(TEXT_FORMS);
    parameters.extend(config.get_options().map(|options| ("options", options)));
    wire.send(|out| frontend::startup_message(parameters, out)).await?;
    authenticate(&mut wire, &server.user, config.get_password().unwrap_or_default()).await?;
    while wire.next().await?.0 != READY {}
    Ok(wire)
}

async fn open_socket(config: &Config, mode: Mode, tls: &TlsSettings) -> Result<Box<dyn Socket>, SourceError> {
    let port = config.get_ports().first().copied().unwrap_or(DEFAULT_PORT);
    let address = config.get_hostaddrs().first().map(ToString::to_string);
    let host = match (config.get_hosts().first(), &address) {
        (Some(Host::Tcp(host)), _) | (_, Some(host)) => host,
        #[cfg(unix)]
        (Some(Host::Unix(folder)), None) => {
            return Ok(Box::new(
                tokio::net::UnixStream::connect(folder.join(format!(".s.PGSQL.{port}"))).await?,
            ));
        }
        (None, None) => return Err("the host is missing".into()),
    };
    let mut socket = TcpStream::connect((address.as_ref().unwrap_or(host).as_str(), port)).await?;
    socket.set_nodelay(true)?;
    if mode == Mode::Disable {
        return Ok(Box::new(socket));
    }

    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    match socket.read_u8().await? {
        b'S' => {
            let mut make = MakeRustlsConnect::new(client_config(mode, tls)?);
            let Ok(connector) = MakeTlsConnect::<TcpStream>::make_tls_connect(&mut make, host);
            Ok(Box::new(connector.connect(socket).await?))
        }
        _ if mode == Mode::Prefer => Ok(Box::new(socket)),
        _ => Err("the server has no TLS".into()),
    }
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
