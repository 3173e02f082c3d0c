//! Loads certificates, keys, CAs and certificate revocation lists from files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::error::TlsError;
use crate::short_rsa::{ShortRsaKey, rsa_parts};
use crate::x509::Certificate;

const MALFORMED_PEM: &str = "tls: malformed PEM data";
const INDENTED_PEM: &str =
    "tls: the PEM data is indented: remove the white space at the beginning of its lines";
const MANY_PRIMES: &str = "tls: the RSA key has more than two primes, which is not supported: make a key with two primes, and a new certificate for it";

/// Maximum file size. A bundle of all public CAs has about a quarter of it.
const FILE_MAX: u64 = 1 << 20;

/// Reads a file.
pub(crate) fn read(path: &str) -> Result<Vec<u8>, TlsError> {
    let failed = |error: std::io::Error| TlsError::Open {
        path: path.to_owned(),
        why: ferrite_go_text::system(&error),
    };
    let size = std::fs::metadata(Path::new(path)).map_err(failed)?.len();
    if size > FILE_MAX {
        return Err(TlsError::InvalidFile {
            what: format!("tls: a file of {size} bytes is no certificate and no key"),
            path: path.to_owned(),
        });
    }
    std::fs::read(path).map_err(failed)
}

/// Builds a certificate chain with its key.
pub(crate) fn certified_key(
    provider: &CryptoProvider,
    (cert_path, cert): (&str, &[u8]),
    (key_path, key): (&str, &[u8]),
) -> Result<CertifiedKey, TlsError> {
    let wrong = |what: &str, path: &str| TlsError::InvalidFile {
        what: what.to_owned(),
        path: path.to_owned(),
    };
    let chain = chain(cert_path, cert)?;
    let leaf = Certificate::parse(&chain[0]).map_err(|why| wrong(why, cert_path))?;
    let key = private_key(provider, key).map_err(|why| wrong(&why, key_path))?;
    let fits = key
        .public_key()
        .is_none_or(|public| public.as_ref() == leaf.public_key_info);
    if !fits {
        let text = format!("tls: private key does not match public key in {cert_path}");
        return Err(wrong(&text, key_path));
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Returns the certificates in a file, at least one.
pub(crate) fn chain(path: &str, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wrong = |what: String| TlsError::InvalidFile {
        what,
        path: path.to_owned(),
    };
    let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(text)
        .collect::<Result<_, _>>()
        .map_err(|_| wrong(MALFORMED_PEM.to_owned()))?;
    if chain.is_empty() {
        return Err(wrong(match sections(text).as_slice() {
            _ if is_indented(text) => INDENTED_PEM.to_owned(),
            [] => "tls: failed to find any PEM data in certificate input".to_owned(),
            other => format!(
                "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the following types: [{}]",
                other.join(" ")
            ),
        }));
    }
    Ok(chain)
}

/// Returns the key in a file, or why there is none.
fn private_key(provider: &CryptoProvider, text: &[u8]) -> Result<Arc<dyn SigningKey>, String> {
    let found = sections(text);
    let is_encrypted = found.iter().any(|kind| kind == "ENCRYPTED PRIVATE KEY")
        || String::from_utf8_lossy(text)
            .lines()
            .any(|line| line.starts_with("Proc-Type:") && line.contains("ENCRYPTED"));
    let der = match PrivateKeyDer::from_pem_slice(text) {
        _ if is_encrypted => {
            return Err(
                "tls: failed to parse private key: it is encrypted, and no flag takes a passphrase"
                    .to_owned(),
            );
        }
        Ok(der) => der,
        Err(_) => {
            return Err(match found.as_slice() {
                _ if is_indented(text) => INDENTED_PEM.to_owned(),
                [] => "tls: failed to find any PEM data in key input".to_owned(),
                [one] if one == "CERTIFICATE" => {
                    "tls: found a certificate rather than a key in the PEM for the private key"
                        .to_owned()
                }
                other if other.iter().any(|kind| kind.ends_with("PRIVATE KEY")) => {
                    MALFORMED_PEM.to_owned()
                }
                other => format!(
                    "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of the following types: [{}]",
                    other.join(" ")
                ),
            });
        }
    };
    if rsa_parts(&der).is_some_and(|it| it.other_prime_infos.is_some()) {
        return Err(MANY_PRIMES.to_owned());
    }
    if let Some(short) = ShortRsaKey::load(&der) {
        return Ok(Arc::new(short));
    }
    provider
        .key_provider
        .load_private_key(der)
        .map_err(|_| "tls: failed to parse private key".to_owned())
}

/// Whether a PEM block does not begin in the first column, as after copying it from a YAML file. etcd skips such a block, too.
fn is_indented(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text);
    text.lines()
        .any(|line| line.starts_with([' ', '\t']) && line.trim_start().starts_with("-----BEGIN "))
}

/// Returns the types of the PEM blocks in a text.
fn sections(text: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(text);
    text.lines()
        .filter_map(|line| {
            let kind = line.trim().strip_prefix("-----BEGIN ")?;
            Some(kind.strip_suffix("-----")?.to_owned())
        })
        .collect()
}

/// The trusted CA certificates.
#[derive(Debug)]
pub(crate) enum CaCerts {
    /// Certificates from a file.
    Given(Vec<Certificate>),
    /// The system's certificates. They are loaded when the first certificate is verified, because few members need
    /// them.
    System,
}

impl CaCerts {
    pub(crate) fn certificates(&self) -> &[Certificate] {
        static SYSTEM: OnceLock<Vec<Certificate>> = OnceLock::new();
        match self {
            CaCerts::Given(certificates) => certificates,
            CaCerts::System => SYSTEM.get_or_init(|| {
                let found = rustls_native_certs::load_native_certs();
                // Skip certificates that cannot be parsed: some CAs of a system are very old.
                let parsed = found.certs.iter().map(|der| Certificate::parse(der));
                parsed.flatten().collect()
            }),
        }
    }
}

/// Parses a file of trusted certificates.
pub(crate) fn parse_cas(path: &str, bytes: &[u8]) -> Result<CaCerts, TlsError> {
    let wrong = |what: &str| TlsError::InvalidFile {
        what: what.to_owned(),
        path: path.to_owned(),
    };
    let mut certificates = Vec::new();
    for der in CertificateDer::pem_slice_iter(bytes) {
        let der = der.map_err(|_| wrong(MALFORMED_PEM))?;
        certificates.push(Certificate::parse(&der).map_err(wrong)?);
    }
    if certificates.is_empty() && is_indented(bytes) {
        return Err(wrong(INDENTED_PEM));
    }
    if certificates.is_empty() {
        return Err(TlsError::NoCa(path.to_owned()));
    }
    Ok(CaCerts::Given(certificates))
}

/// The serial numbers that each issuer has revoked. The key is the issuer's name in DER format.
pub(crate) type Revoked = BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>;

/// Returns the serial numbers in the revocation lists of a file. As in etcd, the signature of the list is not checked, because the
/// operator provides the file.
pub(crate) fn revoked_serials(path: &str, bytes: &[u8]) -> Result<Revoked, TlsError> {
    let wrong = || TlsError::InvalidFile {
        what: "x509: malformed crl".to_owned(),
        path: path.to_owned(),
    };
    let mut lists: Vec<Vec<u8>> = Vec::new();
    for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(bytes) {
        let (kind, der) = section.map_err(|_| wrong())?;
        if kind == SectionKind::Crl {
            lists.push(der);
        }
    }
    if lists.is_empty() {
        lists.push(bytes.to_vec());
    }
    let mut serials = Revoked::new();
    for der in lists {
        let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| wrong())?;
        serials
            .entry(list.issuer().as_raw().to_vec())
            .or_default()
            .extend(
                list.iter_revoked_certificates()
                    .map(|one| serial(one.raw_serial())),
            );
    }
    Ok(serials)
}

/// Removes the leading zeros from an encoded serial number.
pub(crate) fn serial(raw: &[u8]) -> Vec<u8> {
    let zeros = raw.iter().take_while(|byte| **byte == 0).count();
    raw.get(zeros..).unwrap_or_default().to_vec()
}
