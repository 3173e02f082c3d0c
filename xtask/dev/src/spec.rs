//! The members of the walkthrough's cluster: names, URLs and IDs.
//!
//! This module has no side effects.

pub use ferrite_launch::MemberSpec;
use sha1::{Digest, Sha1};

/// Number of members.
pub const MEMBERS: usize = 3;

/// The cluster token, which affects the member IDs.
pub const CLUSTER_TOKEN: &str = "etcd-cluster-1";

/// Returns the three members of `docker-compose.yml`.
pub fn compose() -> [MemberSpec; MEMBERS] {
    std::array::from_fn(|i| MemberSpec {
        name: format!("etcd-0{i}"),
        peer_url: format!("http://etcd-0{i}:2380"),
        client_url: format!("http://etcd-0{i}:2379"),
    })
}

/// Returns the ID of the member; see [`member_id`].
pub fn id(spec: &MemberSpec) -> u64 {
    member_id(&[spec.peer_url.as_str()], CLUSTER_TOKEN)
}

/// Returns the line for this member in the output of `etcdctl member list` with `ETCDCTL_API=2`.
pub fn list_line(spec: &MemberSpec, leads: bool) -> String {
    format!(
        "{:x}: name={} peerURLs={} clientURLs={} isLeader={leads}",
        id(spec),
        spec.name,
        spec.peer_url,
        spec.client_url,
    )
}

/// Computes the ID of an initial member like etcd: the first eight bytes of the SHA-1 hash of its sorted,
/// concatenated peer URLs and the cluster token.
pub fn member_id(peer_urls: &[&str], token: &str) -> u64 {
    let mut sorted = peer_urls.to_vec();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    for url in sorted {
        hash.update(url);
    }
    hash.update(token);
    let digest = hash.finalize();
    digest
        .iter()
        .take(8)
        .fold(0, |id, byte| id << 8 | u64::from(*byte))
}

/// Returns the output of `member list`, sorted by ID, if member `leader` leads.
pub fn member_list(specs: &[MemberSpec], leader: usize) -> Vec<String> {
    let mut order: Vec<usize> = (0..specs.len()).collect();
    order.sort_by_key(|&i| id(&specs[i]));
    order
        .into_iter()
        .map(|i| list_line(&specs[i], i == leader))
        .collect()
}

/// Returns the leader according to the output of `member list`, which must match [`member_list`] exactly.
/// `Ok(None)` means that there is no leader but everything else is correct.
///
/// # Errors
/// A description of the first difference.
pub fn read_member_list(specs: &[MemberSpec], output: &str) -> Result<Option<usize>, String> {
    let lines: Vec<&str> = output.lines().collect();
    for leader in 0..specs.len() {
        if lines == member_list(specs, leader) {
            return Ok(Some(leader));
        }
    }
    let nobody: Vec<String> = member_list(specs, usize::MAX);
    if lines == nobody {
        return Ok(None);
    }
    let at = lines.iter().zip(&nobody).position(|(got, want)| {
        got.strip_suffix("isLeader=true")
            .or_else(|| got.strip_suffix("isLeader=false"))
            != want.strip_suffix("isLeader=false")
    });
    Err(match at {
        Some(at) => format!(
            "line {} is {:?}, expected {:?}",
            at + 1,
            lines[at],
            nobody[at]
        ),
        None => format!(
            "expected {} lines of which one says isLeader=true, got {:?}",
            specs.len(),
            output
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_ids_equal_those_in_the_walkthrough() {
        let text = "\
9772fa935aee2fcb: name=etcd-02 peerURLs=http://etcd-02:2380 clientURLs=http://etcd-02:2379 isLeader=false
dc6856a29b285c1c: name=etcd-01 peerURLs=http://etcd-01:2380 clientURLs=http://etcd-01:2379 isLeader=false
f9bb7dc32e4429fd: name=etcd-00 peerURLs=http://etcd-00:2380 clientURLs=http://etcd-00:2379 isLeader=true
";
        let specs = compose();
        assert_eq!(text.lines().collect::<Vec<_>>(), member_list(&specs, 0));
        assert_eq!(read_member_list(&specs, text), Ok(Some(0)));
        let nobody = text.replace("true", "false");
        assert_eq!(read_member_list(&specs, &nobody), Ok(None));
        let two = text.replace("false", "true");
        assert!(read_member_list(&specs, &two).is_err());
        let wrong = text.replace("name=etcd-01", "name=etcd-1");
        let words = read_member_list(&specs, &wrong).expect_err("a wrong name");
        assert!(words.starts_with("line 2 is"), "{words}");
        assert!(read_member_list(&specs, "").is_err());
    }

    #[test]
    fn ids_do_not_depend_on_the_order_of_urls() {
        let one = member_id(&["http://b:1", "http://a:1"], "t");
        assert_eq!(one, member_id(&["http://a:1", "http://b:1"], "t"));
        assert_ne!(one, member_id(&["http://a:1", "http://b:1"], "u"));
    }
}
