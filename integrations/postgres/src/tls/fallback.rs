//! Decides whether `sslmode=prefer` may go on in plain text after `chain` has refused a server.
//!
//! libpq always goes on. But releases up to 0.2.3 trust each certificate in `sslrootcert`, even an intermediate, and so
//! they encrypt where libpq does not. The password of such a connection must not travel in plain text after an upgrade.
//! Nothing here makes a server trusted.

use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use x509_cert::Version;
use x509_cert::ext::pkix::BasicConstraints;

use super::certificate::{Algorithm, Certificate};
use super::chain::{INTERMEDIATES_MAX, verify_authority, verify_purpose, verify_time};

/// Whether plain text is forbidden, because the server's chain is valid up to some certificate in `sslrootcert`, even an intermediate.
pub(super) fn is_forbidden(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    file: &[CertificateDer<'_>],
    now: UnixTime,
    algorithms: &[Algorithm],
) -> bool {
    if let Some(leaf) = Certificate::parse(leaf).ok().filter(is_unfit_for_the_web) {
        let intermediates = intermediates.get(..INTERMEDIATES_MAX).unwrap_or(intermediates);
        return reaches(&leaf, &parsed(intermediates), &parsed(file), now, algorithms);
    }
    let mut anchors = RootCertStore::empty();
    anchors.add_parsable_certificates(file.iter().cloned());
    ParsedCertificate::try_from(leaf).is_ok_and(|leaf| {
        verify_server_cert_signed_by_trust_anchor(&leaf, &anchors, intermediates, now, algorithms).is_ok()
    })
}

fn is_unfit_for_the_web(leaf: &Certificate<'_>) -> bool {
    leaf.fields.version == Version::V1
        || matches!(leaf.extension(), Ok(Some(BasicConstraints { ca: true, .. })))
}

fn parsed<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<Certificate<'a>> {
    certificates.iter().filter_map(|bytes| Certificate::parse(bytes).ok()).collect()
}

fn reaches(
    leaf: &Certificate<'_>,
    intermediates: &[Certificate<'_>],
    file: &[Certificate<'_>],
    now: UnixTime,
    algorithms: &[Algorithm],
) -> bool {
    let is_usable = |it: &Certificate<'_>| verify_time(it, now).and(verify_purpose(it, true)).is_ok();
    if !is_usable(leaf) {
        return false;
    }
    // Each round climbs to the issuer of `subject`, which has `levels` authorities between itself and the leaf.
    let mut subject = leaf;
    for levels in 0..=intermediates.len() {
        let has_issued = |issuer: &Certificate<'_>, is_in_file: bool| {
            issuer.fields.subject == subject.fields.issuer
                && is_usable(issuer)
                && (is_in_file && issuer.is_same(subject)
                    || verify_authority(issuer, levels, is_in_file).is_ok())
                && subject.verify_signed_by(issuer, algorithms).is_ok()
        };
        if file.iter().any(|issuer| has_issued(issuer, true)) {
            return true;
        }
        let Some(issuer) = intermediates.iter().find(|issuer| has_issued(issuer, false)) else { break };
        subject = issuer;
    }
    false
}
