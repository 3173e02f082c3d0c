//! What an untouched member learns from the member lists of others. They take the place of the introduction that etcd does not send.

use std::collections::BTreeSet;

use ferrite_proto::MemberId;

use crate::answer::Answers;
use crate::history::has_published;

/// The result of the questions of an untouched member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberLists {
    /// The URLs that have answered in the last round, or have called before it.
    asked: BTreeSet<String>,
    /// Whether the list of any member of etcd has shown that the member has published itself.
    shows_publication: bool,
}

impl MemberLists {
    /// Takes the answers of a round, in which the member `own_id` has asked its members and these `callers`.
    ///
    /// A caller that does not answer counts as asked. It may have a new URL, and etcd would admit it too.
    pub(crate) fn note(&mut self, own_id: MemberId, answers: &Answers, callers: &BTreeSet<String>) {
        self.asked.clone_from(callers);
        for (url, answer) in answers {
            if let Some(it) = answer.running() {
                self.asked.insert(url.clone());
                // A member of Ferrite states this in its introduction.
                self.shows_publication |=
                    it.role().is_none() && it.cluster.member(own_id).is_some_and(has_published);
            }
        }
    }

    /// Whether the process with these peer URLs was asked.
    pub fn has_asked(&self, urls: &[String]) -> bool {
        urls.iter().any(|url| self.asked.contains(url))
    }

    /// Whether a member of etcd remembers that this member has run. The log of an untouched bootstrap is then lost.
    pub fn shows_publication(&self) -> bool {
        self.shows_publication
    }
}
