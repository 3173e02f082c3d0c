//! Chooses the group of the key exchange.
//!
//! The library prefers P-384 to X25519 and P-256. Few clients begin with P-384, so the others would need a second round trip.
//! It is also slow in the Go of etcd 3.5.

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
    let known = |name: &NamedGroup| {
        provider
            .kx_groups
            .iter()
            .find(|group| group.name() == *name)
    };
    let mut kx_groups = Vec::new();
    for group in offered.iter().filter_map(known) {
        kx_groups.push(*group);
        // TLS 1.2 has no post-quantum group, so one other group must stay.
        if !group.name().post_quantum_secure() {
            return CryptoProvider {
                kx_groups,
                ..provider.clone()
            };
        }
    }
    provider.clone()
}
