//! The addresses that a process asks beside those of `--join` and of its members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::join::search::{Found, Scope, Search, joiners};

/// Most URLs of callers that are remembered. A request can name any URL.
const CALLERS_MAX: usize = 32;
/// Election timeouts, each of at most a second, after which an address is forgotten unless `--join` has led to it again. A spare
/// must know its cluster for longer than the voter at its only address takes to count as dead.
const FORGOTTEN_AFTER: u32 = 50;

#[derive(Debug, Clone, Default)]
pub(super) struct Contacts {
    /// The processes that have called since the last search began.
    pub(super) callers: BTreeSet<String>,
    /// The URL of the last caller with another `--join`.
    pub(super) other_caller: Option<String>,
    /// The URLs that this process names to others.
    pub(super) sees: Vec<String>,
    /// When `--join` has last led to each address.
    known: BTreeMap<String, Duration>,
    /// The URLs of the last search.
    asked: BTreeSet<String>,
}

impl Contacts {
    /// Notes the comma-separated peer URLs of a caller.
    pub(super) fn note_caller(&mut self, urls: &str) {
        let room = CALLERS_MAX.saturating_sub(self.callers.len());
        self.callers
            .extend(urls.split(',').take(room).map(str::to_owned));
    }

    /// Whether a process has called which the last search has not asked.
    pub(super) fn has_news(&self) -> bool {
        !self.callers.is_subset(&self.asked)
    }

    /// The URLs that the last search has asked. Until [`Self::note`], these are the callers from before that search.
    pub(super) fn asked(&self) -> &BTreeSet<String> {
        &self.asked
    }

    pub(super) fn search(&mut self, own_urls: &[String], run: u64, scope: Scope) -> Search {
        self.asked.clone_from(&self.callers);
        let mut search = Search::new(own_urls, run, std::mem::take(&mut self.callers), scope);
        search.add(self.known.keys().cloned(), scope);
        search
    }

    /// Takes the result of a search. Only addresses that `is_shared` allows are named to others.
    pub(super) fn note(
        &mut self,
        found: &Found,
        now: Duration,
        timeout: Duration,
        is_shared: impl Fn(&String) -> bool,
    ) {
        let answered: BTreeSet<&String> = joiners(&found.answers).map(|(url, _)| url).collect();
        self.asked.extend(answered.iter().copied().cloned());
        self.known
            .extend(found.led_to.iter().map(|url| (url.clone(), now)));
        self.known.retain(|url, at| {
            answered.contains(url) && now.saturating_sub(*at) < timeout * FORGOTTEN_AFTER
        });
        self.sees = self
            .known
            .keys()
            .filter(|url| is_shared(url))
            .cloned()
            .collect();
    }
}
