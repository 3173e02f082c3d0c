//! The replicated state of leases: their IDs, their TTLs and the keys attached to them.
//!
//! This state has no deadlines. The leader decides when a lease has expired, and revokes it through the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ferrite_injected_bugs::injected_bug;
use ferrite_mvcc::schema::Bucket;
use ferrite_mvcc::{Backend, LeaseAttachments, ReadError};
use ferrite_proto::leasepb;
use parking_lot::RwLock;
use prost::Message;

/// Longest TTL that etcd grants, in seconds.
pub const TTL_MAX_SECONDS: i64 = 9_000_000_000;

#[derive(Debug, Clone, Default)]
struct Lease {
    ttl_seconds: i64,
    remaining_seconds: i64,
    /// The attached keys. They share their memory with the index of the store.
    keys: BTreeSet<Arc<[u8]>>,
}

/// The TTL of a lease, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTtl {
    /// The granted TTL.
    pub ttl_seconds: i64,
    /// The remaining TTL at the last checkpoint; 0 if there was none since the last renewal.
    pub checkpoint_seconds: i64,
}

impl LeaseTtl {
    /// The TTL with which a new leader starts the lease.
    pub fn remaining_ttl_seconds(self) -> i64 {
        if self.checkpoint_seconds > 0 {
            self.checkpoint_seconds
        } else {
            self.ttl_seconds
        }
    }
}

/// A read-only view of the leases for other threads. Clones are cheap. It always shows the state after the last
/// applied request.
#[derive(Debug, Clone, Default)]
pub struct View(Arc<RwLock<BTreeMap<i64, Lease>>>);

impl View {
    /// The TTL of a lease; `None` if the lease does not exist.
    pub fn ttl(&self, id: i64) -> Option<LeaseTtl> {
        self.0.read().get(&id).map(lease_ttl)
    }

    /// The keys attached to a lease, in key order; `None` if the lease does not exist.
    pub fn keys(&self, id: i64) -> Option<Vec<Arc<[u8]>>> {
        self.0
            .read()
            .get(&id)
            .map(|lease| lease.keys.iter().cloned().collect())
    }

    /// Sums `measure` over the keys of a lease.
    pub fn sum_keys(&self, id: i64, measure: impl Fn(&[u8]) -> usize) -> usize {
        let leases = self.0.read();
        let keys = leases
            .get(&id)
            .into_iter()
            .flat_map(|lease| lease.keys.iter());
        keys.map(|key| measure(key)).sum()
    }

    /// All leases, sorted by ID.
    pub fn all(&self) -> Vec<(i64, LeaseTtl)> {
        self.0
            .read()
            .iter()
            .map(|(id, lease)| (*id, lease_ttl(lease)))
            .collect()
    }

    /// IDs of all leases, ascending.
    pub fn ids(&self) -> Vec<i64> {
        self.0.read().keys().copied().collect()
    }
}

fn lease_ttl(lease: &Lease) -> LeaseTtl {
    LeaseTtl {
        ttl_seconds: lease.ttl_seconds,
        checkpoint_seconds: lease.remaining_seconds,
    }
}

/// The leases of the cluster, kept in sync with the `lease` bucket. Owned by the thread that applies requests.
#[derive(Debug, Default)]
pub struct Lessor {
    /// Only written here, and only by requests that concern a lease: a plain put takes no lock.
    shared: View,
}

impl Lessor {
    /// Reads the bucket. The store attaches the keys later, during its own scan. A TTL below `ttl_min_seconds` is
    /// raised to that value.
    ///
    /// # Errors
    /// The database file is damaged or contains an invalid lease.
    pub fn load(backend: &Backend, ttl_min_seconds: i64) -> Result<Self, ReadError> {
        let mut leases = BTreeMap::new();
        backend.view().decode_all(Bucket::Lease, |_, value| {
            let stored = leasepb::Lease::decode(value)?;
            let lease = Lease {
                ttl_seconds: stored.ttl.max(ttl_min_seconds),
                remaining_seconds: stored.remaining_ttl,
                keys: BTreeSet::new(),
            };
            leases.insert(stored.id, lease);
            Ok(())
        })?;
        Ok(Lessor {
            shared: View(Arc::new(RwLock::new(leases))),
        })
    }

    /// A view for readers. It follows every later change, including [`Lessor::replace`].
    pub fn view(&self) -> View {
        self.shared.clone()
    }

    /// Replaces the leases by those of `other`. Readers see either the old or the new leases, never a mixture.
    pub fn replace(&mut self, other: Lessor) {
        let leases = std::mem::take(&mut *other.shared.0.write());
        let before = std::mem::replace(&mut *self.shared.0.write(), leases);

        drop(before);
    }

    /// Creates a lease. The caller has already raised the TTL to the minimum.
    pub fn grant(&mut self, id: i64, ttl_seconds: i64, backend: &Backend) {
        let lease = Lease {
            ttl_seconds,
            ..Lease::default()
        };
        persist(id, &lease, backend);
        self.shared.0.write().insert(id, lease);
    }

    /// Stores a remaining TTL. Unknown leases are ignored.
    pub fn checkpoint(
        &mut self,
        id: i64,
        remaining_seconds: i64,
        durable: bool,
        backend: &Backend,
    ) {
        if let Some(lease) = self.shared.0.write().get_mut(&id) {
            lease.remaining_seconds = remaining_seconds;
            if durable {
                persist(id, lease, backend);
            }
        }
    }

    /// The keys attached to a lease, in key order; `None` if the lease does not exist.
    pub fn keys(&self, id: i64) -> Option<Vec<Arc<[u8]>>> {
        self.shared.keys(id)
    }

    /// Collects the attachments of one request. Readers see all of them at once, when the result is dropped.
    pub fn together(&mut self) -> impl LeaseAttachments {
        Together {
            lessor: self,
            changes: Vec::new(),
        }
    }

    /// Removes a lease. The caller deletes its keys.
    pub fn remove(&mut self, id: i64, backend: &Backend) {
        let removed = self.shared.0.write().remove(&id);
        if removed.is_some() {
            backend.delete(Bucket::Lease, &id.to_be_bytes());
        }
    }

    /// IDs of all leases, ascending.
    pub fn ids(&self) -> Vec<i64> {
        self.shared.ids()
    }
}

fn persist(id: i64, lease: &Lease, backend: &Backend) {
    let record = leasepb::Lease {
        id,
        ttl: lease.ttl_seconds,
        remaining_ttl: lease.remaining_seconds,
    };
    backend.put(Bucket::Lease, &id.to_be_bytes(), &record.encode_to_vec());
}

impl LeaseAttachments for Lessor {
    fn exists(&self, id: i64) -> bool {
        self.shared.0.read().contains_key(&id)
    }

    fn attach(&mut self, id: i64, key: Arc<[u8]>) {
        if let Some(lease) = self.shared.0.write().get_mut(&id) {
            lease.keys.insert(key);
        }
    }

    fn detach(&mut self, id: i64, key: Arc<[u8]>) {
        if let Some(lease) = self.shared.0.write().get_mut(&id) {
            lease.keys.remove(&key);
        }
    }
}

enum Attachment {
    Added(Arc<[u8]>),
    Removed(Arc<[u8]>),
}

struct Together<'a> {
    lessor: &'a mut Lessor,
    changes: Vec<(i64, Attachment)>,
}

impl LeaseAttachments for Together<'_> {
    fn exists(&self, id: i64) -> bool {
        self.lessor.exists(id)
    }

    fn attach(&mut self, id: i64, key: Arc<[u8]>) {
        self.changes.push((id, Attachment::Added(key)));
    }

    fn detach(&mut self, id: i64, key: Arc<[u8]>) {
        if !injected_bug!("keys-stay-attached") {
            self.changes.push((id, Attachment::Removed(key)));
        }
    }
}

impl Drop for Together<'_> {
    fn drop(&mut self) {
        if self.changes.is_empty() {
            return;
        }
        let mut leases = self.lessor.shared.0.write();
        for (id, change) in self.changes.drain(..) {
            if let Some(lease) = leases.get_mut(&id) {
                match change {
                    Attachment::Added(key) => lease.keys.insert(key),
                    Attachment::Removed(key) => lease.keys.remove(&key),
                };
            }
        }
    }
}
