//! Builds chains from a certificate to a trusted one, and checks every certificate in them.

use std::fmt;

use rustls::pki_types::UnixTime;

use super::certificate::{Certificate, Usage};
use super::policies::{self, Link};
use super::signature::SignedWith;
use crate::go_errors::rfc3339;

/// Maximum number of signature checks for one certificate, so that a maliciously built chain cannot take much time.
const SIGNATURE_CHECKS_MAX: usize = 100;

/// Why a certificate is invalid, in Go's wording.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The certificate has expired or is not valid yet; the text contains the times.
    Expired(String),
    /// No chain leads to a trusted certificate. The hint says why the most likely issuer was rejected.
    UnknownAuthority(Option<Hint>),
    /// The certificate is not valid for the host; the text lists its names.
    WrongHost(String),
    /// The certificate is not valid for this purpose.
    IncompatibleUsage,
    /// The name constraints of a CA above forbid one of its names.
    NotAuthorizedForName(String),
    /// Any other reason.
    Other(&'static str),
}

/// A certificate with the issuer's name, and why it is not the issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hint {
    reason: String,
    name: String,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Expired(when) => write!(
                f,
                "x509: certificate has expired or is not yet valid: {when}"
            ),
            Refusal::UnknownAuthority(hint) => {
                f.write_str("x509: certificate signed by unknown authority")?;
                if let Some(Hint { reason, name }) = hint {
                    write!(
                        f,
                        " (possibly because of {reason:?} while trying to verify candidate authority certificate {name:?})"
                    )?;
                }
                Ok(())
            }
            Refusal::WrongHost(why) => f.write_str(why),
            Refusal::IncompatibleUsage => {
                f.write_str("x509: certificate specifies an incompatible key usage")
            }
            Refusal::NotAuthorizedForName(why) => write!(
                f,
                "x509: a root or intermediate certificate is not authorized to sign for this name: {why}"
            ),
            Refusal::Other(why) => f.write_str(why),
        }
    }
}

/// The position of a certificate in a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    Leaf,
    Intermediate,
    Root,
}

/// Checks whether a certificate may be at this position above the chain `below`.
fn fits(
    certificate: &Certificate,
    position: Position,
    below: &[&Certificate],
    now: UnixTime,
) -> Result<(), Refusal> {
    if certificate.unhandled_critical {
        return Err(Refusal::Other("x509: unhandled critical extension"));
    }
    let (not_before, not_after) = (certificate.not_before, certificate.not_after);
    if now < not_before {
        let (now, not_before) = (rfc3339(now), rfc3339(not_before));
        let when = format!("current time {now} is before {not_before}");
        return Err(Refusal::Expired(when));
    }
    if now > not_after {
        let (now, not_after) = (rfc3339(now), rfc3339(not_after));
        let when = format!("current time {now} is after {not_after}");
        return Err(Refusal::Expired(when));
    }
    let constraints = certificate.basic_constraints;
    if position == Position::Intermediate
        && !constraints.is_some_and(|constraints| constraints.is_ca)
    {
        return Err(Refusal::Other(
            "x509: certificate is not authorized to sign other certificates",
        ));
    }
    // The leaf does not count as an intermediate certificate.
    let intermediates = below.len().saturating_sub(1) as u64;
    let limit = constraints.and_then(|constraints| constraints.path_length);
    if limit.is_some_and(|limit| intermediates > limit) {
        return Err(Refusal::Other(
            "x509: too many intermediates for path length constraint",
        ));
    }
    Ok(())
}

/// Checks that `parent` may sign certificates and has signed this one.
fn check_signature(certificate: &Certificate, parent: &Certificate) -> Result<(), String> {
    const NOT_A_CA: &str =
        "x509: invalid signature: parent certificate cannot sign this kind of certificate";
    let is_ca = match parent.basic_constraints {
        Some(constraints) => constraints.is_ca,
        // Certificates before version 3 have no basic constraints.
        None => !parent.has_extensions,
    };
    if !is_ca || parent.may_sign_certificates == Some(false) {
        return Err(NOT_A_CA.to_owned());
    }
    match certificate.signed_with {
        SignedWith::Known(algorithm) => parent
            .public_key
            .verify(algorithm, &certificate.signed, &certificate.signature)
            .map_err(str::to_owned),
        SignedWith::Insecure(name) => Err(format!(
            "x509: cannot verify signature: insecure algorithm {name}"
        )),
        SignedWith::Unknown => {
            Err("x509: cannot verify signature: algorithm unimplemented".to_owned())
        }
    }
}

/// Whether the chain already contains this subject with this key. Cross-signed certificates can form cycles.
fn is_in(chain: &[&Certificate], candidate: &Certificate) -> bool {
    chain.iter().any(|certificate| {
        certificate.subject == candidate.subject
            && certificate.public_key_info == candidate.public_key_info
            && certificate.alternative_names == candidate.alternative_names
    })
}

/// Returns the certificates with the issuer's name, the most likely issuer first.
fn possible_parents<'a>(all: &'a [Certificate], child: &Certificate) -> Vec<&'a Certificate> {
    let named = all.iter().filter(|parent| parent.subject == child.issuer);
    let mut found: Vec<&Certificate> = named.collect();
    found.sort_by_key(|parent| {
        let (id, wanted) = (&parent.subject_key_id, &child.authority_key_id);
        match (id == wanted, id.is_empty() != wanted.is_empty()) {
            (true, _) => 0,
            (false, true) => 1,
            (false, false) => 2,
        }
    });
    found
}

/// The state of the search for chains.
struct Search<'a> {
    intermediates: &'a [Certificate],
    roots: &'a [Certificate],
    now: UnixTime,
    signature_checks: usize,
    found: Vec<Vec<&'a Certificate>>,
}

impl<'a> Search<'a> {
    /// Extends a chain by every possible issuer of its last certificate. The leaf comes first.
    fn extend(&mut self, chain: &[&'a Certificate]) -> Result<(), Refusal> {
        let Some(child) = chain.last() else {
            return Ok(());
        };
        let found_before = self.found.len();
        let mut hint = None;
        let mut refusal = None;
        let (roots, intermediates) = (self.roots, self.intermediates);
        let roots = possible_parents(roots, child).into_iter();
        let intermediates = possible_parents(intermediates, child).into_iter();
        let parents = roots
            .map(|parent| (Position::Root, parent))
            .chain(intermediates.map(|parent| (Position::Intermediate, parent)));
        for (position, parent) in parents {
            self.signature_checks += 1;
            if self.signature_checks > SIGNATURE_CHECKS_MAX {
                refusal = Some(Refusal::Other(
                    "x509: signature check attempts limit reached while verifying certificate chain",
                ));
                break;
            }
            if is_in(chain, parent) {
                continue;
            }
            let name = || match &parent.names {
                names if !names.common_name.is_empty() => names.common_name.clone(),
                names => names.organization.clone(),
            };
            if let Err(reason) = check_signature(child, parent) {
                hint.get_or_insert_with(|| Hint {
                    reason,
                    name: name(),
                });
                continue;
            }
            if let Err(unfit) = fits(parent, position, chain, self.now) {
                hint.get_or_insert_with(|| Hint {
                    reason: unfit.to_string(),
                    name: name(),
                });
                refusal = Some(unfit);
                continue;
            }
            let longer = [chain, &[parent]].concat();
            refusal = match position {
                Position::Intermediate => self.extend(&longer).err(),
                Position::Root | Position::Leaf => {
                    self.found.push(longer);
                    None
                }
            };
        }
        if self.found.len() > found_before {
            return Ok(());
        }
        Err(refusal.unwrap_or(Refusal::UnknownAuthority(hint)))
    }
}

/// Whether the policies of a chain meet the requirements of its CAs.
fn has_valid_policies(chain: &[&Certificate]) -> bool {
    let links: Vec<Link<'_>> = chain
        .iter()
        .map(|certificate| Link {
            policies: &certificate.policies,
            self_issued: certificate.issuer == certificate.subject,
        })
        .collect();
    policies::are_valid(&links)
}

/// Checks the names in every certificate of a chain against the constraints of the certificates above it. The leaf comes
/// first.
fn check_names(chain: &[&Certificate]) -> Result<(), String> {
    for (at, below) in chain.iter().enumerate() {
        let above = chain.iter().skip(at + 1);
        for constraints in above.filter_map(|issuer| issuer.name_constraints.as_ref()) {
            constraints.check(&below.names)?;
        }
    }
    Ok(())
}

/// The requirements for a certificate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Purpose<'a> {
    pub(crate) usage: Usage,
    /// The host for which it must be valid, if any.
    pub(crate) host: Option<&'a str>,
    pub(crate) now: UnixTime,
}

/// Checks that a certificate meets the requirements and that a chain leads to a trusted certificate. A certificate
/// that is itself trusted needs no chain.
///
/// # Errors
/// [`Refusal`].
pub(crate) fn verify(
    leaf: &Certificate,
    intermediates: &[Certificate],
    roots: &[Certificate],
    purpose: Purpose<'_>,
) -> Result<(), Refusal> {
    let Purpose { usage, host, now } = purpose;
    fits(leaf, Position::Leaf, &[], now)?;
    if let Some(host) = host.filter(|host| !leaf.names.include(host)) {
        return Err(Refusal::WrongHost(leaf.names.lack(host)));
    }
    let chains = if roots.iter().any(|root| root.der == leaf.der) {
        vec![vec![leaf]]
    } else {
        let mut search = Search {
            intermediates,
            roots,
            now,
            signature_checks: 0,
            found: Vec::new(),
        };
        search.extend(&[leaf])?;
        search.found
    };
    let mut refusal = Refusal::UnknownAuthority(None);
    for chain in chains {
        if !has_valid_policies(&chain) {
            refusal = Refusal::Other(
                "x509: no valid chains built: 1 candidate chains with invalid policies",
            );
        } else if !chain.iter().all(|certificate| certificate.allows(usage)) {
            refusal = Refusal::IncompatibleUsage;
        } else if let Err(why) = check_names(&chain) {
            refusal = Refusal::NotAuthorizedForName(why);
        } else {
            return Ok(());
        }
    }
    Err(refusal)
}
