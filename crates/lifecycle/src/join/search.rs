//! Which URLs a member asks in one round, and which answers count.
//!
//! Addresses are reused, so the URL of a dead member may lead to another cluster. An answer counts without a condition only if
//! `--join` leads to it: the flag of this member, the same flag of a caller, or that of a starting member which was found so.

use std::collections::BTreeMap;

use ferrite_membership::Cluster;

use crate::answer::{Answer, Answers, Joiner, Starting};
use crate::succession::{real_urls, same_urls};

/// Most URLs in one round. An answer can name any number.
const URLS_MAX: usize = 128;

/// Which answer counts at a URL. A smaller value allows more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Any answer. The question names the URLs of its sender, so that the receiver can ask back.
    Any,
    /// This cluster lists the URL. The answer of one of its members counts, also after a recovery.
    Member(u64),
    /// Only that of a member of this cluster.
    Cluster(u64),
    /// Only that of a member whose cluster lists this one's URLs. That may be a cluster in which this member has lost its disk, or
    /// an earlier owner of the address. So the answer shows only that there is data: it prevents a bootstrap, and leads into no cluster.
    Listing,
}

/// One round of questions.
#[derive(Debug)]
pub struct Search {
    own_urls: Vec<String>,
    /// The search ends at the first sign that this cluster was replaced.
    unless_recovered: Option<u64>,
    scopes: BTreeMap<String, Scope>,
    unasked: Vec<String>,
    answers: Answers,
}

impl Search {
    /// Begins with the members that `own` has seen, and those that have called it.
    pub fn new(own: &Joiner, callers: Vec<String>) -> Search {
        let mut search = Search {
            unless_recovered: None,
            own_urls: own.peer_urls.clone(),
            scopes: BTreeMap::new(),
            unasked: Vec::new(),
            answers: Answers::new(),
        };
        let scope = own
            .identity
            .map_or(Scope::Any, |it| Scope::Cluster(it.cluster_id));
        search.add(own.sees.iter().cloned().chain(callers), scope);
        search
    }

    /// Adds the members of the own cluster. With `ends_early`, the first sign that it was replaced ends the search.
    pub fn add_members(&mut self, own: &Cluster, ends_early: bool) {
        self.unless_recovered = ends_early.then_some(own.id);
        self.add(
            own.members.values().flat_map(real_urls),
            Scope::Member(own.id),
        );
    }

    /// Adds URLs to ask.
    pub fn add(&mut self, urls: impl IntoIterator<Item = String>, scope: Scope) {
        for url in urls {
            if let Some(known) = self.scopes.get_mut(&url) {
                *known = scope.min(*known);
            } else if self.scopes.len() < URLS_MAX && !self.own_urls.contains(&url) {
                self.scopes.insert(url.clone(), scope);
                self.unasked.push(url);
            }
        }
    }

    /// Returns a URL that has not been asked.
    pub fn next_question(&mut self) -> Option<(String, Scope)> {
        let url = self.unasked.pop()?;
        let scope = *self.scopes.get(&url)?;
        Some((url, scope))
    }

    /// Records the answer at an address of `--join`.
    pub fn record_seed(&mut self, url: String, answer: Answer) {
        self.scopes.insert(url.clone(), Scope::Any);
        self.record(url, answer);
    }

    /// Records an answer, and adds the URLs that it names.
    pub fn record(&mut self, url: String, answer: Answer) {
        if answer
            .joiner()
            .is_some_and(|it| same_urls(&it.peer_urls, &self.own_urls))
        {
            return;
        }
        if self.counts(&url, &answer) && self.scopes.get(&url) != Some(&Scope::Listing) {
            let scope = answer.cluster_id().map_or(Scope::Any, Scope::Cluster);
            if let Some(joiner) = answer.joiner() {
                self.add(joiner.peer_urls.iter().chain(&joiner.sees).cloned(), scope);
            }
            if let Some(running) = answer.running() {
                self.add(running.cluster.members.values().flat_map(real_urls), scope);
            }
        }
        self.answers.insert(url, answer);
    }

    fn counts(&self, url: &str, answer: &Answer) -> bool {
        match self.scopes.get(url) {
            Some(Scope::Member(id)) if answer.is_recovered_from(*id) => true,
            Some(Scope::Member(id) | Scope::Cluster(id)) => answer.cluster_id() == Some(*id),
            Some(Scope::Listing) => answer.running().is_some_and(|it| it.knows(&self.own_urls)),
            scope => scope.is_some(),
        }
    }

    /// Whether the open questions do not matter.
    pub fn is_decided(&self) -> bool {
        self.unless_recovered.is_some_and(|id| {
            self.answers
                .iter()
                .any(|(url, it)| it.is_recovered_from(id) && self.counts(url, it))
        })
    }

    /// Returns the answers.
    pub fn finish(mut self) -> Answers {
        let mut answers = std::mem::take(&mut self.answers);
        for (url, answer) in &mut answers {
            if !matches!(answer, Answer::Silent(_)) && !self.counts(url, answer) {
                *answer = Answer::Silent("no member of the cluster runs there".into());
            } else if answer.running().is_some() && self.scopes.get(url) == Some(&Scope::Listing) {
                *answer = Answer::Starting(Starting::default());
            }
        }
        answers
    }
}

/// The members with `--join` that have answered at a URL which they advertise, each with that URL.
pub fn joiners(answers: &Answers) -> impl Iterator<Item = (&String, &Joiner)> {
    let stated = answers
        .iter()
        .filter_map(|(url, answer)| Some((url, answer.joiner()?)));
    stated.filter(|(url, joiner)| joiner.peer_urls.contains(url))
}
