//! Member and cluster IDs: the first eight bytes of a SHA-1 hash, as in etcd.

use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

/// The ID of a cluster. Copies of a cluster have it too, so it does not prove that two members belong together.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ClusterId(pub u64);

impl std::fmt::LowerHex for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// Computes a member's ID from its peer URLs and the cluster token. For a member that is added to a running cluster,
/// the token is empty and the current time in seconds since 1970 is included.
pub fn member_id(peer_urls: &[String], token: &str, unix_seconds: Option<i64>) -> MemberId {
    let mut sorted: Vec<&String> = peer_urls.iter().collect();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    for url in sorted {
        hash.update(url.as_bytes());
    }
    hash.update(token.as_bytes());
    if let Some(seconds) = unix_seconds {
        hash.update(seconds.to_string().as_bytes());
    }
    MemberId(first_eight(hash))
}

/// Computes a cluster's ID from those of its initial members, in any order.
pub fn cluster_id(ids: &[MemberId]) -> ClusterId {
    let mut sorted = ids.to_vec();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    for id in sorted {
        hash.update(id.0.to_be_bytes());
    }
    ClusterId(first_eight(hash))
}

fn first_eight(hash: Sha1) -> u64 {
    let digest: [u8; 20] = hash.finalize().into();
    let mut first = [0; 8];
    first.copy_from_slice(&digest[..8]);
    u64::from_be_bytes(first)
}

/// Parses a hexadecimal ID.
pub fn parse_id(text: &str) -> Option<MemberId> {
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(text, 16).ok().map(MemberId)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_ids_equal_those_of_the_walkthrough() {
        let ids: Vec<MemberId> = (0..3)
            .map(|n| member_id(&[format!("http://etcd-0{n}:2380")], "etcd-cluster-1", None))
            .collect();
        assert_eq!(
            ids,
            [
                MemberId(0xf9bb_7dc3_2e44_29fd),
                MemberId(0xdc68_56a2_9b28_5c1c),
                MemberId(0x9772_fa93_5aee_2fcb)
            ]
        );
    }

    #[test]
    fn member_ids_hash_sorted_urls_and_a_decimal_time() {
        let urls = |list: [&str; 2]| list.map(str::to_owned);
        let one = member_id(&urls(["http://a:1", "http://b:2"]), "t", None);
        assert_eq!(
            one,
            member_id(&urls(["http://b:2", "http://a:1"]), "t", None)
        );
        assert_eq!(
            member_id(&urls(["http://a:1", "http://b:2"]), "", Some(12)),
            member_id(&urls(["http://a:1", "http://b:2"]), "12", None)
        );
    }

    #[test]
    fn ids_parse_strictly() {
        assert_eq!(
            parse_id("9772fa935aee2fcb"),
            Some(MemberId(0x9772_fa93_5aee_2fcb))
        );
        assert_eq!(parse_id("0"), Some(MemberId::NONE));
        for bad in ["", "+1", "0x1", "g", "11111111111111111"] {
            assert_eq!(parse_id(bad), None, "{bad}");
        }
    }
}
