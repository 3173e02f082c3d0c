//! `--auto-rejoin`: a member without its log gets a new ID from the leader, joins as a learner, and has itself promoted.

use std::time::Duration;

use bytes::Bytes;
use ferrite_membership::rejoin::{self, Request};
use ferrite_membership::{Cluster, Member, parse_initial_cluster};
use ferrite_peer::{HttpClient, HttpReply};
use futures_util::future::join_all;
use http::{Method, StatusCode};

use super::repair::{ASK_AGAIN, LOGGED_ATTEMPTS};
use crate::{Config, Node, RemoteCluster, StartError, hex};

/// The leader takes a [`Request`] at this path, and responds as at `/members`. Status 403 is a final refusal.
pub const REJOIN_PATH: &str = "/ferrite/rejoin";
/// A member that is starting without any data responds with this header.
pub const EMPTY_HEADER: &str = "X-Ferrite-Empty";
/// Time limit of a request for the members.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Largest response, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Pause between two requests for the promotion, and between two rounds before a bootstrap.
const POLL: Duration = Duration::from_millis(200);

/// What another member knows.
enum Answer {
    /// It has no data, or its cluster has not had a leader yet.
    New,
    Running(Cluster),
    Silent(String),
}

fn cluster_of(reply: &HttpReply) -> Result<Cluster, String> {
    let text = String::from_utf8_lossy(&reply.body);
    let id = reply
        .headers
        .get("X-Etcd-Cluster-ID")
        .and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok());
    match (id, serde_json::from_str::<Vec<Member>>(&text)) {
        (Some(id), Ok(members)) if reply.status == StatusCode::OK && !members.is_empty() => {
            Ok(Cluster::from_members(id, members))
        }
        _ => Err(format!("{}: {}", reply.status, text.trim_end())),
    }
}

async fn ask(config: &Config, url: &str) -> Answer {
    let client = HttpClient::new(&config.dialer, ASK_TIMEOUT, RESPONSE_BYTES_MAX);
    match client
        .request(url, Method::GET, "/members", &[], Bytes::new())
        .await
    {
        Ok(reply) if reply.headers.contains_key(EMPTY_HEADER) => Answer::New,
        reply => match reply
            .map_err(|error| error.to_string())
            .and_then(|reply| cluster_of(&reply))
        {
            Ok(cluster) if cluster.members.values().any(has_run) => Answer::Running(cluster),
            Ok(_) => Answer::New,
            Err(error) => Answer::Silent(format!("{url}: {error}")),
        },
    }
}

/// Whether a member has published its client URLs, which it does after its first start.
fn has_run(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

/// Finds the cluster for a member without a usable log, and has its ID replaced if that has been in use. `has_run_before` tells
/// whether the data directory proves that. Returns `None` if there is no cluster to join.
///
/// Without such proof, `None` means that every member of `--initial-cluster` is new. So members that have lost their disks never
/// bootstrap a cluster while the member with the data is down.
///
/// # Errors
/// `--initial-cluster` is invalid, or the cluster does not take this member.
pub async fn find_cluster(
    config: &Config,
    has_run_before: bool,
) -> Result<Option<RemoteCluster>, StartError> {
    let (own, others): (Vec<_>, Vec<_>) = parse_initial_cluster(&config.initial_cluster)?
        .into_iter()
        .partition(|(name, _)| *name == config.name);
    let own: Vec<String> = own.into_iter().map(|(_, url)| url).collect();
    let was_used = |cluster: &Cluster| {
        rejoin::member_at(cluster, &own)
            .filter(|member| has_run_before || has_run(member))
            .map(|member| member.id)
    };
    for attempt in 0.. {
        let (mut clusters, mut errors) = (Vec::new(), Vec::new());
        for answer in join_all(others.iter().map(|(_, url)| ask(config, url))).await {
            match answer {
                Answer::New => {}
                Answer::Running(cluster) => clusters.push(cluster),
                Answer::Silent(error) => errors.push(error),
            }
        }
        // A member that lags behind may not know that this one has run.
        match clusters.into_iter().max_by_key(was_used) {
            None if errors.is_empty() => return Ok(None),
            None => {}
            Some(cluster)
                if was_used(&cluster).is_none() && rejoin::member_at(&cluster, &own).is_some() =>
            {
                return Ok(Some(RemoteCluster { cluster }));
            }
            Some(cluster) => {
                let request = Request {
                    name: config.name.clone(),
                    peer_urls: own.clone(),
                    lost_id: was_used(&cluster).unwrap_or_default(),
                };
                if let Some(cluster) = ask_leader(config, &cluster, &request, &mut errors).await? {
                    super::scrub::set_to_now(&config.metrics.repaired_at);
                    tracing::warn!(
                        "lost-member-id" = hex(request.lost_id),
                        "this member has lost its log, and rejoins the cluster with a new ID"
                    );
                    return Ok(Some(RemoteCluster { cluster }));
                }
                tokio::time::sleep(ASK_AGAIN - POLL).await;
            }
        }
        if attempt % LOGGED_ATTEMPTS == 1 {
            let wait = ferrite_lifecycle::Wait {
                state: "start",
                reason: errors.join("; "),
                way_out: "start the other members",
            };
            (config.presence).set_wait(crate::presence::Topic::Start, Some(wait));
            tracing::warn!(
                ?errors,
                "--auto-rejoin waits: a first start needs an answer from every member, and a new ID needs a leader with a healthy quorum of the others. If the quorum is lost, see docs/disaster-recovery.md"
            );
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(None)
}

/// Sends the request to each other member, because only the leader executes it. Returns the membership with the new ID.
async fn ask_leader(
    config: &Config,
    cluster: &Cluster,
    request: &Request,
    errors: &mut Vec<String>,
) -> Result<Option<Cluster>, StartError> {
    let client = HttpClient::new(&config.dialer, config.request_timeout(), RESPONSE_BYTES_MAX);
    let body = Bytes::from(
        serde_json::to_vec(request).map_err(|error| StartError::Config(error.to_string()))?,
    );
    let cluster_id = hex(cluster.id);
    let headers = [("X-Etcd-Cluster-ID", cluster_id.as_str())];
    let others = cluster
        .voters()
        .filter(|member| member.id != request.lost_id);
    for url in others.flat_map(|member| &member.peer_urls) {
        let reply = client
            .request(url, Method::POST, REJOIN_PATH, &headers, body.clone())
            .await;
        match reply
            .as_ref()
            .map_err(ToString::to_string)
            .and_then(cluster_of)
        {
            Ok(cluster)
                if rejoin::member_at(&cluster, &request.peer_urls)
                    .is_some_and(|member| !has_run(member)) =>
            {
                return Ok(Some(cluster));
            }
            Ok(_) => errors.push(format!("{url}: the member has another ID by now")),
            Err(error) if reply.is_ok_and(|reply| reply.status == StatusCode::FORBIDDEN) => {
                return Err(StartError::Config(format!(
                    "--auto-rejoin: the leader refuses this member ({error}); add it with etcdctl member add"
                )));
            }
            Err(error) => errors.push(format!("{url}: {error}")),
        }
    }
    Ok(None)
}

/// Returns the settings with which this member joins `cluster`, whatever the flags say about the members.
pub fn joining(config: &Config, cluster: &Cluster) -> Config {
    let listed = parse_initial_cluster(&config.initial_cluster).unwrap_or_default();
    let is_own = |url: &String| listed.contains(&(config.name.clone(), url.clone()));
    let pairs = cluster.members.values().flat_map(|member| {
        let name = if member.peer_urls.iter().any(is_own) {
            config.name.clone()
        } else {
            hex(member.id)
        };
        member
            .peer_urls
            .iter()
            .map(move |url| format!("{name}={url}"))
    });
    Config {
        initial_cluster: pairs.collect::<Vec<_>>().join(","),
        new_cluster: false,
        ..config.clone()
    }
}

/// Has this member promoted if it succeeds a voter. Call it when the member has caught up.
pub async fn promote(node: Node) {
    let client = HttpClient::new(
        &node.config().dialer,
        node.config().request_timeout(),
        RESPONSE_BYTES_MAX,
    );
    let path = format!("/members/promote/{}", node.member_id());
    for attempt in 1_u64.. {
        let cluster = node.published().cluster();
        if rejoin::returning_voter(&cluster) != Some(node.member_id()) {
            return;
        }
        let leader = cluster.member(node.status().leader());
        for url in leader.into_iter().flat_map(|leader| &leader.peer_urls) {
            let reply = client
                .request(url, Method::POST, &path, &[], Bytes::new())
                .await;
            match reply
                .map_err(|error| error.to_string())
                .and_then(|reply| cluster_of(&reply))
            {
                Ok(_) => {
                    return tracing::info!("this member has rejoined the cluster, and votes again");
                }
                Err(error) if attempt % LOGGED_ATTEMPTS == 0 => {
                    tracing::warn!(error, "the leader has not promoted this member")
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(POLL).await;
    }
}
