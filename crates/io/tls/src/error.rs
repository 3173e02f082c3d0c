//! Errors in the TLS configuration, with etcd's messages where they exist.

/// An invalid file, name or combination of flags.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// Only one of certificate and key is set.
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    IncompleteKeyPair {
        /// The path of the key; may be empty.
        key: String,
        /// The path of the certificate; may be empty.
        cert: String,
    },
    /// Only one of client certificate and client key is set.
    #[error(
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {cert}]"
    )]
    IncompleteClientKeyPair {
        /// The path of the key; may be empty.
        key: String,
        /// The path of the certificate; may be empty.
        cert: String,
    },
    /// Allowed common names and allowed hostnames are both set.
    #[error(
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns={cns}, hostnames={hostnames})"
    )]
    ConflictingAllowLists {
        /// The common names, formatted like a Go slice.
        cns: String,
        /// The hostnames, formatted like a Go slice.
        hostnames: String,
    },
    /// A file cannot be read.
    #[error("open {path}: {why}")]
    Open {
        /// The file.
        path: String,
        /// The operating system's error.
        why: String,
    },
    /// The content of a file is invalid.
    #[error("{what} ({path})")]
    InvalidFile {
        /// The description of the problem.
        what: String,
        /// The file.
        path: String,
    },
    /// A CA file contains no certificate, so every peer would be rejected.
    #[error("tls: no certificate of a CA in {0}")]
    NoCa(String),
    /// The value of the flag is a cluster secret.
    #[error("--cluster-secret-file takes the path of a file, and not the secret itself")]
    SecretAsPath,
    /// The name of a TLS version is unknown.
    #[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
    Version(String),
    /// The minimum version is higher than the maximum version.
    #[error("min version ({min}) is greater than max version ({max})")]
    InvalidVersionRange {
        /// The minimum version from the flag.
        min: String,
        /// The maximum version from the flag.
        max: String,
    },
    /// Cipher suites are set although only TLS 1.3 is allowed, whose suites cannot be selected.
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    Tls13CipherSuites,
    /// The cipher suite is unknown.
    #[error("unexpected TLS cipher suite {0:?}")]
    UnknownSuite(String),
    /// The cipher suites exist in etcd, but Ferrite supports none of them.
    #[error(
        "none of the TLS cipher suites {names} is offered by Ferrite, which has forward-secret suites with authenticated encryption only: {known}"
    )]
    NoSuiteOffered {
        /// The names from the flag.
        names: String,
        /// The supported names.
        known: String,
    },
    /// The validity of self-signed certificates is zero years.
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    Validity,
    /// A self-signed certificate could not be created or written.
    #[error("{what}: {why}")]
    SelfSigned {
        /// The operation that failed.
        what: &'static str,
        /// The cause.
        why: String,
    },
    /// The TLS library rejects the configuration.
    #[error("tls: {0}")]
    Library(String),
}
