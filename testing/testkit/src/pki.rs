//! A certificate authority for tests, which issues certificates of any kind on demand.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ferrite_client::tls::{ClientTls, TlsInfo};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SerialNumber,
};
use time::{Duration, OffsetDateTime};

/// A certificate authority and the directory of its files.
#[derive(Debug)]
pub struct Pki {
    dir: PathBuf,
    name: String,
    issuer: Issuer<'static, KeyPair>,
}

/// The paths of a certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertFiles {
    /// The path of the certificate.
    pub cert: String,
    /// The path of the key.
    pub key: String,
    serial: u64,
}

/// The contents of a certificate to issue.
#[derive(Debug, Clone, Default)]
pub struct CertParams {
    common_name: String,
    hosts: Vec<String>,
    days: Option<i64>,
    servers_only: bool,
}

/// A key on P-256. With the library's default, P-384, a handshake of etcd 3.5.1 on a busy machine takes seconds.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key can be made")
}

impl CertParams {
    /// A certificate for these host names and addresses, valid for servers and clients.
    #[must_use]
    pub fn hosts(hosts: &[&str]) -> Self {
        CertParams {
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            ..CertParams::default()
        }
    }

    /// A certificate with a common name and no host names.
    #[must_use]
    pub fn common_name(name: &str) -> Self {
        CertParams::default().named(name)
    }

    /// Sets the common name.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        name.clone_into(&mut self.common_name);
        self
    }

    /// Makes the certificate valid for servers only.
    #[must_use]
    pub fn for_servers_only(mut self) -> Self {
        self.servers_only = true;
        self
    }

    /// Makes the certificate expired since yesterday.
    #[must_use]
    pub fn expired(mut self) -> Self {
        self.days = Some(-1);
        self
    }
}

impl CertFiles {
    /// Paths of files that exist already, or will.
    #[must_use]
    pub fn at(cert: String, key: String) -> Self {
        CertFiles {
            cert,
            key,
            serial: 0,
        }
    }
}

fn write(path: &Path, bytes: impl AsRef<[u8]>) -> String {
    // Written under another name and renamed, because a server may be reading the file.
    let draft = path.with_extension("draft");
    fs::write(&draft, bytes).expect("a file can be written");
    fs::rename(&draft, path).expect("a file can be renamed");
    path.to_str().expect("a temporary path is text").to_owned()
}

impl Pki {
    /// Creates an authority with this name, whose files go to `dir`.
    ///
    /// # Panics
    /// If the files cannot be written.
    #[must_use]
    pub fn new(dir: &Path, name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key();
        let cert = params.self_signed(&key).expect("an authority can be made");
        write(&dir.join(format!("{name}.pem")), cert.pem());
        Pki {
            dir: dir.to_owned(),
            name: name.to_owned(),
            issuer: Issuer::new(params, key),
        }
    }

    /// The path of the authority's certificate.
    #[must_use]
    pub fn ca(&self) -> String {
        self.path(&format!("{}.pem", self.name))
    }

    /// The path of a file with this name.
    ///
    /// # Panics
    /// If the path is not UTF-8.
    #[must_use]
    pub fn path(&self, name: &str) -> String {
        let path = self.dir.join(name);
        path.to_str().expect("a temporary path is text").to_owned()
    }

    /// Issues a certificate. Replaces existing files of that name, the key first.
    ///
    /// # Panics
    /// If the certificate cannot be issued.
    #[must_use]
    pub fn issue(&self, file: &str, wanted: &CertParams) -> CertFiles {
        let mut params = CertificateParams::new(wanted.hosts.clone()).expect("names are good");
        params.distinguished_name = DistinguishedName::new();
        if !wanted.common_name.is_empty() {
            params
                .distinguished_name
                .push(DnType::CommonName, wanted.common_name.as_str());
        }
        let now = OffsetDateTime::now_utc();
        params.not_before = now - Duration::days(2);
        params.not_after = now + Duration::days(wanted.days.unwrap_or(2));
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyEncipherment,
        ];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        if wanted.servers_only {
            params.extended_key_usages.pop();
        }
        let key = new_key();
        // Unique enough for tests. The highest bit is 0, so that the DER encoding adds no byte.
        let bytes: [u8; 8] = key.public_key_raw()[1..9]
            .try_into()
            .expect("a point is longer than that");
        let serial = u64::from_be_bytes(bytes) >> 1;
        params.serial_number = Some(SerialNumber::from(serial));
        let cert = params
            .signed_by(&key, &self.issuer)
            .expect("a certificate can be made");
        CertFiles {
            key: write(&self.dir.join(format!("{file}.key")), key.serialize_pem()),
            cert: write(&self.dir.join(format!("{file}.crt")), cert.pem()),
            serial,
        }
    }

    /// Writes a revocation list in DER, the format that etcd expects.
    ///
    /// # Panics
    /// If the list cannot be written.
    #[must_use]
    pub fn revoke(&self, file: &str, revoked: &[&CertFiles]) -> String {
        let now = OffsetDateTime::now_utc();
        let list = CertificateRevocationListParams {
            this_update: now,
            next_update: now + Duration::days(2),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked
                .iter()
                .map(|cert_files| RevokedCertParams {
                    serial_number: SerialNumber::from(cert_files.serial),
                    revocation_time: now,
                    reason_code: None,
                    invalidity_date: None,
                })
                .collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).expect("a list can be made");
        write(&self.dir.join(file), list.der())
    }

    /// The TLS settings of a client that trusts this authority, with or without a client certificate.
    ///
    /// # Panics
    /// If the files cannot be loaded.
    #[must_use]
    pub fn client(&self, cert_files: Option<&CertFiles>) -> Arc<ClientTls> {
        let mut info = TlsInfo {
            trusted_ca_file: self.ca(),
            ..TlsInfo::default()
        };
        if let Some(cert_files) = cert_files {
            info.cert_file.clone_from(&cert_files.cert);
            info.key_file.clone_from(&cert_files.key);
        }
        Arc::new(ClientTls::new(&info, &["h2"]).expect("files made here are good"))
    }
}
