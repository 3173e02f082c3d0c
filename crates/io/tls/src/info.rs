//! The TLS flags of a listener or client, and the check for invalid combinations.

use std::fmt;

use crate::cipher_suites::Version;
use crate::error::TlsError;
use crate::secret::SecretUse;

/// File paths and options from the flags. The files are read when a listener or client is created, and again at every
/// handshake.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsInfo {
    /// Path of the server certificate.
    pub cert_file: String,
    /// Path of the server certificate's key.
    pub key_file: String,
    /// Path of the client certificate; if empty, [`TlsInfo::cert_file`] is used.
    pub client_cert_file: String,
    /// Path of the client certificate's key.
    pub client_key_file: String,
    /// Path of the trusted CA certificates; if empty, the system's are used.
    pub trusted_ca_file: String,
    /// Require a client certificate.
    pub client_cert_auth: bool,
    /// Path of a certificate revocation list in DER or PEM format.
    pub crl_file: String,
    /// Do not compare the names in a client certificate with the client's address.
    pub skip_client_san_verify: bool,
    /// Allowed common names of certificates; if empty, all are allowed.
    pub allowed_cns: Vec<String>,
    /// Allowed hostnames. A certificate must be valid for one of them. If empty, all are allowed.
    pub allowed_hostnames: Vec<String>,
    /// Allowed cipher suites by their names in Go; if empty, all are allowed.
    pub cipher_suites: Vec<String>,
    /// Minimum TLS version; `None` means 1.2.
    pub min_version: Option<Version>,
    /// Maximum TLS version; `None` means the newest.
    pub max_version: Option<Version>,
    /// The name to expect in a server's certificate instead of the host in the URL.
    pub server_name: String,
    /// Do not verify server certificates.
    pub insecure_skip_verify: bool,
    /// The certificate is self-signed by this member, so peers cannot verify it.
    pub self_signed: bool,
    /// The cluster secret. Its CAs are trusted beside the others, and it signs the certificate if no file has one.
    pub secret: Option<SecretUse>,
}

impl TlsInfo {
    /// Whether there is no certificate to show.
    pub fn is_empty(&self) -> bool {
        !self.has_files() && self.secret.is_none()
    }

    /// Whether a certificate or a key is set.
    pub fn has_files(&self) -> bool {
        !self.cert_file.is_empty() || !self.key_file.is_empty()
    }

    /// Whether clients must present a certificate.
    pub fn asks_for_certificates(&self) -> bool {
        self.client_cert_auth || !self.trusted_ca_file.is_empty() || self.secret.is_some()
    }

    /// Checks for invalid combinations.
    pub(crate) fn check(&self) -> Result<(), TlsError> {
        let needs_files = self.has_files() || self.secret.is_none();
        if needs_files && (self.cert_file.is_empty() || self.key_file.is_empty()) {
            return Err(TlsError::IncompleteKeyPair {
                key: self.key_file.clone(),
                cert: self.cert_file.clone(),
            });
        }
        if self.client_cert_file.is_empty() != self.client_key_file.is_empty() {
            return Err(TlsError::IncompleteClientKeyPair {
                key: self.client_key_file.clone(),
                cert: self.client_cert_file.clone(),
            });
        }
        if !self.allowed_cns.is_empty() && !self.allowed_hostnames.is_empty() {
            return Err(TlsError::ConflictingAllowLists {
                cns: list(&self.allowed_cns),
                hostnames: list(&self.allowed_hostnames),
            });
        }
        Ok(())
    }
}

/// Formats a list like Go's `%v`.
fn list(items: &[String]) -> String {
    let quoted: Vec<String> = items.iter().map(|item| format!("{item:?}")).collect();
    format!("[{}]", quoted.join(" "))
}

impl fmt::Display for TlsInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            self.cert_file,
            self.key_file,
            self.client_cert_file,
            self.client_key_file,
            self.trusted_ca_file,
            self.client_cert_auth,
            self.crl_file
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicting_tls_options_get_etcds_errors() {
        let info = TlsInfo {
            cert_file: "c".into(),
            ..TlsInfo::default()
        };
        assert_eq!(
            info.check().expect_err("half a pair").to_string(),
            "KeyFile and CertFile must both be present[key: , cert: c]"
        );
        let info = TlsInfo {
            key_file: "k".into(),
            client_key_file: "ck".into(),
            ..info
        };
        assert_eq!(
            info.check().expect_err("half a pair").to_string(),
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: ck, cert: ]"
        );
        let info = TlsInfo {
            client_key_file: String::new(),
            allowed_cns: vec!["a".into(), "b".into()],
            allowed_hostnames: vec!["c".into()],
            ..info
        };
        assert_eq!(
            info.check().expect_err("two lists").to_string(),
            r#"AllowedCNs and AllowedHostnames are mutually exclusive (cns=["a" "b"], hostnames=["c"])"#
        );
    }
}
