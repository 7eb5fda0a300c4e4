//! Verifies a chain of certificates under the user's own `sslrootcert`, by the rules of OpenSSL, which libpq uses.
//!
//! Unlike the web's rules, they allow X.509 version 1 and a server that calls itself an authority. They also check the
//! root like any other authority. Whatever is not implemented here refuses the chain.
//!
//! rustls-webpki cannot do this work. It refuses both kinds of certificate that PostgreSQL's manual makes: those of version 1, and a
//! server's that is an authority. Nor can it do the other chains alone, because it checks neither the validity nor the purpose of a
//! root, nor the key usage of a leaf. The crate `openssl` needs the system's library, or Perl to build its own.

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_cert::Version;
use x509_cert::der::oid::db::rfc5280;
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, SubjectKeyIdentifier};

use super::certificate::{Algorithm, Certificate, Fault};
use super::constraints;
use super::extensions::{self, AuthorityKeyIdentifier, ExtendedKeyUsage, NetscapeType};

/// Only this many intermediates are considered. The server chooses what it sends, so this limit bounds the work.
pub(super) const INTERMEDIATES_MAX: usize = 8;

/// These extensions may be critical. libpq checks no policies, and no revocations unless it has a list.
const UNDERSTOOD: [ObjectIdentifier; 11] = [
    rfc5280::ID_CE_BASIC_CONSTRAINTS,
    rfc5280::ID_CE_KEY_USAGE,
    rfc5280::ID_CE_EXT_KEY_USAGE,
    rfc5280::ID_CE_SUBJECT_ALT_NAME,
    rfc5280::ID_CE_NAME_CONSTRAINTS,
    rfc5280::ID_CE_CERTIFICATE_POLICIES,
    rfc5280::ID_CE_POLICY_CONSTRAINTS,
    rfc5280::ID_CE_POLICY_MAPPINGS,
    rfc5280::ID_CE_INHIBIT_ANY_POLICY,
    rfc5280::ID_CE_CRL_DISTRIBUTION_POINTS,
    NetscapeType::OID,
];

/// These extensions refuse a chain even if they are not critical: the IP addresses and AS numbers of RFC 3779, and `proxyCertInfo`.
const UNSUPPORTED: [ObjectIdentifier; 3] = [
    ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.1.7"),
    ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.1.8"),
    ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.1.14"),
];

pub(super) fn verify(
    leaf: &Certificate<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    now: UnixTime,
    algorithms: &[Algorithm],
) -> Result<(), Error> {
    extensions::verify(leaf)?;
    let intermediates = intermediates.get(..INTERMEDIATES_MAX).unwrap_or(intermediates);
    let sent: Vec<_> = intermediates.iter().filter_map(|bytes| load(bytes)).collect();
    let trusted: Vec<_> = roots.iter().filter_map(|bytes| load(bytes)).collect();
    let chain = build(leaf, &sent, &trusted, now).ok_or_else(|| explain_gap(intermediates, roots))?;

    // The signatures come first, because nothing in a certificate counts without them. The root is trusted for being in `sslrootcert`.
    for pair in chain.windows(2) {
        pair[0].verify_signed_by(pair[1], algorithms)?;
    }
    for (depth, certificate) in chain.iter().enumerate() {
        verify_time(certificate, now)?;
        verify_purpose(certificate, depth > 0)?;
        if certificate.fields.extensions.iter().flatten().any(is_unhandled) {
            return Err(CertificateError::UnhandledCriticalExtension.into());
        }
        if depth > 0 {
            // An authority that only renews its own key adds no level, and is under no constraints.
            let levels: Vec<_> = chain[1..depth].iter().copied().filter(|it| !it.is_self_issued()).collect();
            verify_authority(certificate, levels.len(), depth + 1 == chain.len())?;
            constraints::verify(certificate, leaf, &levels)?;
        }
    }
    Ok(())
}

fn load(bytes: &[u8]) -> Option<Certificate<'_>> {
    Certificate::parse(bytes).ok().filter(|certificate| extensions::verify(certificate).is_ok())
}

/// The indexes of the certificates that cannot be part of any chain.
pub(super) fn malformed(certificates: &[CertificateDer<'_>]) -> Vec<usize> {
    (0..certificates.len()).filter(|place| load(&certificates[*place]).is_none()).collect()
}

/// The error for a chain that reaches no root. It names a malformed certificate if there is one, because that may be the missing issuer.
fn explain_gap(intermediates: &[CertificateDer<'_>], roots: &[CertificateDer<'_>]) -> Error {
    match (malformed(intermediates).first(), malformed(roots).first()) {
        (Some(place), _) => Fault::MalformedIntermediate(place + 2).into(),
        (None, Some(place)) => Fault::MalformedRoot(place + 1).into(),
        (None, None) => CertificateError::UnknownIssuer.into(),
    }
}

/// Climbs from the leaf to a self-signed certificate among the roots. Like OpenSSL, it tries only one path.
fn build<'a>(
    leaf: &'a Certificate<'a>,
    intermediates: &'a [Certificate<'a>],
    roots: &'a [Certificate<'a>],
    now: UnixTime,
) -> Option<Vec<&'a Certificate<'a>>> {
    let mut chain = vec![leaf];
    let mut subject = leaf;
    let mut is_trusted = false;
    while !names_as_issuer(subject, subject) {
        let among = |candidates: &'a [Certificate<'a>]| {
            let unused = candidates.iter().filter(|it| chain.iter().all(|used| !used.is_same(it)));
            choose_issuer(subject, unused, now)
        };
        // Once the chain has reached the user's file, it stays there.
        let trusted = among(roots);
        let sent = among(intermediates).filter(|_| !is_trusted);
        is_trusted = trusted.is_some();
        subject = trusted.or(sent)?;
        chain.push(subject);
    }
    if is_trusted || choose_issuer(subject, roots.iter(), now).is_some_and(|root| root.is_same(subject)) {
        return Some(chain);
    }
    None
}

/// The first candidate that fits and is valid now, or else the first that fits.
fn choose_issuer<'a>(
    subject: &Certificate<'_>,
    candidates: impl Iterator<Item = &'a Certificate<'a>>,
    now: UnixTime,
) -> Option<&'a Certificate<'a>> {
    let fitting = candidates.filter(|issuer| names_as_issuer(subject, issuer));
    fitting.min_by_key(|issuer| verify_time(issuer, now).is_err())
}

/// Whether all that `subject` says about its issuer fits. This checks no signature.
fn names_as_issuer(subject: &Certificate<'_>, issuer: &Certificate<'_>) -> bool {
    let (Ok(named), Ok(key_id)) =
        (subject.extension::<AuthorityKeyIdentifier>(), issuer.extension::<SubjectKeyIdentifier>())
    else {
        return false;
    };
    let named = named.unwrap_or_default();
    let is_other_name = |name: &GeneralName| matches!(name, GeneralName::DirectoryName(name) if *name != issuer.fields.issuer);
    // The first four numbers of an algorithm tell its family: RSA, ECDSA, or an Edwards curve.
    let signature = subject.fields.signature.oid;
    let key = issuer.fields.subject_public_key_info.algorithm.oid;
    subject.fields.issuer == issuer.fields.subject
        && signature.arcs().take(4).eq(key.arcs().take(4))
        && named.key.zip(key_id).is_none_or(|(named, own)| named == own.0)
        && named.serial.is_none_or(|serial| serial == issuer.fields.serial_number)
        && !named.issuer.iter().flatten().any(is_other_name)
}

pub(super) fn verify_time(certificate: &Certificate<'_>, time: UnixTime) -> Result<(), Error> {
    let validity = &certificate.fields.validity;
    let not_before = UnixTime::since_unix_epoch(validity.not_before.to_unix_duration());
    let not_after = UnixTime::since_unix_epoch(validity.not_after.to_unix_duration());
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before }.into());
    }
    if time >= not_after {
        return Err(CertificateError::ExpiredContext { time, not_after }.into());
    }
    Ok(())
}

/// Checks that a certificate's key usages allow it to authenticate a TLS server, or with `is_issuer`, to be in the chain of one.
pub(super) fn verify_purpose(certificate: &Certificate<'_>, is_issuer: bool) -> Result<(), Error> {
    let purposes = certificate.extension::<ExtendedKeyUsage>()?;
    let is_for_tls =
        |usage: KeyUsage| usage.digital_signature() || usage.key_encipherment() || usage.key_agreement();
    let may_serve = certificate.extension()?.is_none_or(is_for_tls)
        && certificate.extension()?.is_none_or(NetscapeType::is_server);
    if purposes.is_none_or(|purposes| purposes.allows_server) && (is_issuer || may_serve) {
        return Ok(());
    }
    Err(CertificateError::InvalidPurpose.into())
}

/// Checks that `issuer` may sign certificates. `levels` authorities stand between it and the leaf.
pub(super) fn verify_authority(issuer: &Certificate<'_>, levels: usize, is_root: bool) -> Result<(), Error> {
    let usage = issuer.extension::<KeyUsage>()?;
    let is_authority = match issuer.extension()? {
        Some(BasicConstraints { ca, path_len_constraint }) => {
            ca && path_len_constraint.is_none_or(|limit| levels <= limit.into())
        }
        // Without basic constraints, only a root can be an authority, by one of the older signs.
        None => {
            let has_netscape_mark = issuer.extension()?.is_some_and(NetscapeType::is_authority);
            is_root && (issuer.fields.version == Version::V1 || usage.is_some() || has_netscape_mark)
        }
    };
    if is_authority && usage.is_none_or(|usage| usage.key_cert_sign()) {
        return Ok(());
    }
    Err(Fault::IssuerIsNoAuthority.into())
}

fn is_unhandled(extension: &Extension) -> bool {
    UNSUPPORTED.contains(&extension.extn_id) || extension.critical && !UNDERSTOOD.contains(&extension.extn_id)
}
