//! A member, and its JSON form in buckets, log entries and `/members`.

use ferrite_proto::MemberId;
use ferrite_proto::{WITNESS_SUFFIX, is_witness};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::gojson;

/// A member of the cluster. The order of the fields and the omitted ones match Go's JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's ID.
    #[serde(default)]
    pub id: MemberId,
    /// Its peer URLs.
    #[serde(
        rename = "peerURLs",
        default,
        serialize_with = "list_or_null",
        deserialize_with = "null_as_default"
    )]
    pub peer_urls: Vec<String>,
    /// Whether it is a learner, which has no vote.
    #[serde(
        rename = "isLearner",
        default,
        skip_serializing_if = "is_false",
        deserialize_with = "null_as_default"
    )]
    pub is_learner: bool,
    /// Its name; empty until the member has started and published it.
    #[serde(
        default,
        skip_serializing_if = "String::is_empty",
        deserialize_with = "null_as_default"
    )]
    pub name: String,
    /// Its client URLs; empty until the member has published them.
    #[serde(
        rename = "clientURLs",
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "null_as_default"
    )]
    pub client_urls: Vec<String>,
}

impl From<&Member> for ferrite_proto::etcdserverpb::Member {
    fn from(member: &Member) -> Self {
        Self {
            id: member.id.0,
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: member.client_urls.clone(),
            is_learner: member.is_learner,
        }
    }
}

impl Member {
    /// Encodes the member as etcd's JSON.
    pub fn to_json(&self) -> String {
        gojson::to_string(self)
    }

    /// Decodes a member from etcd's JSON.
    pub fn from_json(json: &[u8]) -> Result<Member, serde_json::Error> {
        serde_json::from_slice(json)
    }

    /// Whether the member has published its name.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// Whether the member has published that it is a witness.
    pub fn is_witness(&self) -> bool {
        is_witness(&self.name, &self.client_urls)
    }

    /// Its `--name`.
    pub fn plain_name(&self) -> &str {
        self.name
            .strip_suffix(WITNESS_SUFFIX)
            .filter(|_| self.is_witness())
            .unwrap_or(&self.name)
    }
}

/// The name that a witness publishes.
pub fn witness_name(name: &str) -> String {
    [name, WITNESS_SUFFIX].concat()
}

/// The JSON array of a `/members` response, without the final newline.
pub fn members_json<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    gojson::to_string(&members.into_iter().collect::<Vec<_>>())
}

/// The context of a membership change: the member, and whether the change promotes a learner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct ConfChangeContext {
    /// The member to add or change. For a promotion only its ID is set.
    #[serde(flatten)]
    pub member: Member,
    /// Whether the change promotes a learner. Its type is then that of an added voter.
    #[serde(rename = "isPromote", default)]
    pub is_promote: bool,
    /// For an added learner: `--max-learners` of the member that has proposed it. With it, members with other flags decide alike.
    /// etcd neither writes nor reads it.
    #[serde(rename = "maxLearners", default)]
    pub max_learners: Option<usize>,
}

impl ConfChangeContext {
    /// The context of an added or updated member, which is just the member's JSON.
    pub fn for_member(member: &Member) -> String {
        member.to_json()
    }

    /// The context of an added learner.
    pub fn for_learner(member: &Member, max_learners: usize) -> String {
        #[derive(Serialize)]
        struct Learner<'a> {
            #[serde(flatten)]
            member: &'a Member,
            #[serde(rename = "maxLearners")]
            max_learners: usize,
        }
        gojson::to_string(&Learner {
            member,
            max_learners,
        })
    }

    /// The context of a promotion.
    pub fn for_promotion(id: MemberId) -> String {
        #[derive(Serialize)]
        struct Promotion {
            id: MemberId,
            #[serde(rename = "peerURLs")]
            peer_urls: (),
            #[serde(rename = "isPromote")]
            is_promote: bool,
        }
        gojson::to_string(&Promotion {
            id,
            peer_urls: (),
            is_promote: true,
        })
    }

    /// Decodes the context of a change.
    pub fn from_json(json: &[u8]) -> Result<ConfChangeContext, serde_json::Error> {
        serde_json::from_slice(json)
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
pub(crate) fn is_false(value: &bool) -> bool {
    !*value
}

/// Go encodes a nil slice as null.
pub(crate) fn list_or_null<S: Serializer>(
    list: &[String],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if list.is_empty() {
        serializer.serialize_none()
    } else {
        list.serialize(serializer)
    }
}

pub(crate) fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_json_has_etcds_bytes() {
        let mut member = Member {
            id: MemberId(7_383_792_418_829_112_008),
            peer_urls: vec!["http://10.0.0.1:2380".into()],
            ..Member::default()
        };
        assert_eq!(
            member.to_json(),
            r#"{"id":7383792418829112008,"peerURLs":["http://10.0.0.1:2380"]}"#
        );
        member.is_learner = true;
        member.name = "n<1".into();
        member.client_urls = vec!["http://10.0.0.1:2379".into()];
        let json = r#"{"id":7383792418829112008,"peerURLs":["http://10.0.0.1:2380"],"isLearner":true,"name":"n\u003c1","clientURLs":["http://10.0.0.1:2379"]}"#;
        assert_eq!(member.to_json(), json);
        assert_eq!(Member::from_json(json.as_bytes()).expect("decodes"), member);
        assert_eq!(
            members_json([&Member::default()]),
            r#"[{"id":0,"peerURLs":null}]"#
        );
    }

    #[test]
    fn conf_change_contexts_have_etcds_bytes() {
        assert_eq!(
            ConfChangeContext::for_promotion(MemberId(5)),
            r#"{"id":5,"peerURLs":null,"isPromote":true}"#
        );
        let context = ConfChangeContext::from_json(br#"{"id":5,"peerURLs":null,"isPromote":true}"#)
            .expect("decodes");
        assert!(
            context.is_promote
                && context.member.id == MemberId(5)
                && context.member.peer_urls.is_empty()
        );
        let context = ConfChangeContext::from_json(
            br#"{"id":6,"peerURLs":["http://a:1"],"isLearner":true,"new":1}"#,
        )
        .expect("decodes");
        assert!(!context.is_promote && context.member.is_learner);
        assert!(ConfChangeContext::from_json(b"{").is_err());
    }
}
