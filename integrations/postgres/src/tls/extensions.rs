//! The extensions that OpenSSL parses when it loads a certificate. It does not use a certificate in which one of them is
//! malformed or repeated, even if the chain does not depend on that extension.

use rustls::{CertificateError, Error};
use x509_cert::der::asn1::{BitString, OctetString};
use x509_cert::der::oid::db::rfc5280;
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{
    self, AnyRef, Decode, DecodeValue, FixedTag, Header, Reader, Tag, TagMode, TagNumber, Tagged,
};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::crl::dp::DistributionPoint;
use x509_cert::ext::pkix::name::GeneralNames;
use x509_cert::ext::pkix::{
    BasicConstraints, CrlDistributionPoints, KeyUsage, NameConstraints, SubjectAltName, SubjectKeyIdentifier,
};
use x509_cert::serial_number::SerialNumber;

use super::certificate::{AnySerial, Certificate};

/// Netscape's predecessor of the extended key usage. This is its first byte.
#[derive(Clone, Copy)]
pub(super) struct NetscapeType(u8);

impl NetscapeType {
    pub(super) fn is_server(self) -> bool {
        self.0 & 0x40 != 0
    }

    pub(super) fn is_authority(self) -> bool {
        self.0 & 0x04 != 0
    }
}

impl AssociatedOid for NetscapeType {
    const OID: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.113730.1.1");
}

impl<'a> Decode<'a> for NetscapeType {
    fn decode<R: Reader<'a>>(reader: &mut R) -> der::Result<Self> {
        Ok(NetscapeType(BitString::decode(reader)?.raw_bytes().first().copied().unwrap_or(0)))
    }
}

/// The extended key usage. x509-cert's own type cannot hold every valid object identifier of a purpose.
pub(super) struct ExtendedKeyUsage {
    pub(super) allows_server: bool,
}

impl AssociatedOid for ExtendedKeyUsage {
    const OID: ObjectIdentifier = rfc5280::ID_CE_EXT_KEY_USAGE;
}

impl<'a> Decode<'a> for ExtendedKeyUsage {
    fn decode<R: Reader<'a>>(reader: &mut R) -> der::Result<Self> {
        let purposes = Vec::<AnyRef<'_>>::decode(reader)?;
        if !purposes.iter().all(is_identifier) {
            return Err(Tag::ObjectIdentifier.value_error());
        }
        let allows_server = purposes.iter().any(|it| it.value() == rfc5280::ID_KP_SERVER_AUTH.as_bytes());
        Ok(ExtendedKeyUsage { allows_server })
    }
}

/// What a certificate says about that of its issuer. x509-cert's own type refuses a long serial.
#[derive(Default)]
pub(super) struct AuthorityKeyIdentifier {
    pub(super) key: Option<OctetString>,
    pub(super) issuer: Option<GeneralNames>,
    pub(super) serial: Option<SerialNumber<AnySerial>>,
}

impl AssociatedOid for AuthorityKeyIdentifier {
    const OID: ObjectIdentifier = rfc5280::ID_CE_AUTHORITY_KEY_IDENTIFIER;
}

impl FixedTag for AuthorityKeyIdentifier {
    const TAG: Tag = Tag::Sequence;
}

impl<'a> DecodeValue<'a> for AuthorityKeyIdentifier {
    fn decode_value<R: Reader<'a>>(reader: &mut R, header: Header) -> der::Result<Self> {
        reader.read_nested(header.length, |fields| {
            Ok(AuthorityKeyIdentifier {
                key: fields.context_specific(TagNumber::N0, TagMode::Implicit)?,
                issuer: fields.context_specific(TagNumber::N1, TagMode::Implicit)?,
                serial: fields.context_specific(TagNumber::N2, TagMode::Implicit)?,
            })
        })
    }
}

/// Decodes a certificate's extensions. It leaves out each one that is not critical, and whose object identifier is too long or too short
/// for x509-cert. An identifier that holds a UUID is of that kind, but none that OpenSSL knows is.
pub(super) fn decode_list(bytes: &[u8]) -> der::Result<Vec<Extension>> {
    let is_of_no_concern = |extension: &AnyRef<'_>| match extension.decode_as::<Vec<AnyRef<'_>>>().as_deref()
    {
        Ok([name, value]) => {
            is_identifier(name)
                && ObjectIdentifier::from_bytes(name.value()).is_err()
                && value.tag() == Tag::OctetString
        }
        _ => false,
    };
    let all = Vec::<AnyRef<'_>>::from_der(bytes)?;
    all.into_iter().filter(|it| !is_of_no_concern(it)).map(AnyRef::decode_as).collect()
}

/// An object identifier is a list of numbers. Each has no leading zeros, and ends with a byte below 0x80.
fn is_identifier(value: &AnyRef<'_>) -> bool {
    let ends_number = |byte: &u8| *byte < 0x80;
    value.tag() == Tag::ObjectIdentifier
        && value.value().last().is_some_and(ends_number)
        && value.value().split_inclusive(ends_number).all(|number| !number.starts_with(&[0x80]))
}

/// Fails if an extension that OpenSSL parses is malformed or repeated. Those of RFC 3779 and of proxies are not checked here, because
/// `chain` refuses a certificate with them anyway.
pub(super) fn verify(certificate: &Certificate<'_>) -> Result<(), Error> {
    certificate.extension::<AuthorityKeyIdentifier>()?;
    certificate.extension::<BasicConstraints>()?;
    certificate.extension::<ExtendedKeyUsage>()?;
    certificate.extension::<KeyUsage>()?;
    certificate.extension::<NameConstraints>()?;
    certificate.extension::<NetscapeType>()?;
    certificate.extension::<SubjectAltName>()?;
    certificate.extension::<SubjectKeyIdentifier>()?;
    let points = certificate.extension::<CrlDistributionPoints>()?.map(|points| points.0).unwrap_or_default();
    if points.iter().all(names_a_list)
        && certificate.fields.extensions.iter().flatten().all(has_each_field_once)
    {
        return Ok(());
    }
    Err(CertificateError::BadEncoding.into())
}

fn names_a_list(point: &DistributionPoint) -> bool {
    point.distribution_point.is_some() || point.crl_issuer.as_ref().is_some_and(|names| !names.is_empty())
}

/// Whether an extension's optional fields come in order, each at most once. x509-cert silently skips one that is repeated or too late.
fn has_each_field_once(extension: &Extension) -> bool {
    let is_in_order =
        |fields: &Vec<AnyRef<'_>>| fields.is_sorted_by(|one, next| one.tag().number() < next.tag().number());
    let bytes = extension.extn_value.as_bytes();
    if extension.extn_id == CrlDistributionPoints::OID {
        Vec::from_der(bytes).is_ok_and(|points| points.iter().all(is_in_order))
    } else if [AuthorityKeyIdentifier::OID, NameConstraints::OID].contains(&extension.extn_id) {
        Vec::from_der(bytes).is_ok_and(|fields| is_in_order(&fields))
    } else {
        true
    }
}
