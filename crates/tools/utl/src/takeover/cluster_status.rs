//! Queries the status of every member of a cluster. It changes nothing except in [`Cluster::move_leader`].

use std::sync::Arc;
use std::time::Duration;

use ferrite_cli::flags::ParsedFlags;
use ferrite_client::status::{is_witness, plain_name};
use ferrite_client::status_reader::{find, read_all};
use ferrite_client::tls::ClientTls;
use ferrite_client::{Client, Config, connect_errors, describe, metrics, pb, survey};
use ferrite_diagnosis::{Facts, Member, Report, Witness};
use ferrite_membership::Version;

use super::blocker::Blocker;
use super::peers::{AdvertisedVersions, PeerClient, PeerPortError, client_config, client_tls};
use crate::error::{BAD_ARGS, ERROR, Failure};

/// Time limit for one response of a member.
const ANSWER: Duration = Duration::from_secs(5);
/// Maximum number of attempts to get comparable hashes. Hashes are not comparable if a compaction runs between them.
const TRIES: usize = 20;

/// Connection settings of a cluster.
pub struct Cluster {
    endpoints: Vec<String>,
    /// The settings of every client, except for its endpoints.
    base: Config,
    /// The same certificates for HTTP/1.
    http_tls: Option<Arc<ClientTls>>,
    peers: PeerClient,
    user: Option<(String, String)>,
}

/// A member in the cluster's member list, with its response.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// Its ID.
    pub id: u64,
    /// Its name; empty if it has never started.
    pub name: String,
    /// Whether it is a learner, which has no vote.
    pub learner: bool,
    /// Its client endpoint; empty if no endpoint responds as this member.
    pub endpoint: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// The client URLs that it advertises.
    pub client_urls: Vec<String>,
    /// The member's response, or why there is none.
    pub answer: Result<Answer, String>,
}

/// A witness. It has no data to compare, and counts only for the quorum.
#[derive(Clone, Debug)]
pub struct WitnessStatus {
    /// Its entry in the member list.
    pub listed: pb::Member,
    /// Why its peer port does not respond.
    pub error: Option<PeerPortError>,
    /// The IDs of the members that are connected to it; `None` if another program answers at its URLs.
    pub links: Option<Vec<u64>>,
}

impl WitnessStatus {
    /// Returns the name for messages.
    pub fn title(&self) -> String {
        format!("{} ({:x})", self.listed.name, self.listed.id)
    }

    fn is_called(&self, text: &str) -> bool {
        let pb::Member { name, id, .. } = &self.listed;
        name == text || plain_name(&self.listed) == text || format!("{id:x}") == text
    }
}

/// The status that a member reports.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The response to a status request.
    pub status: pb::StatusResponse,
    /// The cluster version and the version that it reports to the leader; `Err` if its peer port does not respond.
    pub versions: Result<AdvertisedVersions, PeerPortError>,
    /// Its metrics, if it shows them.
    pub report: Option<Report>,
    /// Whether it serves a linearizable read; `None` for a learner.
    pub serves: Option<bool>,
}

impl Answer {
    /// Version of its program.
    pub fn program(&self) -> Option<Version> {
        self.status.version.parse().ok()
    }

    /// The ID of its cluster and its latest revision.
    pub fn header(&self) -> pb::ResponseHeader {
        self.status.header.unwrap_or_default()
    }

    /// Whether the member reports that it runs Ferrite. The version number alone does not show this, because etcd has
    /// the same one.
    pub fn runs_ferrite(&self) -> bool {
        self.versions.as_ref().is_ok_and(|given| given.ferrite)
    }
}

/// The state of all members at about the same time.
#[derive(Clone, Debug, Default)]
pub struct ClusterStatus {
    /// Every member with data in the cluster's list.
    pub members: Vec<MemberStatus>,
    /// The witnesses in that list.
    pub witnesses: Vec<WitnessStatus>,
    /// Why the member list is unavailable.
    pub error: Option<Blocker>,
    /// Endpoints that belong to another cluster or to no member.
    pub foreign_endpoints: Vec<String>,
}

/// A hash on which all members agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash {
    /// Revision of the hash.
    pub revision: i64,
    /// The hash.
    pub hash: u32,
    /// Compacted revision.
    pub compacted: i64,
}

impl Cluster {
    /// Creates it from the flags.
    ///
    /// # Errors
    /// A certificate file cannot be read.
    pub fn of(values: &ParsedFlags) -> Result<Self, Failure> {
        let bad = |message: String| Failure::new(BAD_ARGS, message);
        let base = Config {
            detect_misconfiguration: true,
            ..client_config(values, ANSWER)?
        };
        let peers = PeerClient::of(values)?;
        let user = match values.text("user") {
            user if user.is_empty() => None,
            user => {
                let (name, password) = user
                    .split_once(':')
                    .ok_or_else(|| bad("--user must be name:password".to_owned()))?;
                Some((name.to_owned(), password.to_owned()))
            }
        };
        Client::new(base.clone()).map_err(|error| bad(error.to_string()))?;
        Ok(Self {
            endpoints: base.endpoints.clone(),
            base,
            http_tls: client_tls(values, "http/1.1")?,
            peers,
            user,
        })
    }

    /// Returns the same settings with other endpoints.
    pub fn at(&self, endpoints: Vec<String>) -> Self {
        Self {
            endpoints,
            base: self.base.clone(),
            http_tls: self.http_tls.clone(),
            peers: self.peers.clone(),
            user: self.user.clone(),
        }
    }

    /// The client endpoints.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Connects to these endpoints.
    ///
    /// # Errors
    /// No endpoint accepts the connection.
    pub async fn client(&self, endpoints: &[String]) -> Result<Client, String> {
        let client = Client::new(Config {
            endpoints: endpoints.to_vec(),
            ..self.base.clone()
        })
        .map_err(|error| error.to_string())?;
        if let Some((name, password)) = &self.user {
            client
                .login(name, password)
                .await
                .map_err(|status| describe(&status))?;
        }
        Ok(client)
    }

    /// Requests the status of one endpoint.
    ///
    /// # Errors
    /// Why the endpoint does not respond.
    pub async fn status(&self, endpoint: &str) -> Result<pb::StatusResponse, String> {
        let client = self.client(&[endpoint.to_owned()]).await?;
        client.status().await.map_err(|status| describe(&status))
    }

    /// Adds to a failure of all endpoints why they cannot be connected.
    async fn explain(&self, trouble: String) -> Blocker {
        let config = Config {
            endpoints: self.endpoints.clone(),
            call_timeout: Some(ANSWER / 2),
            ..self.base.clone()
        };
        let failure = async { Client::new(config).ok()?.status().await.err() };
        let Some(status) = failure.await else {
            return Blocker::ClusterUnreachable(trouble);
        };
        let causes = Vec::from_iter(connect_errors(&status).iter().map(ToString::to_string));
        match connect_errors(&status)
            .iter()
            .any(|it| it.cause.is_permanent())
        {
            true => Blocker::Misconfigured(causes.join("; ")),
            false => Blocker::ClusterUnreachable([vec![trouble], causes].concat().join("; ")),
        }
    }

    /// Queries all members.
    pub async fn inspect(&self) -> ClusterStatus {
        let mut observed = ClusterStatus::default();
        let list = match self.list().await {
            Ok(list) => list,
            Err(trouble) => {
                observed.error = Some(self.explain(trouble).await);
                return observed;
            }
        };
        let mut clients = Vec::new();
        for endpoint in &self.endpoints {
            // Skip an endpoint that fails: its member then appears in the list without a response.
            clients.extend(self.client(std::slice::from_ref(endpoint)).await);
        }
        let mut readings = read_all(clients, None).await;
        for reading in &readings {
            if let Some(id) = reading.member_id()
                && !list.iter().any(|member| member.id == id)
            {
                let foreign = format!("{} is member {id:x}", reading.endpoint);
                observed.foreign_endpoints.push(foreign);
            }
        }
        // Of several endpoints of one member, the last is used.
        readings.reverse();
        for member in list {
            if is_witness(&member) {
                let error = self.peers.versions(&member.peer_urls, ANSWER).await.err();
                observed.witnesses.push(WitnessStatus {
                    links: match error {
                        None => self.peers.links_of_witness(&member.peer_urls, ANSWER).await,
                        Some(_) => Some(Vec::new()),
                    },
                    listed: member,
                    error,
                });
                continue;
            }
            let found = find(&readings, member.id).cloned();
            let (endpoint, answer) =
                match found.and_then(|it| Some((it.endpoint, it.client, it.status.ok()?))) {
                    Some((endpoint, client, status)) => {
                        let serves = match status.is_learner {
                            true => None,
                            false => Some(survey::serves(&client).await),
                        };
                        let versions = self.peers.versions(&member.peer_urls, ANSWER).await;
                        let report = metrics::report(&endpoint, self.http_tls.as_deref()).await;
                        (
                            endpoint,
                            Ok(Answer {
                                status,
                                versions,
                                report,
                                serves,
                            }),
                        )
                    }
                    None => (
                        String::new(),
                        Err("none of the endpoints given answers for it".to_owned()),
                    ),
                };
            observed.members.push(MemberStatus {
                id: member.id,
                name: member.name,
                learner: member.is_learner,
                peer_urls: member.peer_urls,
                client_urls: member.client_urls,
                endpoint,
                answer,
            });
        }
        observed
    }

    /// Whether the member's peer port reports that it runs etcd and not Ferrite. Without a response, the result is
    /// `false`.
    pub async fn runs_etcd(&self, id: u64) -> bool {
        let list = self.list().await.unwrap_or_default();
        let Some(member) = list.iter().find(|member| member.id == id) else {
            return false;
        };
        let versions = self.peers.versions(&member.peer_urls, ANSWER).await;
        versions.is_ok_and(|given| !given.ferrite)
    }

    /// Returns the members, from a linearizable read.
    ///
    /// # Errors
    /// No endpoint returns the list.
    pub async fn list(&self) -> Result<Vec<pb::Member>, String> {
        let client = self.client(&self.endpoints).await?;
        let list = client.members().await;
        let mut members =
            list.map_err(|status| format!("the list of members: {}", describe(&status)))?;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(members)
    }

    /// Returns the hash that all members have at one revision. Retries if a compaction interferes.
    ///
    /// # Errors
    /// The hashes differ, or a member does not respond.
    pub async fn hashes(&self, observed: &ClusterStatus) -> Result<Hash, Blocker> {
        let revisions = observed.answers().map(|(_, it)| it.header().revision);
        let mut revision = revisions.min().unwrap_or(0);
        let mut last = None;
        for _ in 0..TRIES {
            let mut found: Vec<(String, Hash)> = Vec::new();
            let mut silent = None;
            for member in &observed.members {
                match self.hash(member, revision).await {
                    Ok(hash) => found.push((member.title(), hash)),
                    Err(why) => silent = Some((member.title(), why)),
                }
            }
            if let Some((who, why)) = silent {
                last = Some(match why.contains("required revision has been compacted") {
                    true => Blocker::Compacted(who),
                    false => Blocker::MemberUnreachable { who, why },
                });
            } else if found.iter().all(|(_, hash)| hash.hash == found[0].1.hash) {
                return found
                    .first()
                    .map(|(_, hash)| *hash)
                    .ok_or(Blocker::ClusterUnreachable(
                        "the cluster has no member".to_owned(),
                    ));
            } else {
                // Hashes are comparable only if all members are compacted to the same revision.
                let even = found
                    .iter()
                    .all(|(_, hash)| hash.compacted == found[0].1.compacted);
                last = Some(Blocker::Differs {
                    revision,
                    hashes: found
                        .iter()
                        .map(|(who, hash)| format!("{who}: {}", hash.hash))
                        .collect(),
                    lasting: even,
                });
                if even {
                    break;
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
            // The revision may have been compacted in the meantime, so use a newer one.
            let newest = self.lowest_revision(observed).await;
            revision = revision.max(newest.unwrap_or(revision));
        }
        Err(last.unwrap_or(Blocker::ClusterUnreachable(
            "no hash could be compared".to_owned(),
        )))
    }

    async fn lowest_revision(&self, observed: &ClusterStatus) -> Option<i64> {
        let mut lowest = None;
        for member in &observed.members {
            let status = self.status(&member.endpoint).await.ok()?;
            let revision = status.header?.revision;
            lowest = Some(lowest.map_or(revision, |lowest: i64| lowest.min(revision)));
        }
        lowest
    }

    async fn hash(&self, member: &MemberStatus, revision: i64) -> Result<Hash, String> {
        // A learner refuses `HashKV` on its client port.
        if let (true, Ok(answer)) = (member.learner, &member.answer) {
            let asked = self.peers.hash(
                &member.peer_urls,
                answer.header().cluster_id,
                revision,
                ANSWER,
            );
            let (hash, compacted) = asked.await?;
            return Ok(Hash {
                revision,
                hash,
                compacted,
            });
        }
        let client = self.client(std::slice::from_ref(&member.endpoint)).await?;
        let request = pb::HashKvRequest { revision };
        let answer = client.maintenance().hash_kv(request).await;
        let answer = answer.map_err(|status| describe(&status))?.into_inner();
        Ok(Hash {
            revision,
            hash: answer.hash,
            compacted: answer.compact_revision,
        })
    }

    /// Transfers leadership from one member to another.
    ///
    /// # Errors
    /// The leader refuses the transfer.
    pub async fn move_leader(&self, from: &str, to: u64) -> Result<(), Failure> {
        let moved = async {
            let client = self.client(&[from.to_owned()]).await?;
            let request = pb::MoveLeaderRequest { target_id: to };
            let answer = client.maintenance().move_leader(request).await;
            answer.map(drop).map_err(|status| describe(&status))
        };
        moved.await.map_err(|why| {
            Failure::new(
                ERROR,
                format!("leadership could not be handed on, nothing was done: {why}"),
            )
        })
    }
}

impl MemberStatus {
    /// Returns the name for messages.
    pub fn title(&self) -> String {
        format!("{} ({:x})", self.name, self.id)
    }
}

impl ClusterStatus {
    /// The members that have responded, with their responses.
    pub fn answers(&self) -> impl Iterator<Item = (&MemberStatus, &Answer)> {
        let members = self.members.iter();
        members.filter_map(|member| Some((member, member.answer.as_ref().ok()?)))
    }

    /// The facts for a diagnosis. A witness has told its links itself.
    pub fn facts(&self) -> Facts {
        let member = |it: &MemberStatus| Member {
            name: it.title(),
            listed: pb::Member {
                id: it.id,
                name: it.name.clone(),
                peer_urls: it.peer_urls.clone(),
                client_urls: it.client_urls.clone(),
                is_learner: it.learner,
            },
            status: it.answer.as_ref().ok().map(|it| it.status.clone()),
            report: it.answer.as_ref().ok().and_then(|it| it.report.clone()),
            serves: it.answer.as_ref().ok().and_then(|it| it.serves),
            ..Member::default()
        };
        let witness = |it: &WitnessStatus| {
            let links = it.links.as_deref().unwrap_or_default();
            let cut_off = self
                .members
                .iter()
                .filter(|member| !links.contains(&member.id));
            Witness {
                name: it.title(),
                id: it.listed.id,
                is_learner: it.listed.is_learner,
                is_connected: Some(!links.is_empty()),
                cut_off_from: cut_off.map(MemberStatus::title).collect(),
                is_false: it.links.is_none(),
                ..Witness::default()
            }
        };
        Facts {
            members: self.members.iter().map(member).collect(),
            witnesses: self.witnesses.iter().map(witness).collect(),
            ..Facts::default()
        }
    }

    /// Finds a member by its name or ID.
    ///
    /// # Errors
    /// No member matches.
    pub fn find(&self, name: &str) -> Result<&MemberStatus, Blocker> {
        self.members
            .iter()
            .find(|member| member.name == name || format!("{:x}", member.id) == name)
            .ok_or_else(
                || match self.witnesses.iter().find(|it| it.is_called(name)) {
                    Some(witness) => Blocker::Witness(witness.title()),
                    None => Blocker::NoSuchMember(name.to_owned()),
                },
            )
    }

    /// The cluster version: the highest that a member reports.
    pub fn cluster_version(&self) -> Option<Version> {
        let answers = self.answers().map(|(_, answer)| answer);
        let from = |answer: &Answer| {
            let stored = answer.status.storage_version.parse().ok();
            let given = answer.versions.as_ref().ok();
            given.and_then(|given| given.cluster).max(stored)
        };
        answers.filter_map(from).max()
    }

    /// Describes each member in one line.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for member in &self.members {
            lines.push(match &member.answer {
                Ok(answer) => format!(
                    "{}: version {}, {}{}, revision {}, applied {}",
                    member.title(),
                    answer
                        .program()
                        .map_or("?".to_owned(), |version| version.to_string()),
                    if answer.status.leader == member.id {
                        "leader"
                    } else {
                        "follower"
                    },
                    if member.learner {
                        " without a vote"
                    } else {
                        ""
                    },
                    answer.header().revision,
                    answer.status.raft_applied_index,
                ),
                Err(why) => format!("{}: {why}", member.title()),
            });
        }
        for (member, answer) in self.answers() {
            if let Err(why) = &answer.versions {
                lines.push(format!(
                    "{} cannot be asked on its peer port: {why}",
                    member.title()
                ));
            }
        }
        lines.extend(self.witnesses.iter().map(|witness| match &witness.error {
            None if witness.links.is_none() => format!(
                "{}: another program in place of the witness",
                witness.title()
            ),
            None => format!(
                "{}: witness; writes have one copy during a step",
                witness.title()
            ),
            Some(why) => format!("{}: witness, does not answer: {why}", witness.title()),
        }));
        if let Some(version) = self.cluster_version() {
            lines.push(format!("the cluster's version is {version}"));
        }
        lines
    }
}
