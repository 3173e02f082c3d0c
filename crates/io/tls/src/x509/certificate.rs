//! A parsed certificate with the fields that decide whether it is valid. Certificates that Go's parser rejects are
//! rejected.

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::extensions::X509Extension;
use x509_parser::nom::Parser as _;
use x509_parser::oid_registry::{
    OID_PKIX_AUTHORITY_INFO_ACCESS, OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
    OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_CERTIFICATE_POLICIES,
    OID_X509_EXT_CRL_DISTRIBUTION_POINTS, OID_X509_EXT_EXTENDED_KEY_USAGE,
    OID_X509_EXT_INHIBIT_ANY_POLICY, OID_X509_EXT_KEY_USAGE, OID_X509_EXT_NAME_CONSTRAINTS,
    OID_X509_EXT_POLICY_CONSTRAINTS, OID_X509_EXT_POLICY_MAPPINGS, OID_X509_EXT_SUBJECT_ALT_NAME,
    OID_X509_EXT_SUBJECT_KEY_IDENTIFIER,
};
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::{X509Name, X509Version};

use super::constraints::NameConstraints;
use super::der::{self, Malformed, Reader};
use super::hostname::Names;
use super::policies::Policies;
use super::signature::{PublicKey, SignedWith};
use super::subject;

/// Bit number of `keyCertSign` in a key usage.
const CERT_SIGN: u32 = 5;

/// `anyExtendedKeyUsage` (2.5.29.37.0), as the content of an encoded OID.
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 0x25, 0x00];
/// `serverAuth` (1.3.6.1.5.5.7.3.1), as the content of an encoded OID.
const SERVER_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
/// `clientAuth` (1.3.6.1.5.5.7.3.2), as the content of an encoded OID.
const CLIENT_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];

/// The purpose for which a certificate is presented.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    /// A server certificate.
    Server,
    /// A client certificate.
    Client,
}

/// The basic constraints extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BasicConstraints {
    pub(super) is_ca: bool,
    /// Maximum number of intermediate certificates below this one.
    pub(super) path_length: Option<u64>,
}

/// The extended key usage extension. The default stands for a certificate without it, which is valid for every
/// purpose.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct ExtendedKeyUsage {
    limited: bool,
    server: bool,
    client: bool,
}

/// A parsed certificate.
#[derive(Debug, Clone)]
pub(crate) struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    /// The public key with its algorithm, in DER format.
    pub(crate) public_key_info: Vec<u8>,
    pub(crate) public_key: PublicKey,
    pub(crate) names: Names,
    /// The serial number without leading zeros.
    pub(crate) serial: Vec<u8>,
    pub(crate) not_before: UnixTime,
    pub(crate) not_after: UnixTime,
    /// The subject in DER format.
    pub(crate) subject: Vec<u8>,
    /// The issuer in DER format.
    pub(crate) issuer: Vec<u8>,
    pub(super) has_extensions: bool,
    pub(super) signed: Vec<u8>,
    pub(super) signed_with: SignedWith,
    pub(super) signature: Vec<u8>,
    pub(super) basic_constraints: Option<BasicConstraints>,
    /// Whether the key may sign certificates; `None` if its usage is not restricted.
    pub(super) may_sign_certificates: Option<bool>,
    pub(super) subject_key_id: Vec<u8>,
    pub(super) authority_key_id: Vec<u8>,
    /// The subject alternative names in DER format.
    pub(super) alternative_names: Option<Vec<u8>>,
    pub(super) name_constraints: Option<NameConstraints>,
    pub(super) policies: Policies,
    /// Whether there is a critical extension that this verifier does not support.
    pub(super) unhandled_critical: bool,
    extended_key_usage: ExtendedKeyUsage,
}

/// Converts a time of the validity period. Times before 1970 become 1970, because `UnixTime` cannot represent them.
fn unix_time(at: x509_parser::time::ASN1Time) -> UnixTime {
    let seconds = u64::try_from(at.timestamp()).unwrap_or(0);
    UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds))
}

impl Certificate {
    /// Parses a certificate in DER format.
    ///
    /// # Errors
    /// The problem in Go's wording.
    pub(crate) fn parse(der: &[u8]) -> Result<Self, &'static str> {
        const MALFORMED: &str = "x509: malformed certificate";
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let (rest, parsed) = parser.parse(der).map_err(|_| MALFORMED)?;
        if !rest.is_empty() {
            return Err("x509: trailing data");
        }
        let tbs = &parsed.tbs_certificate;
        if tbs.version.0 > X509Version::V3.0 {
            return Err("x509: invalid version");
        }
        if tbs.raw_serial().first().is_none_or(|byte| byte & 0x80 != 0) {
            return Err("x509: negative serial number");
        }
        if tbs.signature != parsed.signature_algorithm {
            return Err("x509: inner and outer signature algorithm identifiers don't match");
        }
        let (common_name, organization) =
            subject::common_name_and_organization(tbs.subject()).map_err(|Malformed| MALFORMED)?;
        let zeros = tbs.raw_serial().iter().take_while(|byte| **byte == 0);
        let mut certificate = Certificate {
            public_key_info: tbs.subject_pki.raw.to_vec(),
            public_key: PublicKey::parse(&tbs.subject_pki)?,
            names: Names {
                common_name,
                organization,
                ..Names::default()
            },
            serial: tbs
                .raw_serial()
                .iter()
                .skip(zeros.count())
                .copied()
                .collect(),
            not_before: unix_time(tbs.validity.not_before),
            not_after: unix_time(tbs.validity.not_after),
            subject: tbs.subject().as_raw().to_vec(),
            issuer: tbs.issuer().as_raw().to_vec(),
            has_extensions: tbs.version == X509Version::V3,
            signed: tbs.as_ref().to_vec(),
            signed_with: SignedWith::parse(&parsed.signature_algorithm),
            signature: parsed.signature_value.data.to_vec(),
            basic_constraints: None,
            may_sign_certificates: None,
            subject_key_id: Vec::new(),
            authority_key_id: Vec::new(),
            alternative_names: None,
            name_constraints: None,
            policies: Policies::default(),
            unhandled_critical: false,
            extended_key_usage: ExtendedKeyUsage::default(),
            der: CertificateDer::from(der.to_vec()),
        };
        // Certificates before version 3 have no extensions. Like Go, ignore any data in their place.
        if certificate.has_extensions {
            for (at, extension) in tbs.extensions().iter().enumerate() {
                let before = tbs.extensions().iter().take(at);
                if before.into_iter().any(|other| other.oid == extension.oid) {
                    return Err("x509: certificate contains duplicate extensions");
                }
                let handled = certificate.take(extension)?;
                certificate.unhandled_critical |= extension.critical && !handled;
            }
        }
        Ok(certificate)
    }

    /// Returns the names in a certificate in DER format; empty if it cannot be parsed.
    pub(crate) fn names_in(der: &[u8]) -> Names {
        Self::parse(der).map_or_else(|_| Names::default(), |certificate| certificate.names)
    }

    /// Parses an extension; returns whether it is supported.
    fn take(&mut self, extension: &X509Extension<'_>) -> Result<bool, &'static str> {
        let value = extension.value;
        let oid = &extension.oid;
        if *oid == OID_X509_EXT_KEY_USAGE {
            self.may_sign_certificates =
                key_usage(value).map_err(|Malformed| "x509: invalid key usage")?;
        } else if *oid == OID_X509_EXT_BASIC_CONSTRAINTS {
            let constraints = basic_constraints(value);
            self.basic_constraints =
                Some(constraints.map_err(|Malformed| "x509: invalid basic constraints")?);
        } else if *oid == OID_X509_EXT_SUBJECT_ALT_NAME {
            self.alternative_names = Some(value.to_vec());
            return self.names.take(value);
        } else if *oid == OID_X509_EXT_NAME_CONSTRAINTS {
            let (constraints, complete) = NameConstraints::parse(value)
                .map_err(|Malformed| "x509: invalid NameConstraints extension")?;
            self.name_constraints = Some(constraints);
            return Ok(complete);
        } else if *oid == OID_X509_EXT_EXTENDED_KEY_USAGE {
            self.extended_key_usage = extended_key_usage(value)
                .map_err(|Malformed| "x509: invalid extended key usages")?;
        } else if *oid == OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER {
            let id = Reader(value).sequence().and_then(|mut identifier| {
                let id = identifier.optional(der::context(0))?;
                Ok(id.unwrap_or_default().to_vec())
            });
            self.authority_key_id = never_critical(extension, id)?;
        } else if *oid == OID_X509_EXT_SUBJECT_KEY_IDENTIFIER {
            let id = Reader(value).read(der::OCTET_STRING).map(<[u8]>::to_vec);
            self.subject_key_id = never_critical(extension, id)?;
        } else if *oid == OID_X509_EXT_CERTIFICATE_POLICIES {
            self.policies
                .take_policies(value)
                .map_err(|Malformed| "x509: invalid certificate policies")?;
        } else if *oid == OID_X509_EXT_POLICY_MAPPINGS {
            self.policies
                .take_mappings(value)
                .map_err(|Malformed| "x509: invalid policy mappings extension")?;
        } else if *oid == OID_X509_EXT_POLICY_CONSTRAINTS {
            self.policies
                .take_constraints(value)
                .map_err(|Malformed| "x509: invalid policy constraints extension")?;
        } else if *oid == OID_X509_EXT_INHIBIT_ANY_POLICY {
            self.policies
                .take_inhibit_any(value)
                .map_err(|Malformed| "x509: invalid inhibit any policy extension")?;
        } else if *oid == OID_PKIX_AUTHORITY_INFO_ACCESS {
            never_critical(extension, Ok(()))?;
        } else {
            // CRL distribution points do not affect the verification, so accept the extension even if it is critical.
            return Ok(*oid == OID_X509_EXT_CRL_DISTRIBUTION_POINTS);
        }
        Ok(true)
    }

    /// Returns the issuer's name as text.
    pub(crate) fn issuer_text(&self) -> String {
        X509Name::from_der(&self.issuer)
            .map_or_else(|_| String::new(), |(_, name)| name.to_string())
    }

    /// Returns the issuer's common name; empty if it has none.
    pub(crate) fn issuer_common_name(&self) -> String {
        let name = X509Name::from_der(&self.issuer).ok();
        let parts = name.and_then(|(_, it)| subject::common_name_and_organization(&it).ok());
        parts.map(|it| it.0).unwrap_or_default()
    }

    /// Returns the subject without the header of its sequence.
    pub(crate) fn subject_content(&self) -> &[u8] {
        Reader(&self.subject)
            .read(der::SEQUENCE)
            .unwrap_or_default()
    }

    /// Whether the certificate is valid for this purpose.
    pub(crate) fn allows(&self, usage: Usage) -> bool {
        let allowed = self.extended_key_usage;
        !allowed.limited
            || match usage {
                Usage::Server => allowed.server,
                Usage::Client => allowed.client,
            }
    }
}

/// Rejects extensions that are critical although RFC 5280 forbids it.
fn never_critical<T>(
    extension: &X509Extension<'_>,
    value: Result<T, Malformed>,
) -> Result<T, &'static str> {
    if extension.critical {
        return Err("x509: an extension is incorrectly marked critical");
    }
    value.map_err(|Malformed| "x509: invalid key identifier")
}

/// Returns whether the key may sign certificates; `None` if no bit is set.
fn key_usage(value: &[u8]) -> Result<Option<bool>, Malformed> {
    let bits = Reader(value).read(der::BIT_STRING)?;
    // The first byte is the number of unused bits in the last byte.
    let (unused, bytes) = bits.split_first().ok_or(Malformed)?;
    if *unused > 7 || (bytes.is_empty() && *unused > 0) {
        return Err(Malformed);
    }
    if bytes.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let first = bytes.first().copied().unwrap_or_default();
    Ok(Some(first & (0x80 >> CERT_SIGN) != 0))
}

fn basic_constraints(value: &[u8]) -> Result<BasicConstraints, Malformed> {
    let mut fields = Reader(value).sequence()?;
    let is_ca = fields.optional(der::BOOLEAN)?.map(der::boolean);
    let path_length = fields.optional(der::INTEGER)?.map(der::unsigned);
    Ok(BasicConstraints {
        is_ca: is_ca.transpose()?.unwrap_or_default(),
        path_length: path_length.transpose()?,
    })
}

fn extended_key_usage(value: &[u8]) -> Result<ExtendedKeyUsage, Malformed> {
    let mut usages = Reader(value).sequence()?;
    let mut found = ExtendedKeyUsage::default();
    let mut any = false;
    while !usages.is_empty() {
        let usage = usages.read(der::OID)?;
        found.limited = true;
        any |= usage == ANY_USAGE;
        found.server |= usage == SERVER_AUTH;
        found.client |= usage == CLIENT_AUTH;
    }
    found.limited &= !any;
    Ok(found)
}
