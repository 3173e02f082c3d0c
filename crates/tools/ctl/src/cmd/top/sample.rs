//! Queries all members concurrently: their status, and the latency of a linearizable read. A member that does not
//! respond delays the sample by no more than the time limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ferrite_client::ferritepb::{LoadRequest, LoadResponse};
use ferrite_client::http1::Http1;
use ferrite_client::insight::{ClusterLoad, merge_loads};
use ferrite_client::status_reader::{self, members_with_data};
use ferrite_client::tls::ClientTls;
use ferrite_client::{Client, Code, ServerError, describe, pb};
use ferrite_diagnosis::{Facts, Report, Wait, Witness, page as metrics};
use futures_util::future::join_all;

use super::database::Database;
use super::outside::Outside;
use super::witnesses::Witnesses;
use crate::cmd::printable;
use crate::connect_advice::reason;
use crate::exit::Failure;
use crate::session::Session;

/// Time limit for a sample.
const LIMIT: Duration = Duration::from_secs(2);
/// Time limit for one call. It is shorter than the limit for the sample, so that the call reports why a member does not
/// answer.
const CALL_LIMIT: Duration = Duration::from_millis(1500);

/// The state of all members at one time.
#[derive(Clone, Debug)]
pub struct Sample {
    /// When the sample was taken.
    pub at: Instant,
    /// The same as a Unix time, in seconds.
    pub unix_time: u64,
    /// Members with data, sorted by name.
    pub members: Vec<Member>,
    /// What members wait for, by [`Member::label`].
    pub waits: Vec<(String, Wait)>,
    /// The last known member list.
    pub list: Vec<pb::Member>,
    /// Members without data.
    pub witnesses: Vec<Witness>,
    /// Given endpoints of other clusters than that of the members, with their cluster IDs.
    pub foreign: Vec<(String, u64)>,
}

/// One member.
#[derive(Clone, Debug)]
pub struct Member {
    /// Name of the member; empty if unknown.
    pub name: String,
    /// ID of the member; 0 if unknown.
    pub id: u64,
    /// The endpoint that was queried.
    pub endpoint: String,
    /// The member's response, or why there is none.
    pub answer: Result<Answer, String>,
}

/// The response of one member.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The response to a status request.
    pub status: pb::StatusResponse,
    /// Latency of a linearizable read, or why it failed.
    pub read: Result<Duration, String>,
    /// The current revision of the store.
    pub revision: i64,
    /// The member's metrics, if they are accessible.
    pub metrics: Option<Metrics>,
    /// Who loads the member, or why that is unknown. `None` if it was not asked.
    pub load: Option<Result<LoadResponse, String>>,
}

/// The values taken from `/metrics`.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// Number of gRPC calls that the member has completed.
    pub requests: Option<f64>,
    /// Histogram of WAL sync durations: upper bound in seconds and cumulative count.
    pub syncs: Vec<(f64, f64)>,
    /// Resident memory of the process, in bytes.
    pub resident: Option<f64>,
    /// Damage, scrubs and transfers.
    pub database: Database,
    /// What the member waits for.
    pub waits: Vec<Wait>,
    /// Number of voters that are admitted. Only a member with `--join` tells it.
    pub size: Option<f64>,
    /// The processes outside the membership that the member knows.
    pub outside: Vec<Outside>,
    /// What a diagnosis needs.
    pub report: Option<Report>,
}

impl Member {
    /// What its metrics tell for a diagnosis.
    pub fn report(&self) -> Option<&Report> {
        self.answer.as_ref().ok()?.metrics.as_ref()?.report.as_ref()
    }

    fn cluster_id(&self) -> Option<u64> {
        Some(self.answer.as_ref().ok()?.status.header?.cluster_id)
    }

    /// Its name, or else its endpoint.
    pub fn label(&self) -> String {
        printable(if self.name.is_empty() {
            &self.endpoint
        } else {
            &self.name
        })
    }
}

impl Sample {
    /// Returns the load of all members that tell it, with `rows` rows in each list. `None` if no member does.
    pub fn load(&self, rows: usize) -> Option<ClusterLoad> {
        let load = |member: &Member| {
            let load = member.answer.as_ref().ok()?.load.clone()?.ok()?;
            Some((member.label(), load))
        };
        let loads: Vec<_> = self.members.iter().filter_map(load).collect();
        (!loads.is_empty()).then(|| merge_loads(loads, rows))
    }

    /// The facts for a diagnosis. The view reports waits and the errors of silent members itself, also those of other processes.
    pub fn facts(&self) -> Facts {
        // A spare is in the list, without an ID, if the user has named its endpoint.
        let is_spare = |member| self.waits_of(member).any(Wait::is_spare);
        let members = self.members.iter().filter(|m| m.id != 0 || !is_spare(m));
        let members = members.map(|member| {
            let listed = self.list.iter().find(|it| it.id == member.id);
            let report = member.report().cloned();
            ferrite_diagnosis::Member {
                name: member.label(),
                listed: listed.cloned().unwrap_or_default(),
                status: member.answer.as_ref().ok().map(|it| it.status.clone()),
                report,
                ..Default::default()
            }
        });
        Facts {
            members: members.collect(),
            witnesses: self.witnesses.clone(),
            has_authentication: None,
            unix_time: self.unix_time,
        }
    }

    /// Whether a member has told that it waits.
    pub fn has_wait(&self, member: &Member) -> bool {
        self.waits_of(member).next().is_some()
    }

    /// What a member waits for.
    pub fn waits_of(&self, member: &Member) -> impl Iterator<Item = &Wait> {
        let wanted = member.label();
        self.waits
            .iter()
            .filter(move |(label, _)| *label == wanted)
            .map(|(_, wait)| wait)
    }

    /// Number of voters that are admitted, if a member tells it.
    pub fn size(&self) -> Option<f64> {
        self.metrics_leader_first().find_map(|metrics| metrics.size)
    }

    /// The processes outside the membership.
    pub fn outside(&self) -> Vec<&Outside> {
        Outside::distinct(
            self.metrics_leader_first()
                .flat_map(|metrics| &metrics.outside),
        )
    }

    /// The leader decides who is admitted, so its report has precedence.
    fn metrics_leader_first(&self) -> impl Iterator<Item = &Metrics> {
        let mut answers: Vec<_> = self
            .members
            .iter()
            .filter_map(|member| Some((member.id, member.answer.as_ref().ok()?)))
            .collect();
        answers.sort_by_key(|(id, answer)| answer.status.leader != *id);
        answers
            .into_iter()
            .filter_map(|(_, answer)| answer.metrics.as_ref())
    }

    /// Number of members that responded, and of connected witnesses.
    pub fn answering(&self) -> usize {
        let connected = self
            .witnesses
            .iter()
            .filter(|w| w.is_connected == Some(true) && !w.is_away());
        self.members.iter().filter(|m| m.answer.is_ok()).count() + connected.count()
    }
}

/// Takes samples repeatedly over persistent connections.
pub struct Sampler<'a> {
    session: &'a Session,
    cluster: bool,
    tls: Option<Arc<ClientTls>>,
    clients: BTreeMap<String, Client>,
    known: Vec<(String, u64, String)>,
    list: Vec<pb::Member>,
    witnesses: Witnesses,
    /// The cluster ID of each given endpoint that has answered as a member with data.
    cluster_ids: BTreeMap<String, u64>,
    /// What each member is asked about its load, if anything.
    pub load: Option<LoadRequest>,
}

impl<'a> Sampler<'a> {
    /// Creates a sampler for every member of the cluster, or only for the given endpoints.
    pub fn new(session: &'a Session, cluster: bool) -> Result<Self, Failure> {
        Ok(Self {
            session,
            cluster,
            tls: session.http_tls()?,
            clients: BTreeMap::new(),
            known: Vec::new(),
            list: Vec::new(),
            witnesses: Witnesses::default(),
            cluster_ids: BTreeMap::new(),
            load: None,
        })
    }

    /// Returns the given endpoints without those of witnesses, whose metrics it records.
    async fn given_with_data(&mut self) -> Result<Vec<String>, Failure> {
        let mut given = self.session.members().await?;
        let tls = self.tls.as_deref();
        let unknown = given.iter().filter(|e| !self.cluster_ids.contains_key(*e));
        let pages = unknown.map(async |endpoint| (endpoint, fetch_page(endpoint, tls).await));
        for (endpoint, page) in join_all(pages).await {
            self.witnesses.record(endpoint.clone(), page);
        }
        given.retain(|endpoint| !self.witnesses.has(endpoint));
        Ok(given)
    }

    /// Finds the given endpoints of other clusters. Another address of the same cluster is asked only once.
    async fn foreign(&mut self, given: Vec<String>, members: &[Member]) -> Vec<(String, u64)> {
        let mut foreign = Vec::new();
        let Some(own) = members.iter().find_map(Member::cluster_id) else {
            return foreign;
        };
        let is_single = given.len() == 1;
        for endpoint in given {
            let id = match members.iter().find(|m| m.endpoint.ends_with(&endpoint)) {
                Some(member) => member.cluster_id(),
                None if is_single || self.cluster_ids.get(&endpoint) == Some(&own) => Some(own),
                None => {
                    let id = tokio::time::timeout(LIMIT / 4, self.cluster_id_at(&endpoint)).await;
                    let id = id.ok().flatten();
                    foreign.extend(id.filter(|id| *id != own).map(|id| (endpoint.clone(), id)));
                    id
                }
            };
            self.cluster_ids.extend(id.map(|id| (endpoint, id)));
        }
        foreign
    }

    async fn cluster_id_at(&self, endpoint: &str) -> Option<u64> {
        let only = vec![endpoint.to_owned()];
        let client = self.session.client_for(only, CALL_LIMIT).await.ok()?;
        Some(client.status().await.ok()?.header?.cluster_id)
    }

    /// Returns name, ID and endpoint of the members to query. If the member list is unavailable, returns the last
    /// known one.
    async fn members(&mut self, given: Vec<String>) -> Result<Vec<(String, u64, String)>, Failure> {
        let has_only_witnesses = given.is_empty() && self.witnesses.has_endpoints();
        if self.cluster
            && !has_only_witnesses
            && let Some(client) = self.connect(given.clone()).await?
            && let Ok(list) = client.known_members().await
        {
            self.witnesses.listed = Witness::all_in(&list);
            self.list.clone_from(&list);
            self.known = members_with_data(list)
                .into_iter()
                .map(|m| {
                    let endpoint = m.client_urls.into_iter().next().unwrap_or_default();
                    (m.name, m.id, endpoint)
                })
                .collect();
        }
        if self.known.iter().all(|(_, id, _)| *id == 0) {
            self.known = given
                .into_iter()
                .map(|endpoint| (String::new(), 0, endpoint))
                .collect();
        }
        Ok(self.known.clone())
    }

    /// Returns a client, or `None` if the login fails because all these members wait.
    async fn connect(&self, endpoints: Vec<String>) -> Result<Option<Client>, Failure> {
        let failure = match self.session.client_for(endpoints.clone(), CALL_LIMIT).await {
            Ok(client) => return Ok(Some(client)),
            Err(failure) => failure,
        };
        for endpoint in &endpoints {
            let page = fetch_page(endpoint, self.tls.as_deref())
                .await
                .unwrap_or_default();
            // A member that serves has answered the login, and so has counted it.
            let serves =
                metrics::sum(&page, "grpc_server_handled_total").is_some_and(|calls| calls > 0.0);
            if serves || Wait::all_on(&page).is_empty() {
                return Err(failure);
            }
        }
        Ok(None)
    }

    /// Collects the waits of all members. Those that have not answered are asked for their metrics.
    async fn waits(&self, members: &[Member]) -> Result<Vec<(String, Wait)>, Failure> {
        let (mut waits, mut silent) = (Vec::new(), BTreeMap::new());
        for member in members {
            match &member.answer {
                Ok(answer) => {
                    let own = answer.metrics.iter().flat_map(|metrics| &metrics.waits);
                    waits.extend(own.map(|wait| (member.label(), wait.clone())));
                }
                Err(_) => silent.extend([(member.endpoint.clone(), member.label())]),
            }
        }
        // The cluster knows no endpoint of a member that has not published itself. The user may have named it.
        if silent.remove("").is_some() {
            let mut given = self.session.members().await?;
            given.retain(|given| {
                !self.witnesses.has(given)
                    && members
                        .iter()
                        .all(|member| !member.endpoint.ends_with(given))
            });
            silent.extend(given.into_iter().map(|given| (given.clone(), given)));
        }
        let pages = silent.keys().map(|at| fetch_page(at, self.tls.as_deref()));
        for (label, page) in silent.values().zip(join_all(pages).await) {
            let own = page.iter().flat_map(|page| Wait::all_on(page));
            waits.extend(own.map(|wait| (label.clone(), wait)));
        }
        waits.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(waits)
    }

    /// Queries one member. Its read and its metrics do not wait for the status of other members.
    async fn ask(&self, endpoint: &str) -> Result<Answer, String> {
        let client = self.clients.get(endpoint).ok_or("it has not started yet")?;
        let status = fetch_status(client, self.tls.as_deref());
        let both = async { tokio::join!(status, fetch_load(client, self.load)) };
        match tokio::time::timeout(LIMIT, both).await {
            Ok((answer, load)) => Ok(Answer { load, ..answer? }),
            Err(_) => Err(format!("no answer within {} s", LIMIT.as_secs())),
        }
    }

    /// Takes one sample.
    pub async fn sample(&mut self) -> Result<Sample, Failure> {
        let given = self.given_with_data().await?;
        let members = self.members(given.clone()).await?;
        for (_, _, endpoint) in &members {
            if !endpoint.is_empty()
                && !self.clients.contains_key(endpoint)
                && let Some(client) = self.connect(vec![endpoint.clone()]).await?
            {
                self.clients.insert(endpoint.clone(), client);
            }
        }
        self.witnesses.ask_listed(self.tls.as_deref()).await;
        let at = Instant::now();
        let seen = join_all(members.into_iter().map(async |(name, id, endpoint)| {
            let answer = self.ask(&endpoint).await;
            let header = answer.as_ref().ok().and_then(|it| it.status.header);
            Member {
                name,
                id: header.map_or(id, |header| header.member_id),
                endpoint,
                answer,
            }
        }))
        .await;
        let unix_time = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        let mut waits = self.waits(&seen).await?;
        let reports: Vec<_> = seen
            .iter()
            .filter_map(|m| Some((m.label(), m.report()?)))
            .collect();
        Ok(Sample {
            at,
            unix_time,
            list: self.list.clone(),
            witnesses: self.witnesses.observe(&reports, &mut waits),
            foreign: self.foreign(given, &seen).await,
            waits,
            members: seen,
        })
    }
}

async fn fetch_page(endpoint: &str, tls: Option<&ClientTls>) -> Option<String> {
    let timeout = LIMIT / 4;
    let page = ferrite_client::metrics::page(Http1 { tls, timeout }, endpoint);
    page.await.ok()
}

async fn fetch_load(
    client: &Client,
    request: Option<LoadRequest>,
) -> Option<Result<LoadResponse, String>> {
    let answer = client.insight().load(request?).await;
    Some(
        answer
            .map(tonic::Response::into_inner)
            .map_err(|status| match status.code() {
                Code::Unimplemented => "etcd and proxies do not tell it".to_owned(),
                _ if ServerError::PermissionDenied.is(&status) => {
                    "it needs the role root".to_owned()
                }
                _ => reason(&status),
            }),
    )
}

async fn fetch_status(client: &Client, tls: Option<&ClientTls>) -> Result<Answer, String> {
    let reading = status_reader::read(client.clone(), None).await;
    let status = reading.status.map_err(|s| reason(&s))?;
    let begun = Instant::now();
    // Without a quorum the read times out. The member's status is still valid.
    let read = tokio::time::timeout(LIMIT * 2 / 3, client.read_health()).await;
    let took = begun.elapsed();
    let mut revision = status.header.as_ref().map_or(0, |h| h.revision);
    let read = match read {
        Ok(Ok(newer)) => {
            revision = newer.unwrap_or(revision);
            Ok(took)
        }
        Ok(Err(status)) => Err(describe(&status)),
        Err(_) => Err("no quorum".to_owned()),
    };
    let page = fetch_page(&reading.endpoint, tls).await;
    let metrics = page.map(|page| Metrics {
        requests: metrics::sum(&page, "grpc_server_handled_total"),
        syncs: metrics::histogram(&page, "etcd_disk_wal_fsync_duration_seconds"),
        resident: metrics::sum(&page, "process_resident_memory_bytes"),
        database: Database::from_page(&page),
        waits: Wait::all_on(&page),
        size: metrics::sum(&page, "ferrite_cluster_size").filter(|size| *size > 0.0),
        outside: Outside::all_on(&page),
        report: Report::on(&page),
    });
    Ok(Answer {
        status,
        read,
        revision,
        metrics,
        load: None,
    })
}
