//! Checks that a certificate is for the host, as libpq does.

use std::net::IpAddr;

use rustls::pki_types::ServerName;
use rustls::{CertificateError, Error};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::ext::pkix::name::GeneralName;

use super::certificate::Certificate;

/// Compares the host with each alternative name. The first common name counts only if no alternative name is of the host's kind, which is a
/// DNS name or an IP address.
pub(super) fn verify(leaf: &Certificate<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let mut names = Vec::new();
    let mut addresses = Vec::new();
    for name in leaf.alternative_names()? {
        match name {
            GeneralName::DnsName(name) if name.as_str().contains('\0') => {
                return Err(CertificateError::BadEncoding.into());
            }
            GeneralName::DnsName(name) => names.push(name.to_string()),
            GeneralName::IpAddress(address) => addresses.push(address_text(address.as_bytes())?),
            _ => {}
        }
    }
    let of_kind = if matches!(host, ServerName::IpAddress(_)) { &addresses } else { &names };
    let common_name = leaf.subject_parts(COMMON_NAME).next().filter(|_| of_kind.is_empty());
    let presented: Vec<String> = names.into_iter().chain(addresses).chain(common_name).collect();
    if presented.iter().any(|name| stands_for(name, host)) {
        return Ok(());
    }
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
}

fn address_text(bytes: &[u8]) -> Result<String, Error> {
    let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let long = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
    Ok(short.or(long).map_err(|_| CertificateError::BadEncoding)?.to_string())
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
