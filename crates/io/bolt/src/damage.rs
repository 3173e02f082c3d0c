//! The damaged pages that reads have met, and the substitutes of damaged leaves.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::page::Page;

/// Most pages that are remembered; their records take about 10 MiB. Further ones are found again after a repair.
const PAGES_MAX: usize = 1 << 16;

/// A page that could not be read as it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The page's number.
    pub page: u64,
    /// What is wrong with it.
    pub reason: String,
}

/// A leaf in memory that stands for a damaged one in the file.
pub(crate) struct Substitute {
    pub page: Arc<Page>,
    /// The checksum of the leaf's first page. A commit with another one has reused that page.
    pub checksum: u32,
}

/// What is known about the damage of one file.
#[derive(Default)]
pub(crate) struct KnownDamage {
    /// By page: the newest commit in which it was damaged, and what is wrong with it.
    pub pages: BTreeMap<u64, (u64, String)>,
    /// By the first page of the leaf.
    pub substitutes: BTreeMap<u64, Substitute>,
}

impl KnownDamage {
    /// Remembers that a page is damaged in the commit `txid`.
    pub fn insert(&mut self, page: u64, txid: u64, reason: String) {
        if self.pages.len() < PAGES_MAX || self.pages.contains_key(&page) {
            let (newest, _) = self.pages.entry(page).or_insert((txid, reason));
            *newest = txid.max(*newest);
        }
    }

    /// Forgets pages that are sound or free in the commit `txid`, and the substitutes of leaves without damage.
    pub fn forget(&mut self, sound: &[u64], txid: u64) {
        for page in sound {
            if self
                .pages
                .get(page)
                .is_some_and(|(newest, _)| *newest <= txid)
            {
                self.pages.remove(page);
            }
        }
        let pages = &self.pages;
        self.substitutes.retain(|first, leaf| {
            pages
                .range(*first..first + leaf.page.span())
                .next()
                .is_some()
        });
    }
}
