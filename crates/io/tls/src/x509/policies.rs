//! Certificate policies: checks that a chain has a valid policy if a CA requires one (RFC 5280, 6.1, updated by RFC
//! 9618).
//!
//! Callers never require a specific policy, so the set of valid policies at each certificate is sufficient. The
//! policy graph of the RFC would also record their origin.

use std::collections::{BTreeMap, BTreeSet};

use super::der::{self, Malformed, Reader, context};

/// The content of an encoded object identifier.
type Oid = Vec<u8>;

/// `anyPolicy`, 2.5.29.32.0.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// The policy extensions of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Policies {
    policies: BTreeSet<Oid>,
    /// Policies of the issuer and the equivalent policies of the subject.
    mappings: Vec<(Oid, Oid)>,
    require_explicit: Option<u64>,
    inhibit_mapping: Option<u64>,
    inhibit_any: Option<u64>,
}

impl Policies {
    pub(super) fn take_policies(&mut self, value: &[u8]) -> Result<(), Malformed> {
        let mut policies = Reader(value).sequence()?;
        while !policies.is_empty() {
            let policy = policies.sequence()?.read(der::OID)?;
            if !self.policies.insert(policy.to_vec()) {
                return Err(Malformed);
            }
        }
        Ok(())
    }

    pub(super) fn take_mappings(&mut self, value: &[u8]) -> Result<(), Malformed> {
        let mut mappings = Reader(value).sequence()?;
        while !mappings.is_empty() {
            let mut mapping = mappings.sequence()?;
            let issuers = mapping.read(der::OID)?.to_vec();
            let subjects = mapping.read(der::OID)?.to_vec();
            self.mappings.push((issuers, subjects));
        }
        Ok(())
    }

    pub(super) fn take_constraints(&mut self, value: &[u8]) -> Result<(), Malformed> {
        let mut fields = Reader(value).sequence()?;
        let number = |content: Option<&[u8]>| content.map(der::unsigned).transpose();
        self.require_explicit = number(fields.optional(context(0))?)?;
        self.inhibit_mapping = number(fields.optional(context(1))?)?;
        Ok(())
    }

    pub(super) fn take_inhibit_any(&mut self, value: &[u8]) -> Result<(), Malformed> {
        self.inhibit_any = Some(der::unsigned(Reader(value).read(der::INTEGER)?)?);
        Ok(())
    }
}

/// The valid policies at a certificate, each with the policies that may follow it in the next certificate.
type Valid = BTreeMap<Oid, BTreeSet<Oid>>;

fn only(policy: &[u8]) -> (Oid, BTreeSet<Oid>) {
    (policy.to_vec(), BTreeSet::from([policy.to_vec()]))
}

/// Returns the valid policies at a certificate from those at its issuer.
fn next(above: &Valid, policies: &BTreeSet<Oid>, any_counts: bool) -> Valid {
    let any_above = above.contains_key(ANY);
    let expected: BTreeSet<&Oid> = above.values().flatten().collect();
    let named = policies.iter().filter(|policy| policy.as_slice() != ANY);
    let mut valid: Valid = named
        .filter(|policy| any_above || expected.contains(policy))
        .map(|policy| only(policy))
        .collect();
    if any_counts && policies.contains(ANY) {
        for policy in expected {
            valid
                .entry(policy.clone())
                .or_insert_with(|| only(policy).1);
        }
    }
    valid
}

/// Maps the issuer's policies to the subject's; returns `None` if a mapping is not allowed.
fn map(valid: &mut Valid, mappings: &[(Oid, Oid)], allowed: bool) -> Option<()> {
    if !allowed {
        for (issuers, _) in mappings {
            valid.remove(issuers);
        }
        return Some(());
    }
    let mut mapped: BTreeMap<&Oid, BTreeSet<Oid>> = BTreeMap::new();
    for (issuers, subjects) in mappings {
        if issuers == ANY || subjects == ANY {
            return None;
        }
        mapped.entry(issuers).or_default().insert(subjects.clone());
    }
    for (issuers, subjects) in mapped {
        if valid.contains_key(issuers) || valid.contains_key(ANY) {
            valid.insert(issuers.clone(), subjects);
        }
    }
    Some(())
}

/// One certificate of a chain.
pub(super) struct Link<'a> {
    pub(super) policies: &'a Policies,
    /// Whether issuer and subject have the same name.
    pub(super) self_issued: bool,
}

/// Checks the policies of a chain against the requirements of its CAs. The leaf comes first.
pub(super) fn are_valid(chain: &[Link<'_>]) -> bool {
    // The policies of the trust anchor are ignored.
    let below = chain.split_last().map_or(&[][..], |(_, below)| below);
    let length = below.len() as u64;
    let (mut explicit, mut mapping, mut any) = (length + 1, length + 1, length + 1);
    let mut valid: Option<Valid> = Some(BTreeMap::from([only(ANY)]));
    for (at, link) in below.iter().enumerate().rev() {
        let policies = link.policies;
        let is_leaf = at == 0;
        let self_issued = link.self_issued;
        valid = valid
            .filter(|_| !policies.policies.is_empty())
            .map(|above| {
                next(
                    &above,
                    &policies.policies,
                    any > 0 || (!is_leaf && self_issued),
                )
            });
        if explicit == 0 && valid.is_none() {
            return false;
        }
        if is_leaf {
            continue;
        }
        if let Some(valid) = &mut valid
            && map(valid, &policies.mappings, mapping > 0).is_none()
        {
            return false;
        }
        for (left, limit) in [
            (&mut explicit, policies.require_explicit),
            (&mut mapping, policies.inhibit_mapping),
            (&mut any, policies.inhibit_any),
        ] {
            *left = left.saturating_sub(u64::from(!self_issued));
            *left = limit.map_or(*left, |limit| limit.min(*left));
        }
    }
    let leaf_demands = below
        .first()
        .is_some_and(|leaf| leaf.policies.require_explicit == Some(0));
    let demanded = explicit <= 1 || leaf_demands;
    !demanded || valid.is_some_and(|valid| !valid.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn oids(names: &[&[u8]]) -> BTreeSet<Oid> {
        names.iter().map(|name| name.to_vec()).collect()
    }

    #[test]
    fn a_certificate_policy_is_valid_only_if_the_issuer_has_it() {
        let top: Valid = BTreeMap::from([only(ANY)]);
        let gold = next(&top, &oids(&[b"gold"]), true);
        assert!(next(&gold, &oids(&[b"silver"]), true).is_empty());
        assert!(!next(&gold, &oids(&[b"gold", b"silver"]), true).is_empty());
        assert_eq!(next(&gold, &oids(&[ANY]), true), gold);
        assert!(next(&gold, &oids(&[ANY]), false).is_empty());
        let mut mapped = gold.clone();
        let to_silver = [(b"gold".to_vec(), b"silver".to_vec())];
        assert!(map(&mut mapped, &to_silver, true).is_some());
        assert!(!next(&mapped, &oids(&[b"silver"]), true).is_empty());
        let mut forbidden = gold;
        assert!(map(&mut forbidden, &to_silver, false).is_some());
        assert!(forbidden.is_empty());
    }
}
