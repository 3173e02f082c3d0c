//! Reads the time to live of the leases that changes refer to. The watch does not deliver it, and the cluster may be gone
//! at the next save. It is therefore read as soon as a change arrives.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use ferrite_client::{Client, Status, pb};
use ferrite_proto::mvccpb::Event;
use tokio::task::JoinSet;

/// Maximum number of leases that are remembered as read. A forgotten lease is read again.
const REMEMBERED_MAX: usize = 100_000;
/// Maximum number of requests at a time. A server accepts at least 100 streams on a connection.
const REQUESTS_MAX: usize = 64;

/// The leases whose time to live was read.
///
/// After its end, the ID of a lease can be granted again with another time to live. The end of a lease deletes its keys.
/// A lease is therefore remembered with one of its keys, and only while this key stays attached to it.
#[derive(Debug, Default)]
pub struct Leases {
    ids: BTreeSet<i64>,
    /// The remembered lease of a key, by the hash of the key.
    by_key: HashMap<u64, i64>,
    hasher: RandomState,
}

impl Leases {
    /// Takes note of a change. Returns the lease that it refers to, if that must be read.
    pub fn unread(&mut self, event: &Event) -> Option<i64> {
        let kv = event.kv.as_ref()?;
        if kv.lease == 0 && self.ids.is_empty() {
            return None;
        }
        let key = self.hasher.hash_one(&kv.key);
        if let Some(id) = self.by_key.get(&key).copied()
            && id != kv.lease
        {
            self.by_key.remove(&key);
            self.ids.remove(&id);
        }
        if self.ids.len() >= REMEMBERED_MAX {
            *self = Self::default();
            return self.unread(event);
        }
        (kv.lease != 0 && self.ids.insert(kv.lease)).then(|| {
            self.by_key.insert(key, kv.lease);
            kv.lease
        })
    }
}

/// Reads the granted time to live of a lease, in seconds. It is 0 if the lease has ended.
pub async fn granted_ttl(client: &Client, id: i64) -> Result<i64, Status> {
    Ok(super::query::at_voter(|| ask(client, id)).await?.1)
}

/// Returns the ID of the cluster that answers, and the granted time to live.
async fn ask(client: &Client, id: i64) -> Result<(u64, i64), Status> {
    let request = pb::LeaseTimeToLiveRequest { id, keys: false };
    let response = client
        .lease()
        .lease_time_to_live(request)
        .await?
        .into_inner();
    let header = response.header.unwrap_or_default();
    Ok((header.cluster_id, response.granted_ttl.max(0)))
}

/// Reads the granted times to live of leases. Gives up when no request succeeds for `patience`; the remaining leases
/// are then missing in the result.
pub async fn read(
    client: &Client,
    cluster_id: u64,
    ids: impl IntoIterator<Item = i64>,
    patience: Duration,
) -> BTreeMap<i64, i64> {
    let mut ids = ids.into_iter();
    let mut requests = JoinSet::new();
    let mut found = BTreeMap::new();
    loop {
        for id in ids.by_ref().take(REQUESTS_MAX - requests.len()) {
            let client = client.clone();
            requests.spawn(async move { (id, ask(&client, id).await) });
        }
        match tokio::time::timeout(patience, requests.join_next()).await {
            // Another cluster would call the lease ended.
            Ok(Some(Ok((id, Ok((of, ttl)))))) if [0, cluster_id].contains(&of) => {
                found.insert(id, ttl)
            }
            // The client has already repeated a failed request on the other endpoints.
            _ => return found,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_proto::mvccpb::KeyValue;

    #[test]
    fn a_lease_is_read_again_if_it_may_have_ended() {
        let mut leases = Leases::default();
        let mut change = |key: &'static str, lease| {
            let kv = KeyValue {
                key: key.into(),
                lease,
                ..KeyValue::default()
            };
            leases.unread(&Event {
                kv: Some(kv),
                ..Event::default()
            })
        };
        assert_eq!(change("a", 7), Some(7));
        assert_eq!([change("a", 7), change("b", 7), change("b", 0)], [None; 3]);
        assert_eq!([change("a", 0), change("c", 7)], [None, Some(7)]);
        assert_eq!([change("c", 8), change("d", 7)], [Some(8), Some(7)]);
    }
}
