//! Chooses the one endpoint from which a run reads. The endpoints may lead to two clusters, and a copy of the cluster has its ID and
//! its past. So the run moves only to an endpoint that has [proved](origin::is_same_cluster) to lead to the same cluster.
//!
//! Only [`Source::begin`] takes a cluster without that proof, so a session never reads from two clusters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ferrite_client::{Client, Status};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::origin::{self, Answer};
use super::query::Current;
use super::{mixed, status};
use crate::error::Error;
use crate::state::State;

/// Time after which the next endpoint is asked too.
const NEXT_ENDPOINT_DELAY: Duration = Duration::from_millis(200);
/// Time for which the start of a session waits for the other endpoints. One that is down must not hold up the backup.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The endpoints of a run.
pub struct Source {
    /// Each has its own connection and its own token.
    endpoints: Vec<(String, Client)>,
    known: Mutex<Known>,
    /// What is known about the clusters behind one address.
    pub checks: Arc<mixed::Checks>,
    /// Signals that an endpoint of the cluster leads to another one. The watch may still be there.
    pub endpoint_moved: Notify,
    status: Arc<status::Status>,
}

/// Endpoints are named by their positions.
#[derive(Clone, Default)]
struct Known {
    /// Whether an endpoint led to the cluster of the backup when it was last compared.
    is_own: BTreeMap<usize, bool>,
    chosen: Option<usize>,
    /// The chosen endpoint has failed, so the others are asked first.
    has_failed: bool,
    /// The cluster was taken without a proof that it is the one of the last series, and has no series so far.
    is_new: bool,
    /// Why the cluster is known to be another one than that of the last series.
    replacement: Option<String>,
    /// Whether any endpoint is [indirect](Answer::is_indirect).
    has_indirect: bool,
    /// The last answer of the cluster.
    last: Option<Answer>,
}

impl Known {
    fn with(&self, is_own: bool) -> Vec<usize> {
        let matching = self.is_own.iter().filter(|it| *it.1 == is_own);
        matching.map(|it| *it.0).collect()
    }

    fn is_continued_by(&self, answer: &Answer) -> bool {
        self.last
            .as_ref()
            .is_none_or(|last| answer.replaces(last).is_none())
    }

    fn choose(&mut self, at: usize, answer: &Answer) {
        (self.chosen, self.last, self.has_failed) = (Some(at), Some(answer.clone()), false);
        self.has_indirect |= answer.is_indirect;
    }
}

impl Source {
    /// Takes the endpoints and the credentials of a client.
    pub fn new(client: &Client, status: Arc<status::Status>) -> Self {
        let names = client.channel().config().endpoints.iter();
        let endpoints =
            Vec::from_iter(names.filter_map(|it| Some((it.clone(), client.at(it).ok()?))));
        endpoints.iter().for_each(|it| forget_token(&it.1));
        Source {
            endpoints,
            known: Mutex::default(),
            checks: Arc::default(),
            endpoint_moved: Notify::new(),
            status,
        }
    }

    /// Replaces what this run knows by what the last one has stored.
    pub fn recall(&self, state: &State) {
        let names = self.endpoints.iter().map(|it| &it.0).enumerate();
        let is_own = names
            .filter_map(|(at, name)| Some((at, state.is_own_endpoint(name)?)))
            .collect();
        let now = Current {
            revision: state.revision,
            cluster_id: state.cluster_id,
            raft_term: state.raft_term,
        };
        let last = (now.cluster_id != 0).then_some(Answer {
            now,
            members: state.members.iter().copied().collect(),
            is_indirect: false,
            missing_lease: None,
        });
        let is_listed = |name| self.endpoints.iter().any(|it| &it.0 == name);
        *self.known.lock() = Known {
            is_own,
            last,
            has_indirect: !state.leases.is_empty() && state.endpoints.keys().any(is_listed),
            ..Known::default()
        };
        self.checks.recall(state);
        self.record([]);
    }

    /// Writes what this run knows into a state.
    pub fn describe(&self, state: &mut State) {
        let Known { is_own, last, .. } = self.known.lock().clone();
        state.members = last.into_iter().flat_map(|it| it.members).collect();
        state.endpoints = is_own
            .into_iter()
            .map(|(at, it)| (self.endpoints[at].0.clone(), it))
            .collect();
        state.conflict = None;
        self.checks.describe(state);
    }

    /// The client of the last choice.
    pub fn client(&self) -> &Client {
        &self.endpoints[self.known.lock().chosen.unwrap_or(0)].1
    }

    /// Makes the next choice prefer another endpoint.
    pub fn note_failure(&self) {
        self.known.lock().has_failed = true;
    }

    /// Whether more than half of the endpoints have led to the cluster.
    pub fn is_confirmed(&self) -> bool {
        self.known.lock().with(true).len() * 2 > self.endpoints.len()
    }

    /// Whether nothing proves that the cluster is the one of the last series.
    pub fn is_new(&self) -> bool {
        self.known.lock().is_new
    }

    /// Why the cluster is known to be another one than that of the last series.
    pub fn replacement(&self) -> Option<String> {
        self.known.lock().replacement.clone()
    }

    /// Whether the chosen endpoint is a proxy, which lists no members.
    pub fn is_proxy(&self) -> bool {
        (self.known.lock().last.as_ref()).is_some_and(|it| it.members.is_empty())
    }

    /// Checks the chosen endpoint before a session. After an interruption, the cluster need not be the earlier one.
    ///
    /// # Errors
    /// As for [`mixed::Checks::check`].
    pub async fn check_at_start(
        &self,
        is_interrupted: bool,
        interval: Duration,
    ) -> Result<(), Error> {
        let (client, is_indirect) = (self.client(), self.known.lock().has_indirect);
        if is_interrupted || self.replacement().is_some() {
            self.checks.release(client).await;
        } else if !is_indirect {
            self.checks.forget();
        }
        match (is_indirect, is_interrupted) {
            (true, _) => self.checks.renew(client, interval).await,
            (false, true) => self.checks.check(client, None).await,
            (false, false) => Ok(()),
        }
    }

    /// Runs a check at each interval, if any endpoint is indirect. Returns the reason when the session must end.
    async fn check_regularly(self: Arc<Self>, interval: Duration) -> String {
        loop {
            tokio::time::sleep(interval).await;
            if self.known.lock().has_indirect
                && let Err(error @ Error::MixedEndpoint(_)) =
                    self.checks.renew(self.client(), interval).await
            {
                return error.to_string();
            }
        }
    }

    /// Records that the cluster has its series.
    pub fn note_series(&self) {
        let mut known = self.known.lock();
        (known.is_new, known.replacement) = (false, None);
    }

    /// Chooses the cluster of a session. It takes a restored or forced cluster only if no known endpoint leads to the earlier one.
    ///
    /// # Errors
    /// No known endpoint answers, or nothing shows which of two clusters is meant.
    pub async fn begin(&self) -> Result<(&Client, Current), Error> {
        let known = self.known.lock().clone();
        self.known.lock().is_new |= known.with(true).is_empty();
        let candidates = self.candidates(&known);
        let (at, answer) = self.first_answer(&known, &candidates).await?;
        let replacement = known.last.as_ref().and_then(|last| answer.replaces(last));
        if replacement.is_some() {
            // The other endpoints were seen in the earlier cluster.
            (self.known.lock().is_own).retain(|it, is_own| *it == at || !*is_own);
        }
        self.compare_candidates(&known, &candidates, at, &answer)
            .await?;
        let mut latest = self.known.lock();
        let foreign = (latest.with(true).into_iter())
            .find(|it| known.is_own.get(it) == Some(&false))
            .map(|it| format!("{} has led to one of two clusters", self.endpoints[it].0));
        latest.replacement = known.replacement.or(replacement).or(foreign);
        latest.choose(at, &answer);
        Ok((&self.endpoints[at].1, answer.now))
    }

    /// Returns a client of the session's cluster, and the cluster's state. It keeps the last choice while that endpoint answers.
    ///
    /// # Errors
    /// No endpoint of the cluster answers. With [`Error::ClusterReplaced`], the session must end.
    pub async fn choose(&self) -> Result<(&Client, Current), Error> {
        let (at, answer) = self.choose_endpoint().await?;
        Ok((&self.endpoints[at].1, answer.now))
    }

    async fn choose_endpoint(&self) -> Result<(usize, Answer), Error> {
        let known = self.known.lock().clone();
        let (at, answer) = self.first_answer(&known, &self.candidates(&known)).await?;
        if let Some(reason) = known.last.and_then(|last| answer.replaces(&last)) {
            return Err(Error::ClusterReplaced(reason));
        }
        self.known.lock().choose(at, &answer);
        Ok((at, answer))
    }

    /// The endpoints to ask, in their order.
    fn candidates(&self, known: &Known) -> Vec<usize> {
        let mut candidates = known.with(true);
        if candidates.is_empty() {
            candidates.extend(0..self.endpoints.len());
        }
        if let Some(position) = candidates.iter().position(|it| Some(*it) == known.chosen) {
            candidates.rotate_left(position + usize::from(known.has_failed));
        }
        candidates
    }

    /// Returns the first answer that continues the cluster, or else the first other one.
    async fn first_answer(
        &self,
        known: &Known,
        candidates: &[usize],
    ) -> Result<(usize, Answer), Error> {
        let mut questions = JoinSet::new();
        for (position, &at) in (0..).zip(candidates) {
            let (client, checks) = (self.endpoints[at].1.clone(), Arc::clone(&self.checks));
            questions.spawn(async move {
                tokio::time::sleep(NEXT_ENDPOINT_DELAY * position).await;
                Ok((at, ask(&client, &checks).await?))
            });
        }
        let (mut changed, mut failure) = (None, Status::unavailable("there is no endpoint"));
        while let Some(Ok(answer)) = questions.join_next().await {
            match answer {
                Ok(answer) if known.is_continued_by(&answer.1) => return Ok(answer),
                Ok(answer) => changed = changed.or(Some(answer)),
                Err(status) => failure = status,
            }
        }
        let unasked = (0..self.endpoints.len()).find(|it| !candidates.contains(it));
        changed.ok_or_else(|| match unasked {
            Some(at) => {
                Error::UnprovedEndpoint(Box::new(failure.into()), self.endpoints[at].0.clone())
            }
            None => failure.into(),
        })
    }

    /// At the start of a session, a run cannot know which of two clusters has left the other. It takes neither until most endpoints agree,
    /// and none disagrees.
    async fn compare_candidates(
        &self,
        known: &Known,
        candidates: &[usize],
        first: usize,
        reference: &Answer,
    ) -> Result<(), Error> {
        let is_undecided = !known.is_own.is_empty() && known.with(true).is_empty();
        let mut comparisons = JoinSet::new();
        for &at in candidates.iter().filter(|it| **it != first) {
            let [one, other] = [first, at].map(|it| self.endpoints[it].1.clone());
            let (reference, checks) = (reference.clone(), Arc::clone(&self.checks));
            comparisons.spawn(async move {
                let answer = tokio::time::timeout(FIRST_ANSWER_TIMEOUT, ask(&other, &checks))
                    .await
                    .ok()?
                    .ok()?;
                let is_same = origin::is_same_cluster((&one, &reference), (&other, &answer))
                    .await
                    .ok()?;
                Some((at, is_same, answer))
            });
        }
        let mut verdicts = BTreeMap::from([(first, true)]);
        for (at, is_same, answer) in comparisons.join_all().await.into_iter().flatten() {
            if !is_same && known.is_continued_by(&answer) == known.is_continued_by(reference) {
                self.record(candidates.iter().map(|it| (*it, false)));
                return Err(self.two_clusters(first, at));
            }
            self.known.lock().has_indirect |= answer.is_indirect;
            verdicts.insert(at, is_same);
        }
        if is_undecided
            && verdicts.values().filter(|it| **it).count() * 2 <= candidates.len()
            && let Some(at) = candidates.iter().find(|it| verdicts.get(it) != Some(&true))
        {
            return Err(self.two_clusters(first, *at));
        }
        if is_undecided {
            self.known.lock().is_own.clear();
        }
        self.record(verdicts);
        Ok(())
    }

    /// Compares each endpoint with the chosen one, and again when either has been silent or has another term. A member that leaves
    /// its cluster for a new one begins a term there. Returns the reason when the cluster was replaced.
    pub async fn compare_regularly(self: &Arc<Self>, interval: Duration) -> String {
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(self).check_regularly(interval));
        for at in 0..self.endpoints.len() {
            let (source, mut compared) = (Arc::clone(self), None);
            tasks.spawn(async move {
                loop {
                    tokio::time::sleep(interval).await;
                    let earlier = compared.take();
                    match source.choose_endpoint().await {
                        Ok(chosen) => compared = source.compare(at, chosen, earlier).await,
                        Err(Error::ClusterReplaced(reason)) => return reason,
                        Err(_) => {}
                    }
                }
            });
        }
        match tasks.join_next().await {
            Some(Ok(reason)) => reason,
            _ => std::future::pending().await,
        }
    }

    /// Returns the cluster IDs and terms of both endpoints, if they were compared with these.
    async fn compare(
        &self,
        at: usize,
        (chosen, reference): (usize, Answer),
        compared: Option<[(u64, u64); 2]>,
    ) -> Option<[(u64, u64); 2]> {
        let [one, other] = [chosen, at].map(|it| &self.endpoints[it].1);
        let answer = ask(other, &self.checks).await.ok()?;
        self.known.lock().has_indirect |= answer.is_indirect;
        let terms = Some([reference.now, answer.now].map(|it| (it.cluster_id, it.raft_term)));
        let is_proved = terms == compared && self.known.lock().is_own.get(&at) == Some(&true);
        if answer.missing_lease.is_some() && chosen != at {
            self.record([(at, false)]);
        } else if !is_proved && chosen != at {
            let is_same = origin::is_same_cluster((one, &reference), (other, &answer))
                .await
                .ok()?;
            self.record([(at, is_same)]);
        }
        terms
    }

    fn record(&self, verdicts: impl IntoIterator<Item = (usize, bool)>) {
        let mut known = self.known.lock();
        for (at, is_own) in verdicts {
            if known.is_own.insert(at, is_own) == Some(true) && !is_own {
                self.endpoint_moved.notify_one();
            }
        }
        let own = known.with(true).first().copied();
        let pair = own.zip(known.with(false).first().copied());
        (self.status).two_clusters(pair.map(|(own, other)| {
            format!(
                "{}. The run saves the cluster of the first one",
                self.two_clusters(own, other)
            )
        }));
    }

    fn two_clusters(&self, one: usize, other: usize) -> Error {
        Error::TwoClusters(
            self.endpoints[one].0.clone(),
            self.endpoints[other].0.clone(),
        )
    }
}

async fn ask(client: &Client, checks: &mixed::Checks) -> Result<Answer, Status> {
    let mut answer = Answer::of(client)
        .await
        .inspect_err(|_| forget_token(client))?;
    match checks.find_kept_lease(client).await {
        Err(Error::ClusterReplaced(reason)) => answer.missing_lease = Some(reason),
        found => found.map_err(|error| Status::unavailable(error.to_string()))?,
    }
    Ok(answer)
}

/// etcd does not answer a call whose token is from a cluster with a longer log. Without a token, the client logs in again.
fn forget_token(client: &Client) {
    let channel = client.channel();
    let configured = channel.config().token.as_ref();
    channel.set_token(configured.map(|token| token.expose().to_owned()));
}
