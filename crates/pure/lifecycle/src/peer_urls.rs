//! Decides what a member with static flags does if its cluster lists it at other peer URLs than its flags name.
//!
//! `snapshot restore` without URLs lists the member at `localhost:2380`, where no newcomer can reach it. A sole member has no peer that
//! knows that URL, so it replaces it. Any other listed URL is the operator's choice, perhaps by `member update`, and outlasts a stale flag.

use ferrite_membership::Cluster;
use ferrite_proto::MemberId;

use crate::succession::same_urls;

/// How the listed URLs of a member relate to those of its flags.
#[derive(Debug, PartialEq, Eq)]
pub enum Listing<'a> {
    /// They are equal.
    Agrees,
    /// The member replaces the listed default.
    Replaced,
    /// These listed URLs apply.
    Prevails(&'a [String]),
}

/// Decides for the member `id` with this applied membership.
pub fn listing<'a>(cluster: &'a Cluster, id: MemberId, own_urls: &[String]) -> Listing<'a> {
    match cluster.member(id).map(|it| &it.peer_urls[..]) {
        Some(listed) if same_urls(listed, own_urls) => Listing::Agrees,
        Some([url]) if cluster.members.len() == 1 && url == "http://localhost:2380" => {
            Listing::Replaced
        }
        Some(listed) => Listing::Prevails(listed),
        None => Listing::Agrees,
    }
}

#[cfg(test)]
mod tests {
    use ferrite_membership::Member;

    use super::*;

    #[test]
    fn only_a_sole_member_at_the_default_url_takes_the_urls_of_its_flags() {
        let [default, a, b] = ["localhost", "a", "b"].map(|it| [format!("http://{it}:2380")]);
        for (members, listed, wanted) in [
            (1, &default, Listing::Replaced),
            (1, &a, Listing::Agrees),
            (1, &b, Listing::Prevails(&b)),
            (2, &default, Listing::Prevails(&default)),
        ] {
            let mut cluster = Cluster::default();
            for id in (1..=members).map(MemberId) {
                let member = Member {
                    id,
                    peer_urls: listed.to_vec(),
                    ..Member::default()
                };
                cluster.members.insert(id, member);
            }
            assert_eq!(listing(&cluster, MemberId(1), &a), wanted);
        }
    }
}
