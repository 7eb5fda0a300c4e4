//! The owner of a certificate. A URI among the subject alternative names identifies the owner: `lovebird://CLUSTER/ROLE/NAME`.

use std::fmt;

use lovebird_core::ports::access::{Caller, CallerRole};
use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

use super::Identities;

const SCHEME: &str = "lovebird://";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) cluster: String,
    pub(super) caller: Caller,
}

/// Returns the URI that a certificate for this caller must contain. Special characters in names are percent-encoded.
pub fn certificate_uri(cluster: &str, caller: &Caller) -> String {
    let encode = |name| percent_encoding::utf8_percent_encode(name, SPECIAL);
    format!("{SCHEME}{}/{}/{}", encode(cluster), caller.role, encode(&caller.name))
}

const SPECIAL: &percent_encoding::AsciiSet =
    &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

impl Owner {
    /// Reads the owner without verifying the certificate. The error completes the sentence "the certificate …".
    pub(super) fn of(certificate: &CertificateDer<'_>, identities: &Identities) -> Result<Owner, String> {
        let certificate =
            EndEntityCert::try_from(certificate).map_err(|error| format!("cannot be read ({error})"))?;
        let own = certificate.valid_uri_names().filter(|uri| uri.starts_with(SCHEME));
        let mut owners: Vec<_> = own.map(Owner::of_uri).collect();
        if owners.is_empty() {
            let names = certificate.valid_uri_names().chain(certificate.valid_dns_names());
            owners.extend(names.filter_map(|name| identities.uri_of(name)).map(|uri| Owner::of_uri(&uri)));
            owners.dedup();
        }
        match &owners[..] {
            [Some(owner)] => Ok(owner.clone()),
            _ => Err(format!(
                "needs exactly one URI such as {SCHEME}CLUSTER/node/1, …/client/NAME or …/operator/NAME, or a name that --tls-identities (`Identities`) maps to one"
            )),
        }
    }

    pub(super) fn of_uri(uri: &str) -> Option<Owner> {
        Owner::parse(uri.strip_prefix(SCHEME)?)
    }

    fn parse(path: &str) -> Option<Owner> {
        let decode = |part| {
            let text = percent_encoding::percent_decode_str(part).decode_utf8().ok()?;
            (!text.is_empty() && !text.contains(char::is_control)).then(|| text.into_owned())
        };
        let [cluster, role, name] = path.split('/').collect::<Vec<_>>()[..] else { return None };
        let role = match role {
            "node" if name.parse::<u64>().is_ok_and(|id| id > 0 && id.to_string() == name) => {
                CallerRole::Node
            }
            "client" => CallerRole::Client,
            "operator" => CallerRole::Operator,
            _ => return None,
        };
        Some(Owner { cluster: decode(cluster)?, caller: Caller::new(role, decode(name)?) })
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of the cluster {:?}", self.caller, self.cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_survives_the_uri() {
        let owner =
            Owner { cluster: "shop/node/1 ä".to_owned(), caller: Caller::new(CallerRole::Client, "a-b/%") };
        let uri = certificate_uri(&owner.cluster, &owner.caller);
        assert_eq!(uri, "lovebird://shop%2Fnode%2F1%20%C3%A4/client/a-b%2F%25");
        assert_eq!(Owner::parse(&uri[SCHEME.len()..]), Some(owner));
    }

    #[test]
    fn unclear_owners_are_refused() {
        assert_eq!(Owner::parse("c/node/3").unwrap().caller.node(), Some(3));
        for path in [
            "",
            "c/node",
            "c/node/0",
            "c/node/+3",
            "c/node/03",
            "c/node/3/",
            "/node/3",
            "c/anonymous/x",
            "c/client/",
            "c/client/a%0A",
        ] {
            assert_eq!(Owner::parse(path), None, "{path}");
        }
    }
}
