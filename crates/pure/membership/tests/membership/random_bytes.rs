//! Decoding random bytes from a disk or the network never causes a panic.

use ferrite_membership::{
    Cluster, ClusterId, ConfChangeContext, Member, Version, bucket, decode_v2_request,
    parse_initial_cluster, v2store,
};
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::ConfChange;
use proptest::prelude::*;

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn decoding_random_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200), kind in -1..6i32, id in 0..3u64) {
        // The results do not matter.
        let _ = decode_v2_request(&bytes);
        let _ = v2store::decode(&bytes);
        let _ = Member::from_json(&bytes);
        let _ = bucket::decode_member(&bytes, &bytes);
        let _ = bucket::decode_removed(&bytes);
        let mut cluster = Cluster::from_members(ClusterId(1), [Member { id: MemberId(1), ..Member::default() }]);
        let change = ConfChange { id: 0, change_type: kind, node_id: MemberId(id), context: bytes.into() };
        let before = cluster.clone();
        if cluster.apply_conf_change(&change).is_err() {
            prop_assert_eq!(cluster, before);
        }
    }

    #[test]
    fn parsing_random_text_never_panics(text in "[a-c0-9=,:/.@\\[\\] é]{0,40}") {
        let _ = text.parse::<Version>();
        if let Ok(pairs) = parse_initial_cluster(&text) {
            let _ = Cluster::from_initial_cluster("t", &pairs);
        }
    }

    #[test]
    fn random_members_round_trip(id in any::<u64>(), peer_urls in proptest::collection::vec(".{0,12}", 0..3),
                         is_learner in any::<bool>(), name in ".{0,12}", client_urls in proptest::collection::vec(".{0,12}", 0..3)) {
        let member = Member { id: MemberId(id), peer_urls, is_learner, name, client_urls };
        let json = member.to_json();
        prop_assert_eq!(Member::from_json(json.as_bytes()).expect("reads"), member.clone());
        let context = ConfChangeContext::from_json(json.as_bytes()).expect("reads");
        prop_assert_eq!(context, ConfChangeContext { member: member.clone(), ..Default::default() });
        let cluster = Cluster::from_members(ClusterId(0), [member.clone()]);
        let back = v2store::decode(&v2store::encode(&cluster)).expect("reads");
        // A member that has a name but no client URLs has not published its attributes.
        if !member.client_urls.is_empty() {
            prop_assert_eq!(back, cluster);
        }
    }
}
