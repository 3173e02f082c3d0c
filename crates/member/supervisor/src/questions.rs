//! Asks other members over their peer ports. An answer of etcd is put together from its routes.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ferrite_lifecycle::answer::{Answer, Answers, Program, Request, Running};
use ferrite_lifecycle::history::{History, has_begun};
use ferrite_lifecycle::join::admission::Refusal;
use ferrite_membership::id::parse_id;
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_node::background::corruption::HASH_PATH;
use ferrite_node::background::versions::MEMBER_REQUEST_TIMEOUT;
use ferrite_node::{Config, hex};
use ferrite_peer::{HttpClient, HttpReply};
use ferrite_proto::MemberId;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::{Method, StatusCode};
use serde_json::Value;

/// A member states its [`Answer`] at this path.
pub const STATEMENT_PATH: &str = "/ferrite/member";
/// A member takes a [`Request`] at this path, and responds as at `/members`. A refusal is a [`Denial`].
pub const REJOIN_PATH: &str = "/ferrite/rejoin";
/// The header with the ID of the cluster.
pub const CLUSTER_HEADER: &str = "x-etcd-cluster-id";
/// The header of a member whose `--join` leads to the receiver: the digest of that flag, a space, and its peer URLs.
pub const JOINER_HEADER: &str = "x-ferrite-joiner";
/// Largest response, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Why a member has not given out an ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    /// Its words.
    pub reason: String,
    /// The status of its response. After any but those below, a later request may succeed.
    pub status: StatusCode,
}

impl Denial {
    /// Asking again is of no use.
    pub const FINAL: StatusCode = StatusCode::FORBIDDEN;
    /// The cluster is full.
    pub const SPARE: StatusCode = StatusCode::CONFLICT;
    /// An operator has removed the member.
    pub const LEFT: StatusCode = StatusCode::GONE;

    /// A denial after which a later request may succeed.
    pub fn temporary(reason: impl ToString) -> Denial {
        Denial {
            reason: reason.to_string(),
            status: StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl<R: Into<Refusal>> From<R> for Denial {
    fn from(refusal: R) -> Denial {
        let refusal = refusal.into();
        let status = match &refusal {
            Refusal::Rejoin(it) if it.is_final() => Denial::FINAL,
            Refusal::Full(_) => Denial::SPARE,
            Refusal::Left(_) => Denial::LEFT,
            _ => return Denial::temporary(refusal),
        };
        Denial {
            reason: refusal.to_string(),
            status,
        }
    }
}

pub(crate) fn client(config: &Config, timeout: Duration) -> HttpClient {
    HttpClient::new(&config.dialer, timeout, RESPONSE_BYTES_MAX)
}

/// Asks at all URLs at once. Returns early if an answer `is_enough`.
pub(crate) async fn ask_until(
    config: &Config,
    urls: &[String],
    is_enough: fn(&Answer) -> bool,
) -> Answers {
    let client = &client(config, MEMBER_REQUEST_TIMEOUT);
    let mut asked = FuturesUnordered::new();
    for url in urls.iter().collect::<BTreeSet<_>>() {
        asked.push(async move { (url, ask_one(client, url, None).await) });
    }
    let mut answers = Answers::new();
    while let Some((url, answer)) = asked.next().await {
        if is_enough(
            answers
                .entry(url.clone())
                .or_insert(answer.unwrap_or_else(Answer::Silent)),
        ) {
            break;
        }
    }
    answers
}

/// Returns an answer for each URL.
pub(crate) async fn ask(config: &Config, urls: &[String]) -> Answers {
    ask_until(config, urls, |_| false).await
}

async fn get(client: &HttpClient, url: &str, path: &str) -> Result<HttpReply, String> {
    let reply = client.request(url, Method::GET, path, &[], Bytes::new());
    reply.await.map_err(|error| error.to_string())
}

fn json<T: serde::de::DeserializeOwned>(reply: &HttpReply) -> Result<T, String> {
    match reply.status {
        StatusCode::OK => serde_json::from_slice(&reply.body).map_err(|error| error.to_string()),
        status => Err(format!(
            "unexpected http status {status}: is this the peer URL of a member?"
        )),
    }
}

/// Asks one member. With `own_urls`, that member can ask back.
///
/// # Errors
/// Why there is no usable answer.
pub async fn ask_one(
    client: &HttpClient,
    url: &str,
    own_urls: Option<&str>,
) -> Result<Answer, String> {
    let header = own_urls.map(|urls| (JOINER_HEADER, urls));
    let reply = client.request(
        url,
        Method::GET,
        STATEMENT_PATH,
        header.as_slice(),
        Bytes::new(),
    );
    let reply = reply.await.map_err(|error| error.to_string())?;
    if reply.status != StatusCode::NOT_FOUND {
        return json(&reply);
    }
    let reply = get(client, url, "/members").await?;
    let members: Vec<Member> = json(&reply)?;
    let id = (reply.headers.get(CLUSTER_HEADER))
        .and_then(|id| parse_id(id.to_str().ok()?).map(u64::from))
        .ok_or("the answer names no cluster: is this the peer URL of a member?")?;
    let cluster = Cluster::from_members(ClusterId(id), members);
    let origin = match has_begun(&cluster) {
        true => None,
        false => revision_before_first_write(client, url, ClusterId(id)).await,
    };
    let versions: Value = json(&get(client, url, "/version").await?).unwrap_or_default();
    let version = versions["etcdserver"]
        .as_str()
        .and_then(|it| it.parse().ok());
    Ok(Answer::Running(Box::new(Running {
        cluster,
        history: History {
            origin,
            ..History::default()
        },
        is_untouched: origin.is_some(),
        program: Program::Etcd(version),
        joiner: None,
    })))
}

/// Reads the revision of a member, and then checks that its cluster has still served no client.
async fn revision_before_first_write(
    client: &HttpClient,
    url: &str,
    cluster_id: ClusterId,
) -> Option<i64> {
    let id = hex(cluster_id);
    let headers = [(CLUSTER_HEADER, id.as_str())];
    let reply = client.request(url, Method::GET, HASH_PATH, &headers, "{}".into());
    let hash: Value = json(&reply.await.ok()?).ok()?;
    let members: Vec<Member> = json(&get(client, url, "/members").await.ok()?).ok()?;
    let revision = hash["header"]["revision"].as_i64();
    revision.filter(|_| !has_begun(&Cluster::from_members(cluster_id, members)))
}

/// Asks a member for a new ID.
pub(crate) async fn request_id(
    config: &Config,
    url: &str,
    cluster_id: ClusterId,
    request: &Request,
) -> Result<(), Denial> {
    let body = serde_json::to_vec(request).unwrap_or_default();
    post(config, (url, REJOIN_PATH), cluster_id, body.into()).await
}

/// Asks the leader at `url` to promote a learner.
pub(crate) async fn request_promotion(
    config: &Config,
    url: &str,
    cluster_id: ClusterId,
    id: MemberId,
) -> Result<(), Denial> {
    post(
        config,
        (url, &format!("/members/promote/{id}")),
        cluster_id,
        Bytes::new(),
    )
    .await
}

async fn post(
    config: &Config,
    (url, path): (&str, &str),
    cluster_id: ClusterId,
    body: Bytes,
) -> Result<(), Denial> {
    let (client, id) = (client(config, config.request_timeout()), hex(cluster_id));
    match client
        .request(url, Method::POST, path, &[(CLUSTER_HEADER, &id)], body)
        .await
    {
        Ok(reply) if reply.status == StatusCode::OK => Ok(()),
        Ok(reply) => Err(Denial {
            reason: String::from_utf8_lossy(&reply.body).trim_end().to_owned(),
            status: reply.status,
        }),
        Err(error) => Err(Denial::temporary(error)),
    }
}
