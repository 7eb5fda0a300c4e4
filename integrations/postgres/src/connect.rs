//! Opens a connection, with TLS as libpq's `sslmode` defines it.

use std::path::Path;
use std::sync::Arc;

use lovebird_feeds::SinkError;
use lovebird_transport::{crypto_provider, read_certificates, read_key};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, Config, NoTls};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::settings::{Mode, TlsSettings};

/// As `sslrootcert`, this stands for the public authorities.
const PUBLIC_ROOTS: &str = "system";

pub(crate) fn parse(config: &str) -> Result<(Config, Mode, TlsSettings), SinkError> {
    let (settings, rest) = TlsSettings::take_from(config)?;
    let has_public_roots = settings.roots.as_deref() == Some(Path::new(PUBLIC_ROOTS));
    // Anybody can get a certificate from a public authority, so the name must count.
    let mode = if has_public_roots { Mode::VerifyFull } else { settings.mode.unwrap_or_default() };
    Ok((rest.parse()?, mode, settings))
}

pub(crate) async fn connect(config: String) -> Result<Client, SinkError> {
    let (config, mode, settings) = parse(&config)?;
    connect_to(config, mode, settings).await
}

pub(crate) async fn connect_to(
    config: Config,
    mode: Mode,
    settings: TlsSettings,
) -> Result<Client, SinkError> {
    match mode {
        Mode::Disable => without_tls(config).await,
        Mode::Prefer => match with_tls(config.clone(), Mode::Prefer, &settings).await {
            Ok(client) => Ok(client),
            Err(first) => without_tls(config).await.map_err(|_| first),
        },
        mode => with_tls(config, mode, &settings).await,
    }
}

async fn without_tls(config: Config) -> Result<Client, SinkError> {
    let (client, connection) = config.connect(NoTls).await?;
    // The client's calls report the connection's errors.
    tokio::spawn(connection);
    Ok(client)
}

async fn with_tls(mut config: Config, mode: Mode, settings: &TlsSettings) -> Result<Client, SinkError> {
    config.ssl_mode(if mode == Mode::Prefer { SslMode::Prefer } else { SslMode::Require });
    let tls = MakeRustlsConnect::new(client_config(mode, settings)?);
    let (client, connection) = config.connect(tls).await?;
    tokio::spawn(connection);
    Ok(client)
}

pub(crate) fn client_config(mode: Mode, settings: &TlsSettings) -> Result<ClientConfig, SinkError> {
    let provider = crypto_provider();
    let verifier = Verifier {
        roots: roots(mode, settings)?,
        checks_name: mode == Mode::VerifyFull,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    match (&settings.certificate, &settings.key) {
        (Some(chain), Some(key)) => {
            Ok(builder.with_client_auth_cert(read_certificates(chain)?, read_key(key)?)?)
        }
        (None, None) => Ok(builder.with_no_client_auth()),
        _ => Err("give both sslcert and sslkey, or neither".into()),
    }
}

fn roots(mode: Mode, settings: &TlsSettings) -> Result<Option<RootCertStore>, SinkError> {
    match (settings.roots.as_deref().filter(|file| *file != Path::new(PUBLIC_ROOTS)), mode) {
        (Some(file), _) => {
            let mut roots = RootCertStore::empty();
            read_certificates(file)?.into_iter().try_for_each(|certificate| roots.add(certificate))?;
            Ok(Some(roots))
        }
        (None, Mode::VerifyFull) => {
            Ok(Some(RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() }))
        }
        (None, Mode::VerifyCa) => Err("sslmode=verify-ca needs sslrootcert=FILE".into()),
        (None, _) => Ok(None),
    }
}

/// rustls's own verifier always checks both the authority and the name.
#[derive(Debug)]
struct Verifier {
    /// Without these, the connection is encrypted, but the server may be anybody.
    roots: Option<RootCertStore>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let certificate = ParsedCertificate::try_from(certificate)?;
        if let Some(roots) = &self.roots {
            verify_server_cert_signed_by_trust_anchor(
                &certificate,
                roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        if self.checks_name {
            verify_server_name(&certificate, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
