//! TLS as libpq's `sslmode` defines it.
//!
//! Under the user's own `sslrootcert`, a certificate means what it means to libpq: `chain`, `extensions`,
//! `constraints` and `host` decide. Under the public authorities, rustls decides by the rules of the web.

mod certificate;
mod chain;
mod constraints;
mod extensions;
mod fallback;
mod host;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use lovebird_feeds::SinkError;
use lovebird_transport::{crypto_provider, read_certificates, read_key};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::settings::{Mode, TlsSettings};
use certificate::{Certificate, Fault};

/// The malformed roots that have had their warning, each by its file and its place. Each connection reads the file anew.
static MALFORMED_ROOTS: Mutex<BTreeSet<(PathBuf, usize)>> = Mutex::new(BTreeSet::new());

pub(crate) fn connector(settings: &TlsSettings, mode: Mode) -> Result<MakeRustlsConnect, SinkError> {
    let provider = crypto_provider();
    let verifier = Verifier {
        roots: Roots::of(settings, mode)?,
        mode,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match (&settings.certificate, &settings.key) {
        (Some(chain), Some(key)) => builder.with_client_cert_resolver(Arc::new(identity(chain, key)?)),
        (None, None) => builder.with_no_client_auth(),
        _ => return Err("give both sslcert and sslkey, or neither".into()),
    };
    // With `sslnegotiation=direct`, the server insists on this.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(MakeRustlsConnect::new(config))
}

/// rustls's own comparison of a certificate with its key refuses X.509 version 1.
fn identity(chain: &Path, key: &Path) -> Result<SingleCertAndKey, SinkError> {
    let key = crypto_provider().key_provider.load_private_key(read_key(key)?)?;
    let identity = CertifiedKey::new(read_certificates(chain)?, key);
    let certified = Certificate::parse(identity.end_entity_cert()?).and_then(|it| it.public_key());
    if certified.ok().zip(identity.key.public_key()).is_some_and(|(certified, own)| certified != own) {
        return Err("sslkey is not the key of the first certificate in sslcert".into());
    }
    Ok(identity.into())
}

/// What to do about a failed handshake.
pub(crate) fn remedy(error: &Error) -> Option<String> {
    if *error == Error::AlertReceived(AlertDescription::HandshakeFailure) {
        return Some("Check that the key of the server is RSA, P-256, P-384, P-521 or Ed25519".to_owned());
    }
    let Error::InvalidCertificate(error) = error else { return None };
    let remedy = match error {
        CertificateError::Other(other) if other.0.is::<Fault>() => return Some(other.0.to_string()),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "Set sslrootcert to the file of the root authority, or of a self-signed certificate itself. The server's \
             file must include each intermediate authority"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "Use a host that the certificate names, or add this one to its subjectAltName"
        }
        CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. } => {
            "Renew the certificate, or correct this machine's clock"
        }
        CertificateError::InvalidPurpose => {
            "Give the server a certificate whose keyUsage has digitalSignature, in a chain that allows serverAuth"
        }
        _ => {
            "Give the server a certificate for serverAuth, with a subjectAltName and CA:FALSE, signed with SHA-256"
        }
    };
    Some(remedy.to_owned())
}

/// Whether this failure of a handshake rules out plain text, even with `sslmode=prefer`.
pub(crate) fn forbids_plain_text(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return false };
    matches!(other.0.downcast_ref(), Some(Fault::NoFallback(_)))
}

#[derive(Debug)]
enum Roots {
    /// The content of `sslrootcert`.
    Own(Vec<CertificateDer<'static>>),
    Public(RootCertStore),
}

impl Roots {
    fn of(settings: &TlsSettings, mode: Mode) -> Result<Option<Roots>, SinkError> {
        match (settings.private_roots(), mode) {
            (Some(file), _) => Ok(Some(Roots::Own(read_roots(file)?))),
            (None, Mode::VerifyFull) => {
                Ok(Some(Roots::Public(RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() })))
            }
            (None, Mode::VerifyCa) => Err("sslmode=verify-ca needs sslrootcert=FILE".into()),
            (None, _) => Ok(None),
        }
    }
}

fn read_roots(file: &Path) -> Result<Vec<CertificateDer<'static>>, SinkError> {
    let roots = read_certificates(file)?;
    for place in chain::malformed(&roots) {
        if MALFORMED_ROOTS.lock().unwrap_or_else(PoisonError::into_inner).insert((file.to_owned(), place)) {
            tracing::warn!(
                "the certificate number {} in {} is malformed, so it does not count as a root. Issue it anew, or remove it",
                place + 1,
                file.display()
            );
        }
    }
    Ok(roots)
}

fn is_self_issued(certificate: &CertificateDer<'_>) -> bool {
    Certificate::parse(certificate).is_ok_and(|certificate| certificate.is_self_issued())
}

/// rustls's own verifier always checks both the authority and the name.
#[derive(Debug)]
struct Verifier {
    /// Without these, the connection is encrypted, but the server may be anybody.
    roots: Option<Roots>,
    mode: Mode,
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
    ) -> Result<ServerCertVerified, Error> {
        let name = (self.mode == Mode::VerifyFull).then_some(name);
        let algorithms = self.algorithms.all;
        match &self.roots {
            None => {}
            Some(Roots::Own(roots)) => {
                let verified = Certificate::parse(certificate).and_then(|leaf| {
                    chain::verify(&leaf, intermediates, roots, now, algorithms)?;
                    name.map_or(Ok(()), |name| host::verify(&leaf, name))
                });
                if let Err(error) = verified {
                    let must_stop = self.mode == Mode::Prefer
                        && fallback::is_forbidden(certificate, intermediates, roots, now, algorithms);
                    return Err(if must_stop { Fault::NoFallback(error).into() } else { error });
                }
            }
            Some(Roots::Public(roots)) => {
                // A certificate of version 1, or a self-signed one, is the user's own. So the remedy is `sslrootcert`.
                let leaf =
                    ParsedCertificate::try_from(certificate).map_err(|_| CertificateError::UnknownIssuer)?;
                verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms)
                    .map_err(|error| {
                        if is_self_issued(certificate) {
                            CertificateError::UnknownIssuer.into()
                        } else {
                            error
                        }
                    })?;
                name.map_or(Ok(()), |name| verify_server_name(&leaf, name))?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(certificate).is_ok() {
            return verify_tls12_signature(message, certificate, signature, &self.algorithms);
        }
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let algorithms = of_scheme.flat_map(|(_, algorithms)| algorithms.iter().copied());
        Certificate::parse(certificate)?.verify_signature(algorithms, message, signature.signature())?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(certificate).is_ok() {
            return verify_tls13_signature(message, certificate, signature, &self.algorithms);
        }
        let key = Certificate::parse(certificate)?.public_key()?;
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
