//! Reads a certificate of any X.509 version, and checks signatures with its key.

use std::sync::Arc;

use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use rustls::{CertificateError, Error, OtherError};
use x509_cert::certificate::{Profile, TbsCertificateInner};
use x509_cert::der::asn1::BitStringRef;
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{
    self, AnyRef, Decode, DecodeOwned, Encode, EncodeValue, Reader, SliceReader, Tag, TagNumber, Tagged,
};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::AlgorithmIdentifierOwned;

use super::extensions;

pub(super) type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// RFC 5280 allows a serial of 20 bytes, and OpenSSL one of any length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AnySerial;

impl Profile for AnySerial {
    fn check_serial_number(_: &SerialNumber<Self>) -> der::Result<()> {
        Ok(())
    }
}

pub(super) struct Certificate<'a> {
    pub(super) fields: TbsCertificateInner<AnySerial>,
    /// The fields as the issuer has signed them.
    signed: &'a [u8],
    signature: Vec<u8>,
}

/// The reasons for a refusal that rustls has no name for. The text of each is its remedy.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error(
        "Let an authority sign the certificate: one with CA:TRUE and keyCertSign, whose pathlen allows the chain"
    )]
    IssuerIsNoAuthority,
    #[error("Give the certificate only names that the nameConstraints of its authorities permit")]
    NameIsNotPermitted,
    /// The number counts from 1.
    #[error(
        "The certificate number {0} in sslrootcert is malformed, and no other one is the server's root. Issue it anew, \
         or add the right root"
    )]
    MalformedRoot(usize),
    /// The server's own certificate has the number 1.
    #[error(
        "The certificate number {0} in the server's file is malformed, and the others do not lead to sslrootcert. Issue \
         it anew"
    )]
    MalformedIntermediate(usize),
    /// See [`fallback`](super::fallback).
    #[error(
        "{}. This connection does not fall back to plain text, because a certificate in sslrootcert has signed the \
         server's chain",
        super::remedy(.0).unwrap_or_default()
    )]
    NoFallback(Error),
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Error {
        CertificateError::Other(OtherError(Arc::new(fault))).into()
    }
}

fn malformed(_: der::Error) -> Error {
    CertificateError::BadEncoding.into()
}

/// rustls names an algorithm by these bytes.
fn id_of(algorithm: &AlgorithmIdentifierOwned) -> Result<Vec<u8>, Error> {
    let mut id = Vec::new();
    algorithm.encode_value(&mut id).map_err(malformed)?;
    Ok(id)
}

/// x509-cert would refuse the whole certificate for one extension whose name it cannot hold.
fn decode_fields(signed: &[u8]) -> der::Result<TbsCertificateInner<AnySerial>> {
    const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber::N3 };
    let mut parts = Vec::<AnyRef<'_>>::from_der(signed)?;
    let list = parts.pop_if(|last| last.tag() == EXTENSIONS);
    let mut fields = TbsCertificateInner::from_der(&parts.to_der()?)?;
    if fields.extensions.is_some() {
        return Err(EXTENSIONS.value_error());
    }
    fields.extensions = list.map(|list| extensions::decode_list(list.value())).transpose()?;
    Ok(fields)
}

impl<'a> Certificate<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Certificate<'a>, Error> {
        Certificate::decode(bytes).map_err(malformed)
    }

    fn decode(bytes: &'a [u8]) -> der::Result<Certificate<'a>> {
        let mut whole = SliceReader::new(bytes)?;
        let certificate = whole.sequence(|parts| {
            let signed = parts.tlv_bytes()?;
            parts.decode::<AlgorithmIdentifierOwned>()?;
            let signature = parts.decode::<BitStringRef<'_>>()?.raw_bytes().to_vec();
            Ok(Certificate { fields: decode_fields(signed)?, signed, signature })
        })?;
        whole.finish(certificate)
    }

    /// Fails if the extension is malformed, or is there twice.
    pub(super) fn extension<T: DecodeOwned + AssociatedOid>(&self) -> Result<Option<T>, Error> {
        Ok(self.fields.get().map_err(malformed)?.map(|(_is_critical, extension)| extension))
    }

    pub(super) fn alternative_names(&self) -> Result<Vec<GeneralName>, Error> {
        Ok(self.extension::<SubjectAltName>()?.map(|names| names.0).unwrap_or_default())
    }

    /// The parts of the subject's name that are of this kind.
    pub(super) fn subject_parts(&self, kind: ObjectIdentifier) -> impl Iterator<Item = String> {
        let parts = self.fields.subject.0.iter().flat_map(|part| part.0.iter());
        let of_kind = parts.filter(move |part| part.oid == kind);
        of_kind.map(|part| String::from_utf8_lossy(part.value.value()).into_owned())
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.fields.subject == self.fields.issuer
    }

    pub(super) fn is_same(&self, other: &Certificate<'_>) -> bool {
        self.signed == other.signed && self.signature == other.signature
    }

    pub(super) fn public_key(&self) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
        Ok(self.fields.subject_public_key_info.to_der().map_err(malformed)?.into())
    }

    /// Checks that this certificate's key has signed the message, with one of these algorithms.
    pub(super) fn verify_signature(
        &self,
        algorithms: impl Iterator<Item = Algorithm>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), Error> {
        let key = &self.fields.subject_public_key_info;
        let kind = id_of(&key.algorithm)?;
        let is_valid =
            algorithms.filter(|algorithm| *algorithm.public_key_alg_id() == *kind).any(|algorithm| {
                algorithm.verify_signature(key.subject_public_key.raw_bytes(), message, signature).is_ok()
            });
        if is_valid { Ok(()) } else { Err(CertificateError::BadSignature.into()) }
    }

    pub(super) fn verify_signed_by(
        &self,
        issuer: &Certificate<'_>,
        algorithms: &[Algorithm],
    ) -> Result<(), Error> {
        let id = id_of(&self.fields.signature)?;
        let mut fitting = algorithms.iter().copied().filter(|it| *it.signature_alg_id() == *id).peekable();
        if fitting.peek().is_none() {
            return Err(CertificateError::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id: id.clone(),
                supported_algorithms: Vec::new(),
            }
            .into());
        }
        issuer.verify_signature(fitting, self.signed, &self.signature)
    }
}
