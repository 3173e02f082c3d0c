//! An in-memory cache of checked pages with a size limit.
//!
//! This module only decides about eviction. Every cached page is valid for all readers that can reach its number: a
//! page is rewritten only when no reader can reach it, and the writer removes the old page from the cache before it
//! publishes the new one.

use crate::page::Page;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

const SHARDS: usize = 16;

/// What the cache has of a page.
#[derive(Clone)]
pub(crate) enum Cached {
    Whole(Arc<Page>),
    /// A leaf without its values; see [`crate::values`].
    Outline(Arc<Page>),
}

impl Cached {
    pub fn page(&self) -> &Page {
        let (Cached::Whole(page) | Cached::Outline(page)) = self;
        page
    }
}

struct Entry {
    page: Cached,
    /// Distinguishes this entry's queue slot from that of an earlier page with the same number.
    ticket: u64,
    used: bool,
}

/// A hasher for page numbers. An attacker gains nothing from collisions, so a single multiplication is enough.
#[derive(Default)]
struct PageHasher(u64);

impl Hasher for PageHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &b in bytes {
            self.write_u64(u64::from(b));
        }
    }

    fn write_u64(&mut self, n: u64) {
        let mixed = (self.0 ^ n).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ (mixed >> 32);
    }
}

#[derive(Default)]
struct Shard {
    pages: HashMap<u64, Entry, BuildHasherDefault<PageHasher>>,
    /// Second-chance queue of page number and ticket.
    queue: VecDeque<(u64, u64)>,
    bytes: usize,
    next_ticket: u64,
}

/// Memory overhead of an entry, in bytes.
const OVERHEAD: usize = 128;

pub(crate) struct PageCache {
    shards: Vec<Mutex<Shard>>,
    budget_per_shard: usize,
}

impl PageCache {
    pub fn new(budget_bytes: usize) -> PageCache {
        PageCache {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            budget_per_shard: budget_bytes / SHARDS,
        }
    }

    fn shard(&self, id: u64) -> &Mutex<Shard> {
        &self.shards[(id % SHARDS as u64) as usize]
    }

    pub fn get(&self, id: u64) -> Option<Arc<Page>> {
        match self.get_any(id)? {
            Cached::Whole(page) => Some(page),
            Cached::Outline(_) => None,
        }
    }

    pub fn get_any(&self, id: u64) -> Option<Cached> {
        let mut shard = self.shard(id).lock();
        let entry = shard.pages.get_mut(&id)?;
        entry.used = true;
        Some(entry.page.clone())
    }

    /// Whether a page can enter the cache without evicting another one.
    pub fn has_room(&self, id: u64, page: &Page) -> bool {
        let cost = page.memory() + OVERHEAD;
        self.accepts(cost) && self.shard(id).lock().bytes + cost <= self.budget_per_shard
    }

    /// A page with so many overflow pages that it would evict a quarter of its shard is not cached. Reading it again is cheaper.
    fn accepts(&self, cost: usize) -> bool {
        cost <= self.budget_per_shard / 4
    }

    pub fn insert(&self, id: u64, page: Arc<Page>) {
        self.insert_any(id, Cached::Whole(page));
    }

    pub fn insert_any(&self, id: u64, page: Cached) {
        let cost = page.page().memory() + OVERHEAD;
        let mut shard = self.shard(id).lock();
        shard.forget(id);
        if !self.accepts(cost) {
            return;
        }
        let ticket = shard.next_ticket;
        shard.next_ticket += 1;
        shard.bytes += cost;
        shard.queue.push_back((id, ticket));
        shard.pages.insert(
            id,
            Entry {
                page,
                ticket,
                used: false,
            },
        );
        shard.shrink(self.budget_per_shard);
    }

    pub fn forget(&self, id: u64) {
        self.shard(id).lock().forget(id);
    }

    /// Size of the cached pages, in bytes.
    pub fn bytes(&self) -> usize {
        self.shards.iter().map(|s| s.lock().bytes).sum()
    }
}

impl Shard {
    fn forget(&mut self, id: u64) {
        if let Some(old) = self.pages.remove(&id) {
            self.bytes -= old.page.page().memory() + OVERHEAD;
        }
    }

    fn shrink(&mut self, budget: usize) {
        while self.bytes > budget {
            let Some((id, ticket)) = self.queue.pop_front() else {
                break;
            };
            match self.pages.get_mut(&id) {
                Some(e) if e.ticket == ticket && e.used => {
                    e.used = false;
                    self.queue.push_back((id, ticket));
                }
                Some(e) if e.ticket == ticket => self.forget(id),
                _ => {}
            }
        }
        if self.queue.len() > 2 * self.pages.len() + 64 {
            let pages = &self.pages;
            self.queue
                .retain(|(id, ticket)| pages.get(id).is_some_and(|e| e.ticket == *ticket));
        }
    }
}
