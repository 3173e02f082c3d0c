//! Chooses the group of the key exchange.
//!
//! rustls prefers P-384 to X25519 and P-256. Most clients send no key share for P-384, so that choice costs them a second round
//! trip. P-384 is also slow in etcd 3.5.

use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;

/// Puts P-384 behind the other groups that a client offers.
pub(crate) fn offer_p384_last(provider: &mut CryptoProvider) {
    (provider.kx_groups).sort_by_key(|group| group.name() == NamedGroup::secp384r1);
}

/// Returns the provider with which a server takes the first group that it knows in the client's list.
pub(crate) fn in_order_of_client(
    provider: &CryptoProvider,
    offered: &[NamedGroup],
) -> CryptoProvider {
    let mut provider = provider.clone();
    let groups = &mut provider.kx_groups;
    // TLS 1.2 has no post-quantum group, so the client's first other group must stay too.
    let last_kept = offered.iter().position(|name| {
        !name.post_quantum_secure() && groups.iter().any(|group| group.name() == *name)
    });
    if let Some(last_kept) = last_kept {
        groups.retain(|group| offered[..=last_kept].contains(&group.name()));
    }
    provider
}

#[cfg(test)]
mod tests {
    use super::*;

    /// rustls compares each group of the client with each group of the server.
    #[test]
    fn a_client_that_repeats_a_group_does_not_lengthen_the_list_of_the_server() {
        let mut offered = vec![NamedGroup::X25519MLKEM768; 10_000];
        offered.push(NamedGroup::X25519);
        let all = rustls::crypto::aws_lc_rs::default_provider();
        assert_eq!(in_order_of_client(&all, &offered).kx_groups.len(), 2);
    }
}
