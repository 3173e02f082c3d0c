//! Self-signed certificates for `--auto-tls` and `--peer-auto-tls`.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::net::Ipv6Addr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, absolute};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use time::{Duration, OffsetDateTime};

use crate::error::TlsError;
use crate::info::TlsInfo;

/// Uses the certificate in a directory. If there is none, creates one for these hosts that is valid for this number of
/// years. A host is a name, an address, either with a port, or a URL.
///
/// etcd uses keys on the curve P-521. Ferrite uses P-256, which every peer supports and which needs a tenth of the time.
/// Each program accepts the other's files.
///
/// # Errors
/// The validity is zero, or the files cannot be written.
pub fn self_signed(dir: &Path, hosts: &[String], years: u64) -> Result<TlsInfo, TlsError> {
    if years == 0 {
        let error = TlsError::Validity;
        tracing::warn!(error = %error, "cannot generate cert");
        return Err(error);
    }
    let failed = |what: &'static str| {
        move |error: &dyn std::fmt::Display| {
            let why = error.to_string();
            tracing::warn!(error = why, "{what}");
            TlsError::SelfSigned { what, why }
        }
    };
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|error| failed("cannot create cert directory")(&error))?;
    let path = |name: &str| {
        let path = dir.join(name);
        absolute(&path).unwrap_or(path)
    };
    let (cert_path, key_path) = (path("cert.pem"), path("key.pem"));
    // After a power failure, a file may exist without its content.
    let is_there = |path: &Path| match fs::metadata(path) {
        Ok(file) => Ok(file.len() > 0),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed("cannot stat the automatic certificate")(&error)),
    };
    if !(is_there(&cert_path)? && is_there(&key_path)?) {
        let not_after = OffsetDateTime::now_utc().saturating_add(Duration::days(
            i64::try_from(years.saturating_mul(365)).unwrap_or(i64::MAX),
        ));
        let (cert, key) = generate(hosts, not_after)
            .map_err(|e| failed("cannot generate x509 certificate")(&e))?;
        tracing::warn!(
            "certificate-validity-bound-not-after" = %not_after,
            "automatically generate certificates"
        );
        let write =
            |mut file: File, text: &str| file.write_all(text.as_bytes()).and(file.sync_all());
        // Write the key first. If the process stops in between, the certificate is missing and both are made again at
        // the next start.
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        options
            .clone()
            .mode(0o600)
            .open(&key_path)
            .and_then(|file| write(file, &key))
            .map_err(|error| failed("cannot key file")(&error))?;
        tracing::info!(path = %key_path.display(), "created key file");
        options
            .mode(0o644)
            .open(&cert_path)
            .and_then(|file| write(file, &cert))
            .map_err(|error| failed("cannot cert file")(&error))?;
        tracing::info!(path = %cert_path.display(), "created cert file");
    }
    let text = |path: &Path| path.to_string_lossy().into_owned();
    Ok(TlsInfo {
        cert_file: text(&cert_path),
        key_file: text(&key_path),
        client_cert_file: text(&cert_path),
        client_key_file: text(&key_path),
        self_signed: true,
        ..TlsInfo::default()
    })
}

/// Returns the name or address under which a certificate lists a host; `None` if the text has none.
pub(crate) fn subject_name(text: &str) -> Option<&str> {
    let authority = match ferrite_net::url::split_target(text) {
        (Some(_), rest) => ferrite_net::url::UrlParts::after_scheme(rest).host,
        (None, address) => address,
    };
    let host = match ferrite_net::split_host_port(authority) {
        Some((host, _)) => host,
        None => authority.trim_start_matches('[').trim_end_matches(']'),
    };
    // A certificate has no place for the interface of a link-local address.
    let host = host.split('%').next()?;
    let is_valid = !host.is_empty() && (!host.contains(':') || host.parse::<Ipv6Addr>().is_ok());
    is_valid.then_some(host)
}

fn generate(hosts: &[String], not_after: OffsetDateTime) -> Result<(String, String), rcgen::Error> {
    let mut names = Vec::new();
    for host in hosts {
        match subject_name(host) {
            Some(name) => names.push(name.to_owned()),
            None => tracing::warn!(host, "ignoring invalid host"),
        }
    }
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "etcd");
    params.not_before = OffsetDateTime::now_utc();
    params.not_after = not_after;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::CrlSign,
    ];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let cert = params.self_signed(&key)?;
    Ok((cert.pem(), key.serialize_pem()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_may_be_urls_and_bare_addresses() {
        for (text, name) in [
            ("m1", Some("m1")),
            ("m1:2379", Some("m1")),
            ("https://user@m1:2379/path", Some("m1")),
            ("https://10.0.0.1", Some("10.0.0.1")),
            ("::1", Some("::1")),
            ("[::1]:2379", Some("::1")),
            ("https://[::1]", Some("::1")),
            ("https://[fe80::1%25eth0]:2379", Some("fe80::1")),
            (":2379", None),
            ("a:b:c", None),
        ] {
            assert_eq!(subject_name(text), name, "{text}");
        }
    }

    #[test]
    fn a_self_signed_certificate_is_created_once_and_reused() {
        let dir = tempfile::tempdir().expect("a folder");
        let hosts = [
            "127.0.0.1".to_owned(),
            "localhost".to_owned(),
            String::new(),
        ];
        let dir = dir.path().join("fixtures/client");
        let first = self_signed(&dir, &hosts, 1).expect("made");
        let bytes = fs::read(&first.cert_file).expect("written");
        let second = self_signed(&dir, &hosts, 1).expect("kept");
        assert_eq!(first, second);
        assert_eq!(bytes, fs::read(&second.cert_file).expect("still there"));
        crate::ServerTls::new(&first, &["h2"]).expect("usable");
        // Simulate a power failure that leaves one of the files empty.
        for file in [&second.key_file, &second.cert_file] {
            fs::write(file, b"").expect("emptied");
            let again = self_signed(&dir, &hosts, 1).expect("made again");
            crate::ServerTls::new(&again, &["h2"]).expect("usable");
        }
        let error = self_signed(&dir, &hosts, 0).expect_err("no year");
        assert_eq!(
            error.to_string(),
            "selfSignedCertValidity is invalid,it should be greater than 0"
        );
    }
}
