//! Reads certificates and keys, and verifies certificates.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::access::{Caller, CallerRole};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{ClientCertVerifierBuilder, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};
use webpki::{EndEntityCert, KeyUsage};

use super::owner::Owner;
use super::pem::{read_certificates, read_key};
use super::provider::crypto_provider;
use super::{ALPN, Identities, TlsError};

pub(super) struct Files {
    pub(super) ca: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) identities: Identities,
}

/// The checked contents of the [`Files`].
#[derive(Debug)]
pub(super) struct Credentials {
    pub(super) owner: Owner,
    /// Seconds since the Unix epoch.
    pub(super) expiry_s: u64,
    /// The same for the trusted CA that expires first. TLS does not check that date, and a refusal would stop a working cluster.
    pub(super) first_ca_expiry_s: u64,
    pub(super) provider: Arc<CryptoProvider>,
    pub(super) own: Arc<SingleCertAndKey>,
    pub(super) server: Arc<ServerConfig>,
    /// Also takes callers without a certificate.
    #[cfg(feature = "shared-port")]
    pub(super) open_server: Arc<ServerConfig>,
    /// See [`Files::digest`].
    #[cfg(feature = "shared-port")]
    pub(super) digest: u64,
    roots: Arc<RootCertStore>,
    identities: Identities,
}

impl Files {
    /// Changes with the contents of the files.
    #[cfg(feature = "shared-port")]
    pub(super) fn digest(&self) -> u64 {
        use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

        let contents = [&self.ca, &self.certificate, &self.key].map(|file| std::fs::read(file).ok());
        BuildHasherDefault::<DefaultHasher>::default().hash_one(contents)
    }

    pub(super) fn read(&self) -> Result<Credentials, TlsError> {
        let invalid = |problem: String| {
            TlsError(format!("the certificate in {} {problem}", self.certificate.display()))
        };
        #[cfg(feature = "shared-port")]
        let digest = self.digest();
        let provider = crypto_provider();
        let mut roots = RootCertStore::empty();
        let authorities = read_certificates(&self.ca)?;
        let first_ca_expiry_s = authorities.iter().filter_map(expiry_s).min().unwrap_or(u64::MAX);
        for ca in authorities {
            roots.add(ca).map_err(|error| unusable(&self.ca, error))?;
        }
        let chain = read_certificates(&self.certificate)?;
        let owner = Owner::of(&chain[0], &self.identities).map_err(invalid)?;
        let expiry_s = chain.iter().filter_map(expiry_s).min().unwrap_or(0);
        if expiry_s < UnixTime::now().as_secs() {
            return Err(invalid("has expired: renew it, or correct this machine's clock".to_owned()));
        }
        let key = read_key(&self.key)?;
        let own = CertifiedKey::from_der(chain.clone(), key, &provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                invalid(format!("does not belong to the key in {}", self.key.display()))
            }
            error => unusable(&self.key, error),
        })?;
        let (own, roots) = (Arc::new(SingleCertAndKey::from(own)), Arc::new(roots));
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .clear_root_hint_subjects();
        let server = |verifier: ClientCertVerifierBuilder, protocols: &[&[u8]]| {
            let mut server = ServerConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&[&rustls::version::TLS13])
                .map_err(|error| TlsError(format!("the crypto provider lacks TLS 1.3: {error}")))?
                .with_client_cert_verifier(verifier.build().map_err(|error| unusable(&self.ca, error))?)
                .with_cert_resolver(own.clone());
            server.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
            server.send_tls13_tickets = 0;
            Ok::<_, TlsError>(Arc::new(server))
        };
        let credentials = Credentials {
            owner,
            expiry_s,
            first_ca_expiry_s,
            #[cfg(feature = "shared-port")]
            digest,
            #[cfg(feature = "shared-port")]
            open_server: server(verifier.clone().allow_unauthenticated(), &[ALPN, b"http/1.1"])?,
            server: server(verifier, &[ALPN])?,
            provider,
            own,
            roots,
            identities: self.identities.clone(),
        };
        // If this node would refuse its own certificate, so would its peers.
        if credentials.owner.caller.role == CallerRole::Node {
            for usage in [KeyUsage::server_auth(), KeyUsage::client_auth()] {
                credentials.verify(&chain[0], &chain[1..], usage).map_err(invalid)?;
            }
        }
        Ok(credentials)
    }
}

/// The errors of these methods complete the sentence "the certificate …".
impl Credentials {
    /// Checks that a certificate is valid now, and that a trusted CA has signed it.
    pub(super) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: KeyUsage,
    ) -> Result<(), String> {
        let (algorithms, roots) = (self.provider.signature_verification_algorithms.all, &self.roots.roots);
        let verified = EndEntityCert::try_from(certificate).and_then(|certificate| {
            certificate
                .verify_for_usage(algorithms, roots, intermediates, UnixTime::now(), usage, None, None)
                .map(drop)
        });
        verified.map_err(|error| match error {
            webpki::Error::CertExpired { .. } => "has expired".to_owned(),
            webpki::Error::CertNotValidYet { .. } => "is not valid yet: check the clocks".to_owned(),
            webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
                "is not signed by a trusted CA".to_owned()
            }
            webpki::Error::RequiredEkuNotFoundContext(_) => {
                "lacks an extended key usage: a node needs serverAuth and clientAuth".to_owned()
            }
            error => format!("is invalid ({error})"),
        })
    }

    /// Returns the owner of a verified certificate, if the owner belongs to this cluster.
    pub(super) fn identify(&self, certificate: &CertificateDer<'_>) -> Result<Caller, String> {
        let owner = Owner::of(certificate, &self.identities)?;
        if owner.cluster != self.owner.cluster {
            return Err(format!("belongs to another cluster, {:?}", owner.cluster));
        }
        Ok(owner.caller)
    }
}

/// Expiry time of a certificate, in seconds since the Unix epoch. webpki tells it only in the error for an expired certificate. So this
/// function verifies the certificate for a time at which all certificates have expired.
pub(super) fn expiry_s(certificate: &CertificateDer<'_>) -> Option<u64> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    let end_of_time = UnixTime::since_unix_epoch(Duration::MAX);
    match certificate.verify_for_usage(&[], &[], &[], end_of_time, KeyUsage::client_auth(), None, None) {
        Err(webpki::Error::CertExpired { not_after, .. }) => Some(not_after.as_secs()),
        _ => None,
    }
}

/// Reads a file as editors and shells save it: also in UTF-16, with byte order marks, or with white space around its lines.
pub(super) fn read_text(file: &Path) -> Result<String, TlsError> {
    let bytes = std::fs::read(file).map_err(|error| unusable(file, error))?;
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&Vec::from_iter(bytes.as_chunks().0.iter().copied().map(unit)))
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(&bytes).into_owned(),
    };
    Ok(text.replace('\u{feff}', "").lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

pub(super) fn unusable(file: &Path, reason: impl Display) -> TlsError {
    TlsError(format!("cannot use {}: {reason}", file.display()))
}
