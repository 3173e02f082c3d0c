//! TLS versions and cipher suites by their names in Go.

use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, SupportedProtocolVersion};

use crate::error::TlsError;

/// A TLS version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl Version {
    /// Parses a flag's value; returns `None` for the default.
    ///
    /// # Errors
    /// The value is neither empty nor `TLS1.2` or `TLS1.3`.
    pub fn parse(text: &str) -> Result<Option<Version>, TlsError> {
        match text {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(Version::Tls12)),
            "TLS1.3" => Ok(Some(Version::Tls13)),
            other => Err(TlsError::Version(other.to_owned())),
        }
    }
}

/// The supported TLS 1.2 cipher suites by their names in Go.
const SUITES: &[(&str, CipherSuite)] = &[
    (
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    // Older names of the same suites.
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
];

/// TLS 1.3 cipher suites. They are always enabled, so naming one has no effect, as in Go.
const SUITES_OF_13: &[&str] = &[
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
];

/// Cipher suites that etcd supports and Ferrite does not: they lack forward secrecy or authenticated encryption.
const NOT_OFFERED: &[&str] = &[
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// Checks versions and cipher suites from the flags before anything starts.
///
/// # Errors
/// etcd's error message for the invalid value.
pub fn check_versions_and_suites(min: &str, max: &str, suites: &[String]) -> Result<(), TlsError> {
    let (oldest, newest) = (Version::parse(min)?, Version::parse(max)?);
    if let (Some(oldest), Some(newest)) = (oldest, newest)
        && oldest > newest
    {
        return Err(TlsError::InvalidVersionRange {
            min: min.to_owned(),
            max: max.to_owned(),
        });
    }
    if oldest == Some(Version::Tls13) && !suites.is_empty() {
        return Err(TlsError::Tls13CipherSuites);
    }
    Ok(())
}

/// Returns the suites in a list that etcd supports and Ferrite does not.
fn not_offered(names: &[String]) -> Vec<&str> {
    let names = names.iter().map(String::as_str);
    names.filter(|name| NOT_OFFERED.contains(name)).collect()
}

/// Returns the warning for a list that has suites which Ferrite does not offer, beside others.
#[must_use]
pub fn suites_warning(names: &[String]) -> Option<String> {
    let left_out = not_offered(names);
    (!left_out.is_empty() && left_out.len() < names.len()).then(|| {
        format!(
            "these cipher suites are not offered, because they lack forward secrecy or authenticated encryption: {}",
            left_out.join(", ")
        )
    })
}

/// Finds cipher suites by name. TLS 1.3 suites are omitted, and so are those that Ferrite does not offer.
fn suites(names: &[String]) -> Result<Vec<CipherSuite>, TlsError> {
    let mut found = Vec::new();
    for name in names {
        if let Some((_, suite)) = SUITES.iter().find(|(known, _)| known == name) {
            found.push(*suite);
        } else if !SUITES_OF_13.iter().chain(NOT_OFFERED).any(|it| it == name) {
            return Err(TlsError::UnknownSuite(name.clone()));
        }
    }
    if not_offered(names).len() == names.len() {
        let known: Vec<&str> = SUITES.iter().take(6).map(|(name, _)| *name).collect();
        return Err(TlsError::NoSuiteOffered {
            names: names.join(", "),
            known: known.join(", "),
        });
    }
    Ok(found)
}

/// Returns the crypto provider, restricted to these cipher suites; without any, all are allowed.
pub(crate) fn provider(names: &[String]) -> Result<CryptoProvider, TlsError> {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    // Go prefers this suite too. It takes fewer rounds than the library's first choice.
    provider
        .cipher_suites
        .sort_by_key(|it| it.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    crate::key_exchange::offer_p384_last(&mut provider);
    if !names.is_empty() {
        let allowed = suites(names)?;
        provider
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || allowed.contains(&suite.suite()));
    }
    Ok(provider)
}

/// Returns the TLS versions from `min` to `max`, newest first. Without a limit, all supported ones.
pub(crate) fn versions(
    min: Option<Version>,
    max: Option<Version>,
) -> Vec<&'static SupportedProtocolVersion> {
    let oldest = min.unwrap_or(Version::Tls12);
    let newest = max.unwrap_or(Version::Tls13);
    [
        (Version::Tls13, &rustls::version::TLS13),
        (Version::Tls12, &rustls::version::TLS12),
    ]
    .into_iter()
    .filter(|(version, _)| oldest <= *version && *version <= newest)
    .map(|(_, version)| version)
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(min: &str, max: &str, suites: &[&str]) -> String {
        let suites: Vec<String> = suites.iter().map(|s| (*s).to_owned()).collect();
        match check_versions_and_suites(min, max, &suites) {
            Ok(()) => String::new(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn invalid_tls_versions_get_etcds_errors() {
        assert_eq!(said("TLS1.2", "", &["x"]), "");
        assert_eq!(said("", "TLS1.2", &[]), "");
        assert_eq!(
            said("TLS1.1", "", &[]),
            r#"unexpected TLS version "TLS1.1" (must be one of: TLS1.2, TLS1.3)"#
        );
        assert_eq!(
            said("TLS1.3", "TLS1.2", &[]),
            "min version (TLS1.3) is greater than max version (TLS1.2)"
        );
        assert_eq!(
            said("TLS1.3", "", &["TLS_AES_128_GCM_SHA256"]),
            "cipher suites cannot be configured when only TLS1.3 is enabled"
        );
    }

    #[test]
    fn cipher_suites_are_accepted_or_refused_by_name() {
        let provider = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|n| (*n).to_owned()).collect();
            provider(&names)
        };
        let all = provider(&[]).expect("all").cipher_suites.len();
        let one = provider(&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"])
            .expect("known")
            .cipher_suites
            .len();
        assert_eq!((all, one), (9, 4));
        let error = provider(&["x"]).expect_err("unknown");
        assert_eq!(error.to_string(), r#"unexpected TLS cipher suite "x""#);
        for name in NOT_OFFERED {
            let error = provider(&[name]).expect_err("lacking").to_string();
            let refusal = format!("none of the TLS cipher suites {name} is offered");
            assert!(error.starts_with(&refusal), "{error}");
            let beside = provider(&[name, SUITES[0].0]).expect("one is left");
            assert_eq!(beside.cipher_suites.len(), 4, "{name}");
            assert!(provider(&[name, SUITES[0].0, "x"]).is_err());
        }
        // Every name in the table must belong to a suite that the provider supports.
        for (name, _) in SUITES {
            let provider = provider(&[name]).expect("known");
            assert_eq!(provider.cipher_suites.len(), 4, "{name}");
        }
    }

    #[test]
    fn the_tls_manual_lists_every_cipher_suite() {
        let path =
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/run/tls.md");
        let page = std::fs::read_to_string(path).expect("docs/run/tls.md");
        let offered = SUITES.iter().take(6).map(|(name, _)| name);
        for name in offered.chain(SUITES_OF_13).chain(NOT_OFFERED) {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
