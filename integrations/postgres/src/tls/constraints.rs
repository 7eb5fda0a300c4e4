//! Checks the name constraints of an authority. Only those on DNS names and addresses are implemented. One of another
//! kind refuses each certificate that has a name of that kind.

use std::mem::discriminant;

use rustls::Error;
use x509_cert::der::asn1::Ia5String;
use x509_cert::der::oid::db::{rfc3280::EMAIL_ADDRESS, rfc4519::COMMON_NAME};
use x509_cert::ext::pkix::NameConstraints;
use x509_cert::ext::pkix::constraints::name::{GeneralSubtree, GeneralSubtrees};
use x509_cert::ext::pkix::name::GeneralName;

use super::certificate::{Certificate, Fault};

/// `between` are the authorities between this one and the leaf.
pub(super) fn verify(
    authority: &Certificate<'_>,
    leaf: &Certificate<'_>,
    between: &[&Certificate<'_>],
) -> Result<(), Error> {
    let Some(constraints) = authority.extension::<NameConstraints>()? else { return Ok(()) };
    let mut names = names_of(leaf)?;
    // If the leaf has no DNS name, each common name that looks like one is checked as one.
    if !names.iter().any(|name| matches!(name, GeneralName::DnsName(_))) {
        let is_of_host = |letter: u8| letter.is_ascii_alphanumeric() || b"-_.".contains(&letter);
        // A wide encoding, such as UTF-16, leaves zero bytes between the letters.
        let common_names = leaf.subject_parts(COMMON_NAME).map(|name| name.replace('\0', ""));
        let hosts = common_names.filter(|name| name.contains('.') && name.bytes().all(is_of_host));
        names.extend(hosts.filter_map(|name| Ia5String::new(&name).ok()).map(GeneralName::DnsName));
    }
    for certificate in between {
        names.extend(names_of(certificate)?);
    }
    if names.iter().all(|name| allows(&constraints, name)) {
        Ok(())
    } else {
        Err(Fault::NameIsNotPermitted.into())
    }
}

fn names_of(certificate: &Certificate<'_>) -> Result<Vec<GeneralName>, Error> {
    let mut names = certificate.alternative_names()?;
    names.push(GeneralName::DirectoryName(certificate.fields.subject.clone()));
    let addresses =
        certificate.subject_parts(EMAIL_ADDRESS).filter_map(|address| Ia5String::new(&address).ok());
    names.extend(addresses.map(GeneralName::Rfc822Name));
    Ok(names)
}

fn allows(constraints: &NameConstraints, name: &GeneralName) -> bool {
    let answers = |subtrees: &Option<GeneralSubtrees>| -> Option<Vec<bool>> {
        let of_kind =
            subtrees.iter().flatten().filter(|subtree| discriminant(&subtree.base) == discriminant(name));
        of_kind.map(|subtree| contains(subtree, name)).collect()
    };
    let (Some(permitted), Some(excluded)) =
        (answers(&constraints.permitted_subtrees), answers(&constraints.excluded_subtrees))
    else {
        return false;
    };
    (permitted.is_empty() || permitted.contains(&true)) && !excluded.contains(&true)
}

/// Whether `name` is within `subtree`. Returns `None` for a constraint that is malformed or not implemented.
fn contains(subtree: &GeneralSubtree, name: &GeneralName) -> Option<bool> {
    match (&subtree.base, name) {
        _ if subtree.minimum != 0 || subtree.maximum.is_some() => None,
        (GeneralName::DnsName(domain), GeneralName::DnsName(name)) => {
            let domain = domain.as_str().to_ascii_lowercase();
            let name = name.as_str().to_ascii_lowercase();
            let is_at_label =
                |front: &str| front.is_empty() || front.ends_with('.') || domain.starts_with('.');
            Some(domain.is_empty() || name.strip_suffix(domain.as_str()).is_some_and(is_at_label))
        }
        (GeneralName::IpAddress(network), GeneralName::IpAddress(address)) => {
            let address = address.as_bytes();
            let (prefix, mask) = network.as_bytes().split_at(network.as_bytes().len() / 2);
            let is_inside = || {
                address.iter().zip(prefix).zip(mask).all(|((own, prefix), mask)| (own ^ prefix) & mask == 0)
            };
            [8, 32].contains(&network.as_bytes().len()).then(|| address.len() == prefix.len() && is_inside())
        }
        _ => None,
    }
}
