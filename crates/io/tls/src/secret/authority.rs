//! The two CAs of a cluster secret, and the certificates that they sign.
//!
//! Every holder of a secret derives the same key, subject and key identifier. Only the signature of the CA's own certificate
//! differs, and no verifier looks at that. See `docs/reference/formats/cluster-secret.md`.

use std::net::IpAddr;

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::{DnsName, PrivateKeyDer, PrivateSec1KeyDer};
use time::{Duration, OffsetDateTime};

use super::text::Bytes;
use crate::error::TlsError;
use crate::self_signed::subject_name;
use crate::x509::Certificate;

const SALT: &[u8] = b"ferrite cluster secret 1";
/// What surrounds the 32 bytes of a P-256 key in the format of RFC 5915, without the public key.
const KEY_START: &[u8] = &[0x30, 0x31, 0x02, 0x01, 0x01, 0x04, 0x20];
const KEY_END: &[u8] = &[
    0xa0, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07,
];
const ORGANIZATION: &str = "Ferrite";
/// The names in every certificate of a member.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// Ten years.
const CLIENT_VALIDITY: Duration = Duration::days(3653);

/// The port for which a CA vouches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// That of the clients.
    Client,
    /// That between members.
    Peer,
}

impl Port {
    fn label(self) -> &'static str {
        match self {
            Port::Client => "client",
            Port::Peer => "peer",
        }
    }

    /// The beginning of the common name of its CAs.
    pub(super) fn ca_prefix(self) -> String {
        format!("{ORGANIZATION} {} CA ", self.label())
    }
}

/// Who shows a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holder {
    /// A member at its client port, with these [host names](host_name).
    ClientPort(Vec<String>),
    /// A member towards other members, with these host names.
    Peer(Vec<String>),
    /// A tool that has the secret.
    Root,
    /// A client that is this user, or none.
    Client(Option<String>),
}

impl Holder {
    /// The port whose CA signs its certificate.
    #[must_use]
    pub fn port(&self) -> Port {
        match self {
            Holder::Peer(_) => Port::Peer,
            Holder::ClientPort(_) | Holder::Root | Holder::Client(_) => Port::Client,
        }
    }
}

/// Returns the name or address under which a certificate lists a host. The text may have a scheme and a port.
#[must_use]
pub fn host_name(text: &str) -> Option<String> {
    let name = subject_name(text.trim())?.trim_end_matches('.');
    let is_valid = name.parse::<IpAddr>().is_ok()
        || DnsName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_ok();
    is_valid.then(|| name.to_ascii_lowercase())
}

/// A certificate with its private key, both in PEM format.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The key, as PKCS #8.
    pub key: String,
}

/// One CA.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub(crate) certificate: Certificate,
    pub(super) pem: String,
}

impl Authority {
    pub(super) fn derive(secret: &Bytes, port: Port) -> Result<Authority, TlsError> {
        let pseudorandom = Salt::new(HKDF_SHA256, SALT).extract(secret);
        let expand = |purpose: &str, counter: u8| {
            let info = [port.label().as_bytes(), purpose.as_bytes(), &[counter]];
            let mut bytes = Bytes::default();
            let filled =
                (pseudorandom.expand(&info, HKDF_SHA256)).and_then(|it| it.fill(&mut bytes));
            filled.ok().map(|()| bytes)
        };
        // One in four billion numbers is too large for a key.
        let key = (0..=u8::MAX).find_map(|counter| {
            let der = [KEY_START, &expand(" key", counter)?, KEY_END].concat();
            let der = PrivateKeyDer::from(PrivateSec1KeyDer::from(der));
            KeyPair::from_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256).ok()
        });
        let (key, id) = (key.zip(expand(" id", 0))).ok_or_else(|| failed("no key is derived"))?;
        let name = port.ca_prefix() + &hex::encode(&id[..8]);
        let mut params = without_expiry(Vec::new(), Some(&name))?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.key_identifier_method = KeyIdMethod::PreSpecified(id[..20].to_vec());
        let own = params.self_signed(&key).map_err(failed)?;
        Ok(Authority {
            certificate: Certificate::parse(own.der()).map_err(failed)?,
            pem: own.pem(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Makes a new key, and signs a certificate for it. Only a member's certificate is valid for a server, and it names no user.
    pub(super) fn issue(&self, holder: &Holder) -> Result<Issued, TlsError> {
        let mut params = match holder {
            Holder::ClientPort(hosts) | Holder::Peer(hosts) => {
                let mut names = [hosts, &LOOPBACK.map(str::to_owned)[..]].concat();
                names.sort_unstable();
                names.dedup();
                let mut params = without_expiry(names, None)?;
                params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ServerAuth);
                params
            }
            Holder::Root => without_expiry(Vec::new(), Some("root"))?,
            Holder::Client(user) => {
                let mut params = without_expiry(Vec::new(), user.as_deref())?;
                params.not_after = OffsetDateTime::now_utc().saturating_add(CLIENT_VALIDITY);
                params
            }
        };
        params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ClientAuth);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        Ok(Issued {
            certificate: params.signed_by(&key, &self.issuer).map_err(failed)?.pem(),
            key: key.serialize_pem(),
        })
    }
}

/// The dates also hold on a machine whose clock has fallen back to 1970.
fn without_expiry(hosts: Vec<String>, name: Option<&str>) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    (params.distinguished_name).push(DnType::OrganizationName, ORGANIZATION);
    if let Some(name) = name {
        params.distinguished_name.push(DnType::CommonName, name);
    }
    params.not_before = OffsetDateTime::UNIX_EPOCH;
    params.not_after = rcgen::date_time_ymd(9999, 1, 1);
    Ok(params)
}

pub(super) fn failed(error: impl std::fmt::Display) -> TlsError {
    TlsError::Library(format!("cannot use the cluster secret: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values are in the description of the format. A change here locks every cluster out of itself.
    #[test]
    fn the_derivation_never_changes() {
        let secret: Bytes = std::array::from_fn(|index| index as u8);
        assert_eq!(
            super::super::text::encode(&secret),
            "FERRITE1-000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f-630dcd29"
        );
        for (port, subject, id, public_key) in [
            (
                Port::Client,
                "303f3110300e060355040a0c0746657272697465312b302906035504030c224665727269746520636c69656e742043412036326365343734316666323634363464",
                "62ce4741ff26464d527d706a33929220ff4989bc",
                "043bfed0969d02974533b0d69fef6a61a24ace7742e8a3cba289c0ec314dbb67f782b74d6a3c6510fbc645af30d4bf238c069a9f2c4b856beef9c797fb5d779a37",
            ),
            (
                Port::Peer,
                "303d3110300e060355040a0c07466572726974653129302706035504030c204665727269746520706565722043412064313465376164333435306531346136",
                "d14e7ad3450e14a670398b315965bbe24ff9c712",
                "04331ea9bdd2bfcd6e01adc9dc08cc7ba649e19e998b1f3714e34e2ae27556459fe5d0305a93c5710e0169e7db1a1e9be195fa7be6455b15c45a4a9c2a232e411c",
            ),
        ] {
            let ca = Authority::derive(&secret, port).expect("a CA");
            assert_eq!(hex::encode(&ca.certificate.subject), subject);
            assert!(hex::encode(&ca.certificate.der).contains(&format!("0414{id}")));
            assert_eq!(hex::encode(ca.issuer.key().public_key_raw()), public_key);
        }
    }

    #[test]
    fn a_host_name_is_taken_from_what_people_type() {
        for (text, name) in [
            (" Etcd.Example.com. ", Some("etcd.example.com")),
            ("https://[::1]:2379", Some("::1")),
            ("fd00::1", Some("fd00::1")),
            ("10.0.0.1:2379", Some("10.0.0.1")),
            ("*.etcd.svc", Some("*.etcd.svc")),
            ("a b", None),
            ("10.0.0.0/8", None),
            ("", None),
        ] {
            assert_eq!(host_name(text).as_deref(), name, "{text}");
        }
    }
}
