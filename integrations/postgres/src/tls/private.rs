//! Verifies the certificates that libpq accepts and the web does not: those of X.509 version 1, those that call
//! themselves an authority, and those that have the host only as their common name.
//!
//! The checks of the chain are those of RFC 5280. A constraint that is not implemented here refuses the chain.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};
use x509_cert::Version;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::{rfc4519::COMMON_NAME, rfc5280::ID_KP_SERVER_AUTH};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName};

use super::certificate::{Algorithm, Certificate};

/// The server chooses its intermediates, so their number bounds the work.
const INTERMEDIATES_MAX: usize = 8;

/// Whether rustls would refuse the certificate for its form alone. `host` is given if the name counts.
pub(super) fn is_unfit_for_the_web(leaf: &Certificate<'_>, host: Option<&ServerName<'_>>) -> bool {
    let needs_common_name = |host| {
        alternative_names(leaf, host).is_ok_and(|names| names.is_empty()) && verify_name(leaf, host).is_ok()
    };
    leaf.fields.version == Version::V1
        || matches!(leaf.extension(), Ok(Some(BasicConstraints { ca: true, .. })))
        || host.is_some_and(needs_common_name)
}

pub(super) fn verify_chain(
    leaf: &Certificate<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    now: UnixTime,
    algorithms: &[Algorithm],
) -> Result<(), Error> {
    let roots = readable(roots);
    let intermediates = readable(intermediates.get(..INTERMEDIATES_MAX).unwrap_or(intermediates));
    verify_usable(leaf, now)?;

    // Each round climbs to the issuer of `subject`, which has `depth` authorities between itself and the leaf.
    let mut subject = leaf;
    let mut refusal = CertificateError::UnknownIssuer.into();
    for depth in 0..=intermediates.len() {
        let mut has_issued = |issuer: &Certificate<'_>| {
            issuer.fields.subject == subject.fields.issuer
                && subject
                    .verify_signed_by(issuer, algorithms)
                    .and_then(|()| verify_usable(issuer, now))
                    .map_err(|error| refusal = error)
                    .is_ok()
        };
        // A root of version 1 cannot say that it is an authority, and a self-signed leaf need not be one.
        let may_be_root = |root: &Certificate<'_>| {
            let is_plain = root.fields.version == Version::V1 && root.fields.subject == root.fields.issuer;
            is_plain || root.fields == subject.fields || may_issue(root, depth)
        };
        if roots.iter().any(|root| may_be_root(root) && has_issued(root)) {
            return Ok(());
        }
        match intermediates.iter().find(|issuer| may_issue(issuer, depth) && has_issued(issuer)) {
            Some(issuer) => subject = issuer,
            None => break,
        }
    }
    Err(refusal)
}

fn readable<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<Certificate<'a>> {
    certificates.iter().filter_map(|bytes| Certificate::parse(bytes).ok()).collect()
}

fn may_issue(issuer: &Certificate<'_>, depth: usize) -> bool {
    let Ok(Some(BasicConstraints { ca: true, path_len_constraint })) = issuer.extension() else {
        return false;
    };
    path_len_constraint.is_none_or(|limit| depth <= limit.into())
        && issuer.extension::<KeyUsage>().is_ok_and(|usage| usage.is_none_or(|usage| usage.key_cert_sign()))
}

/// The checks for each certificate of a chain.
fn verify_usable(certificate: &Certificate<'_>, time: UnixTime) -> Result<(), Error> {
    let validity = &certificate.fields.validity;
    let not_before = UnixTime::since_unix_epoch(validity.not_before.to_unix_duration());
    let not_after = UnixTime::since_unix_epoch(validity.not_after.to_unix_duration());
    let purposes = certificate.extension::<ExtendedKeyUsage>()?;
    let refusal = if time < not_before {
        CertificateError::NotValidYetContext { time, not_before }
    } else if time > not_after {
        CertificateError::ExpiredContext { time, not_after }
    } else if purposes.is_some_and(|purposes| !purposes.0.contains(&ID_KP_SERVER_AUTH)) {
        CertificateError::InvalidPurpose
    } else if certificate.fields.extensions.iter().flatten().any(is_unhandled) {
        CertificateError::UnhandledCriticalExtension
    } else {
        return Ok(());
    };
    Err(refusal.into())
}

/// Constraints on names bind even if they are not marked as critical.
fn is_unhandled(extension: &Extension) -> bool {
    let handled = [BasicConstraints::OID, KeyUsage::OID, ExtendedKeyUsage::OID, SubjectAltName::OID];
    extension.extn_id == NameConstraints::OID || extension.critical && !handled.contains(&extension.extn_id)
}

/// As in libpq, the first common name counts only if no alternative name is of the host's kind.
pub(super) fn verify_name(leaf: &Certificate<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let mut presented = alternative_names(leaf, host)?;
    if presented.is_empty() {
        let mut attributes = leaf.fields.subject.0.iter().flat_map(|part| part.0.iter());
        let common_name = attributes.find(|attribute| attribute.oid == COMMON_NAME);
        presented.extend(common_name.map(|name| String::from_utf8_lossy(name.value.value()).into_owned()));
    }
    if presented.iter().any(|name| stands_for(name, host)) {
        return Ok(());
    }
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
}

/// The addresses if the host is an address, and otherwise the DNS names.
fn alternative_names(leaf: &Certificate<'_>, host: &ServerName<'_>) -> Result<Vec<String>, Error> {
    let names = leaf.extension::<SubjectAltName>()?.into_iter().flat_map(|names| names.0);
    let of_kind = names.filter_map(|name| match (name, host) {
        (GeneralName::DnsName(name), ServerName::DnsName(_)) => Some(name.to_string()),
        (GeneralName::IpAddress(address), ServerName::IpAddress(_)) => Some(address_text(address.as_bytes())),
        _ => None,
    });
    Ok(of_kind.collect())
}

fn address_text(bytes: &[u8]) -> String {
    let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let long = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
    short.or(long).map(|address| address.to_string()).unwrap_or_default()
}

/// A star stands for the first label of a DNS name.
fn stands_for(name: &str, host: &ServerName<'_>) -> bool {
    match (host, name.strip_prefix("*.")) {
        (ServerName::DnsName(host), Some(domain)) if !domain.is_empty() => {
            host.as_ref().split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain))
        }
        _ => host.to_str().eq_ignore_ascii_case(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_one_label_of_a_name_and_for_no_part_of_an_address() {
        let fits = |name, host| stands_for(name, &ServerName::try_from(host).unwrap());
        assert!(fits("*.Example.com", "db.example.com"));
        assert!(!fits("*.example.com", "a.db.example.com"));
        assert!(!fits("*.example.com", "example.com"));
        assert!(!fits("*.", "db."));
        assert!(!fits("*.0.0.1", "127.0.0.1"));
    }
}
