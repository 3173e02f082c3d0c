//! Describes certificate files and finds problems that will make peers reject them. This runs when a member starts
//! and when it reloads its certificates, so that problems show before the first connection fails.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::error::TlsError;
use crate::info::TlsInfo;
use crate::x509::{self, Certificate, Purpose, Refusal, Usage};
use crate::{go_errors, load};

/// Remaining validity below which a warning is given. Monthly or quarterly renewals happen before that.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// How a certificate is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertUsage {
    /// Hosts to which other programs connect when this certificate is presented.
    pub hosts: Vec<String>,
    /// Whether other members verify it, both as a server and as a client certificate.
    pub between_members: bool,
}

/// The content of a certificate and its problems.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertReport {
    /// The path of the file.
    pub file: String,
    /// Start of the validity, in RFC 3339 format.
    pub not_before: String,
    /// End of the validity, in RFC 3339 format.
    pub not_after: String,
    /// Common name; may be empty.
    pub common_name: String,
    /// Hostnames and IP addresses in the certificate.
    pub names: Vec<String>,
    /// Name of the issuer.
    pub issuer: String,
    /// Reasons why peers will reject it.
    pub faults: Vec<String>,
    /// Problems that will occur soon.
    pub warnings: Vec<String>,
}

/// Examines the certificates in the flags.
///
/// # Errors
/// A file cannot be read or contains no certificate.
pub fn examine(
    info: &TlsInfo,
    used: &CertUsage,
    now: UnixTime,
) -> Result<Vec<CertReport>, TlsError> {
    // The certificates of the cluster secret have no file, and no fault.
    if info.cert_file.is_empty() {
        return Ok(Vec::new());
    }
    let dialing = &info.client_cert_file;
    let own_pair = !dialing.is_empty() && *dialing != info.cert_file;
    let mut usages = vec![Usage::Server];
    if used.between_members && !own_pair {
        usages.push(Usage::Client);
    }
    let mut all = vec![one(info, &info.cert_file, &usages, &used.hosts, now)?];
    if used.between_members && own_pair {
        all.push(one(info, dialing, &[Usage::Client], &[], now)?);
    }
    if !used.between_members {
        return Ok(all);
    }
    for examined in &mut all {
        if let Some(fault) = ca_signature_error(info, &examined.file, now)? {
            examined.faults.push(fault);
        }
    }
    Ok(all)
}

fn one(
    info: &TlsInfo,
    path: &str,
    usages: &[Usage],
    hosts: &[String],
    now: UnixTime,
) -> Result<CertReport, TlsError> {
    let certificate = parse(path)?.0;
    let names = &certificate.names;
    let not_after = certificate.not_after;
    let mut faults = Vec::new();
    let mut warnings = Vec::new();
    for usage in usages.iter().filter(|usage| !certificate.allows(**usage)) {
        faults.push(match usage {
            Usage::Server => {
                "its extended key usage lacks serverAuth: no client can connect".to_owned()
            }
            Usage::Client => {
                "its extended key usage lacks clientAuth: other members refuse connections"
                    .to_owned()
            }
        });
    }
    // Use the certificate as its own trust anchor, so that only problems of the certificate itself are found: dates
    // and unknown critical extensions.
    let purpose = Purpose {
        usage: Usage::Server,
        host: None,
        now,
    };
    let alone = x509::verify(
        &certificate,
        &[],
        std::slice::from_ref(&certificate),
        purpose,
    );
    if let Err(refusal) = alone
        && refusal != Refusal::IncompatibleUsage
    {
        faults.push(refusal.to_string());
    }
    if now <= not_after && not_after < UnixTime::since_unix_epoch(span(now) + EXPIRY_WARNING) {
        let days = (span(not_after) - span(now)).as_secs() / (24 * 60 * 60);
        warnings.push(format!("it expires in {days} days"));
    }
    for host in hosts.iter().filter(|host| !names.include(host)) {
        faults.push(names.lack(host));
    }
    if !info.allowed_cns.is_empty() && !info.allowed_cns.contains(&names.common_name) {
        warnings.push(format!(
            "its common name {:?} is not among those allowed here: {}",
            names.common_name,
            info.allowed_cns.join(",")
        ));
    }
    let addresses = names.ip.iter().map(ToString::to_string);
    Ok(CertReport {
        file: path.to_owned(),
        not_before: go_errors::rfc3339(certificate.not_before),
        not_after: go_errors::rfc3339(not_after),
        common_name: names.common_name.clone(),
        names: names.dns.iter().cloned().chain(addresses).collect(),
        issuer: certificate.issuer_text(),
        faults,
        warnings,
    })
}

fn span(at: UnixTime) -> Duration {
    Duration::from_secs(at.as_secs())
}

/// Returns the first certificate in a file and the ones after it.
fn parse(path: &str) -> Result<(Certificate, Vec<Certificate>), TlsError> {
    let parse = |der: &CertificateDer<'_>| {
        Certificate::parse(der).map_err(|why| TlsError::InvalidFile {
            what: why.to_owned(),
            path: path.to_owned(),
        })
    };
    let chain = load::chain(path, &load::read(path)?)?;
    let rest = chain.iter().skip(1).map(parse);
    Ok((parse(&chain[0])?, rest.collect::<Result<_, _>>()?))
}

/// Returns the error that members with the same CAs would report, except for the dates and the usage, which are
/// checked separately.
fn ca_signature_error(
    info: &TlsInfo,
    path: &str,
    now: UnixTime,
) -> Result<Option<String>, TlsError> {
    if info.trusted_ca_file.is_empty() {
        return Ok(None);
    }
    let cas = load::parse_cas(&info.trusted_ca_file, &load::read(&info.trusted_ca_file)?)?;
    let (leaf, intermediates) = parse(path)?;
    let purpose = Purpose {
        usage: Usage::Client,
        host: None,
        now,
    };
    if now < leaf.not_before || now > leaf.not_after || !leaf.allows(Usage::Client) {
        return Ok(None);
    }
    let refusal = x509::verify(&leaf, &intermediates, cas.certificates(), purpose).err();
    Ok(refusal.map(|refusal| format!("{refusal}: it is not from {}", info.trusted_ca_file)))
}
