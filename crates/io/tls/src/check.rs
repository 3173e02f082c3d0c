//! Certificate checks that etcd adds to the validity check: allowed names and revocation.

use std::net::IpAddr;

use crate::error::TlsError;
use crate::load::{self, Revoked};
use crate::x509::{Certificate, Names};

/// Returns the common name of the first certificate in a file; empty if it has none.
///
/// # Errors
/// The file cannot be read or contains no certificate.
pub fn common_name(path: &str) -> Result<String, TlsError> {
    let bytes = load::read(path)?;
    let chain = load::chain(path, &bytes)?;
    Ok(Certificate::names_in(&chain[0]).common_name)
}

/// Returns the common name of the CA that has signed the first certificate in a file.
///
/// # Errors
/// The same as for [`common_name`].
pub fn issuer_name(path: &str) -> Result<String, TlsError> {
    let chain = load::chain(path, &load::read(path)?)?;
    let certificate = Certificate::parse(&chain[0]).map_err(|what| TlsError::InvalidFile {
        what: what.to_owned(),
        path: path.to_owned(),
    })?;
    Ok(certificate.issuer_common_name())
}

/// The allowed names. A certificate needs at least one of them.
#[derive(Debug, Clone, Default)]
pub(crate) struct AllowList {
    pub(crate) common_names: Vec<String>,
    pub(crate) hostnames: Vec<String>,
}

impl AllowList {
    /// Whether every name is allowed.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.common_names.is_empty() && self.hostnames.is_empty()
    }

    /// Logs the names of a rejected certificate and the allowed names.
    pub(crate) fn log_rejected(&self, names: &Names) {
        let addresses: Vec<String> = names.ip.iter().map(IpAddr::to_string).collect();
        tracing::warn!(
            "common-name" = names.common_name,
            "dns-names" = ?names.dns,
            "ip-addresses" = ?addresses,
            "allowed-common-names" = ?self.common_names,
            "allowed-hostnames" = ?self.hostnames,
            "a certificate bears none of the names that are allowed"
        );
    }

    /// Whether at least one of these names is allowed.
    pub(crate) fn permits(&self, names: &Names) -> bool {
        self.is_unrestricted()
            || self.common_names.contains(&names.common_name)
            || self.hostnames.iter().any(|host| names.include(host))
    }
}

/// Returns the error for a certificate if its issuer has revoked its serial number.
pub(crate) fn revoked(lists: &Revoked, certificate: &Certificate) -> Option<String> {
    let serials = lists.get(&certificate.issuer)?;
    serials.contains(&certificate.serial).then(|| {
        let digits = certificate.serial.iter().map(|byte| format!("{byte:02x}"));
        let serial: String = digits.collect();
        format!("transport: certificate serial {serial} revoked")
    })
}
