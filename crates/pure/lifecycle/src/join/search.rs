//! Which URLs a member asks in one round, and which answers count.
//!
//! Addresses are reused, so the URL of a dead member may lead to another cluster. An answer counts without a condition only if
//! `--join` leads to it: the flag of this member, the same flag of a caller, or that of a starting member which was found so.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_membership::ClusterId;

use super::replacement::announces;
use crate::answer::{Answer, Answers, Joiner, Starting};
use crate::succession::{same_urls, urls_of};

/// Most URLs in one round. An answer can name any number.
const URLS_MAX: usize = 128;

/// Which answer counts at a URL. A smaller value allows more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Any answer.
    Any,
    /// This cluster lists the URL. The answer of one of its members counts, also after a recovery.
    Member(ClusterId),
    /// Only that of a process with the data of this cluster.
    Cluster(ClusterId),
    /// Only that of a member whose cluster lists this one's URLs. That may be a cluster in which this member has lost its disk, or
    /// an earlier owner of the address. So the answer shows only that there is data: it prevents a bootstrap, and leads into no cluster.
    Listing,
}

/// What a question says about its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Greeting {
    /// Nothing.
    None,
    /// Its URLs, so that a running member can ask back.
    Urls,
    /// Its URLs and the digest of its `--join`, so that a starting member with the same flag asks back too.
    Flag,
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct Found {
    /// The answers that count.
    pub answers: Answers,
    /// The URLs to which `--join` has led, that of a caller included. Hearsay is not among them.
    pub(crate) led_to: BTreeSet<String>,
}

impl From<Answers> for Found {
    fn from(answers: Answers) -> Found {
        Found {
            answers,
            ..Found::default()
        }
    }
}

/// One round of questions.
#[derive(Debug, Default)]
pub struct Search {
    own_urls: Vec<String>,
    /// The number of this process.
    run: u64,
    /// The search ends at the first sign that this cluster was replaced, at one of these URLs.
    unless_recovered: Option<(ClusterId, Vec<String>)>,
    scopes: BTreeMap<String, Scope>,
    greetings: BTreeMap<String, Greeting>,
    led_to: BTreeSet<String>,
    unasked: Vec<String>,
    answers: Answers,
}

impl Search {
    /// Begins for the process with these URLs and this number, with the members that have called it.
    pub(crate) fn new(
        own_urls: &[String],
        run: u64,
        callers: BTreeSet<String>,
        scope: Scope,
    ) -> Search {
        let mut search = Search {
            own_urls: own_urls.to_vec(),
            run,
            led_to: callers.clone(),
            ..Search::default()
        };
        search.add(callers, scope);
        search
    }

    /// Lets the first sign that this cluster was replaced end the search, if it is at one of these URLs.
    pub(crate) fn end_at_recovery(&mut self, cluster_id: ClusterId, listed: Vec<String>) {
        self.unless_recovered = Some((cluster_id, listed));
    }

    /// Adds addresses of `--join`.
    pub fn add_seeds(&mut self, urls: Vec<String>) {
        self.greet(&urls, Greeting::Flag);
        self.led_to.extend(urls.iter().cloned());
        self.add(urls, Scope::Any);
    }

    pub(crate) fn greet(&mut self, urls: &[String], greeting: Greeting) {
        self.greetings
            .extend(urls.iter().map(|url| (url.clone(), greeting)));
    }

    /// Adds URLs to ask.
    pub(crate) fn add(&mut self, urls: impl IntoIterator<Item = String>, scope: Scope) {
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
    pub fn next_question(&mut self) -> Option<(String, Greeting)> {
        let url = self.unasked.pop()?;
        let greeting = self.greetings.get(&url).copied();
        Some((url, greeting.unwrap_or(Greeting::None)))
    }

    /// Records the answer at an address of `--join`.
    pub fn record_seed(&mut self, url: String, answer: Answer) {
        self.scopes.insert(url.clone(), Scope::Any);
        self.led_to.insert(url.clone());
        self.record(url, answer);
    }

    /// Records an answer, and adds the URLs that it names.
    pub fn record(&mut self, url: String, answer: Answer) {
        if let Some(it) = answer
            .joiner()
            .filter(|it| same_urls(&it.peer_urls, &self.own_urls))
        {
            if it.run != self.run {
                let reason = format!(
                    "the member {:?} there advertises {} too; set --initial-advertise-peer-urls to an address of each machine's own",
                    it.name,
                    it.peer_urls.join(",")
                );
                self.answers.insert(url, Answer::Silent(reason));
            }
            return;
        }
        if self.counts(&url, &answer) && self.scopes.get(&url) != Some(&Scope::Listing) {
            let inherited = self.scopes.get(&url).copied().unwrap_or(Scope::Any);
            let scope = answer.cluster_id().map_or(inherited, Scope::Cluster);
            if let Some(joiner) = answer.joiner() {
                self.add(joiner.peer_urls.iter().chain(&joiner.sees).cloned(), scope);
            }
            if let Some(running) = answer.running() {
                self.add(urls_of(running.cluster.members.values()), scope);
            }
        }
        self.answers.insert(url, answer);
    }

    fn counts(&self, url: &str, answer: &Answer) -> bool {
        match self.scopes.get(url) {
            Some(Scope::Member(id)) if answer.is_recovered_from(*id) => true,
            Some(Scope::Member(id) | Scope::Cluster(id)) => {
                let held = answer.holding().map(|it| it.identity.cluster_id);
                answer.cluster_id().or(held) == Some(*id)
            }
            Some(Scope::Listing) => answer.running().is_some_and(|it| it.knows(&self.own_urls)),
            scope => scope.is_some(),
        }
    }

    /// Whether the open questions do not matter.
    pub fn is_decided(&self) -> bool {
        self.unless_recovered.as_ref().is_some_and(|(id, listed)| {
            listed
                .iter()
                .filter_map(|url| self.answers.get(url))
                .any(|it| announces(it, *id, listed))
        })
    }

    /// Returns the answers.
    pub fn finish(mut self) -> Found {
        let mut answers = std::mem::take(&mut self.answers);
        for (url, answer) in &mut answers {
            if !matches!(answer, Answer::Silent(_)) && !self.counts(url, answer) {
                *answer = Answer::Silent("no member of the cluster runs there".into());
            } else if answer.running().is_some() && self.scopes.get(url) == Some(&Scope::Listing) {
                *answer = Answer::Starting(Starting::default());
            }
        }
        let mut led_to = BTreeSet::new();
        for answer in self.led_to.iter().filter_map(|url| answers.get(url)) {
            let members = answer
                .running()
                .into_iter()
                .flat_map(|it| it.cluster.members.values());
            led_to.extend(urls_of(members));
            led_to.extend(
                answer
                    .joiner()
                    .into_iter()
                    .flat_map(|it| it.peer_urls.clone()),
            );
        }
        Found { answers, led_to }
    }
}

/// The members with `--join` that have answered at a URL which they advertise, each with that URL.
pub fn joiners(answers: &Answers) -> impl Iterator<Item = (&String, &Joiner)> {
    let stated = answers
        .iter()
        .filter_map(|(url, answer)| Some((url, answer.joiner()?)));
    stated.filter(|(url, joiner)| joiner.peer_urls.contains(url))
}
