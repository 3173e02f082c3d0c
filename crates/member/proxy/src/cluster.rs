//! Answers member lists with the proxies, so that clients that synchronize their endpoints keep using a proxy.
//!
//! With a resolver prefix, a proxy registers its address under the prefix, attached to a lease that it keeps alive,
//! and lists all registered proxies. Without one, it lists only itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ferrite_client::{Client, describe, pb, prefix_end};
use ferrite_proto::mvccpb::event::EventType;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::call::{self, Caller, SharedKv};
use crate::namespace::Namespace;

/// Delay before the next attempt to register or to watch the registrations, as in etcd.
const RETRY: Duration = Duration::from_secs(1);

/// How the proxy advertises itself.
#[derive(Debug, Clone, Default)]
pub struct Advertised {
    /// The address for clients; empty to advertise none.
    pub address: String,
    /// Prefix of the keys under which proxies register; empty to disable registration.
    pub prefix: String,
    /// TTL of the registration's lease, in seconds.
    pub ttl: i64,
    /// Name of the proxy: the hostname.
    pub name: String,
}

/// A registration, in etcd's JSON format.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    #[serde(default)]
    op: u8,
    #[serde(default)]
    addr: String,
    #[serde(default)]
    metadata: serde_json::Value,
}

/// The content of [`Entry::metadata`], which is itself JSON text.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Metadata {
    #[serde(default)]
    name: String,
}

/// Registrations by key.
type Known = Arc<Mutex<BTreeMap<Vec<u8>, Entry>>>;

/// Registers this proxy and lists all proxies.
#[derive(Debug, Clone)]
pub struct ProxyRegistry {
    advertised: Advertised,
    known: Known,
}

impl ProxyRegistry {
    /// Starts to register and to watch registrations if `advertised` enables it. `kv` is the KV service as clients
    /// see it.
    #[must_use]
    pub fn start(
        client: &Client,
        kv: &SharedKv,
        namespace: &Namespace,
        advertised: Advertised,
    ) -> Self {
        let known = Known::default();
        if !advertised.prefix.is_empty() {
            tokio::spawn(register(client.clone(), Arc::clone(kv), advertised.clone()));
            if !advertised.address.is_empty() {
                let watcher = RegistryWatcher {
                    client: client.clone(),
                    kv: Arc::clone(kv),
                    namespace: namespace.clone(),
                    prefix: format!("{}/", advertised.prefix),
                    known: Arc::clone(&known),
                };
                tokio::spawn(watcher.follow());
            }
        }
        ProxyRegistry { advertised, known }
    }

    /// Returns the member list for clients, or `None` if clients get the list of the cluster.
    ///
    /// # Errors
    /// A registration cannot be decoded.
    pub fn list(&self) -> Result<Option<pb::MemberListResponse>, Status> {
        if self.advertised.address.is_empty() {
            return Ok(None);
        }
        let known = self.known.lock();
        let mut members = Vec::new();
        for entry in known.values() {
            let about = match &entry.metadata {
                serde_json::Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            let about: Metadata =
                serde_json::from_str(&about).map_err(|error| Status::unknown(error.to_string()))?;
            members.push(member(about.name, entry.addr.clone()));
        }
        drop(known);
        if members.is_empty() {
            let own = &self.advertised;
            members.push(member(own.name.clone(), own.address.clone()));
        }
        Ok(Some(pb::MemberListResponse {
            header: None,
            members,
        }))
    }
}

fn member(name: String, address: String) -> pb::Member {
    pb::Member {
        name,
        client_urls: vec![address],
        ..Default::default()
    }
}

/// Keeps the proxy registered. If the lease is lost, registers again.
async fn register(client: Client, kv: SharedKv, advertised: Advertised) {
    loop {
        match session(&client, &kv, &advertised).await {
            Ok(()) => {
                tracing::warn!("session expired; possible network partition or server restart");
                tracing::warn!("creating a new session to rejoin");
            }
            Err(status) => {
                let error = describe(&status);
                tracing::warn!(error, "failed to create a session");
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Registers with a new lease and returns when that lease is lost.
async fn session(client: &Client, kv: &SharedKv, advertised: &Advertised) -> Result<(), Status> {
    let grant = pb::LeaseGrantRequest {
        ttl: advertised.ttl,
        id: 0,
    };
    let granted = client.lease().lease_grant(grant).await?.into_inner();
    let about = Metadata {
        name: advertised.name.clone(),
    };
    let entry = Entry {
        op: 0,
        addr: advertised.address.clone(),
        metadata: serde_json::to_string(&about)
            .map_err(|error| Status::internal(error.to_string()))?
            .into(),
    };
    let put = pb::PutRequest {
        key: format!("{}/{}", advertised.prefix, advertised.address).into(),
        value: serde_json::to_vec(&entry)
            .map_err(|error| Status::internal(error.to_string()))?
            .into(),
        lease: granted.id,
        ..Default::default()
    };
    call::put(&**kv, &Caller::default(), put).await?;
    tracing::info!(
        addr = advertised.address,
        "lease-ttl" = advertised.ttl,
        "registered session with lease"
    );
    let third = u64::try_from(granted.ttl).unwrap_or(1).saturating_mul(1000) / 3;
    let pause = Duration::from_millis(third.max(500));
    // The lease counts as lost after one TTL without a successful renewal.
    let mut lost_at = tokio::time::Instant::now() + 3 * pause;
    loop {
        tokio::time::sleep(pause).await;
        match keep_alive_once(client, granted.id).await {
            Ok(true) => lost_at = tokio::time::Instant::now() + 3 * pause,
            Ok(false) => return Ok(()),
            Err(_) if tokio::time::Instant::now() < lost_at => {}
            Err(_) => return Ok(()),
        }
    }
}

/// Renews a lease once. Returns `false` if it no longer exists.
async fn keep_alive_once(client: &Client, id: i64) -> Result<bool, Status> {
    let asked = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let kept = async {
        let mut answers = client.lease().lease_keep_alive(asked).await?.into_inner();
        answers.message().await
    };
    let answer = tokio::time::timeout(RETRY, kept).await;
    let answer = answer.map_err(|_| Status::unavailable("no answer in time"))??;
    Ok(answer.is_some_and(|answer| answer.ttl > 0))
}

/// Watches the keys under which proxies register.
struct RegistryWatcher {
    client: Client,
    kv: SharedKv,
    namespace: Namespace,
    prefix: String,
    known: Known,
}

impl RegistryWatcher {
    async fn follow(self) {
        loop {
            match self.once().await {
                Ok(()) => tracing::info!("endpoints watch channel closed"),
                Err(status) => {
                    let (prefix, error) = (&self.prefix, describe(&status));
                    tracing::warn!(prefix, error, "failed to establish endpoint watch");
                }
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    fn put(&self, pair: &ferrite_proto::mvccpb::KeyValue) {
        match serde_json::from_slice::<Entry>(&pair.value) {
            Ok(entry) => {
                self.known.lock().insert(pair.key.to_vec(), entry);
            }
            Err(error) => {
                let key = String::from_utf8_lossy(&pair.key);
                tracing::warn!(%key, %error, "unmarshal endpoint update failed");
            }
        }
    }

    async fn once(&self) -> Result<(), Status> {
        let range = pb::RangeRequest {
            key: self.prefix.clone().into(),
            range_end: prefix_end(self.prefix.as_bytes()),
            serializable: true,
            ..Default::default()
        };
        let found = call::range(&*self.kv, &Caller::default(), range).await?;
        let revision = found.header.as_ref().map_or(0, |header| header.revision);
        self.known.lock().clear();
        found.kvs.iter().for_each(|pair| self.put(pair));
        let create = pb::WatchCreateRequest {
            key: self.namespace.key(self.prefix.as_bytes()),
            range_end: self
                .namespace
                .range_end(&prefix_end(self.prefix.as_bytes())),
            start_revision: revision + 1,
            ..Default::default()
        };
        let (_open, requests) = ferrite_client::single_watch(&create);
        let opened = self.client.watch().watch(requests).await;
        let mut answers = opened?.into_inner();
        while let Some(response) = answers.message().await? {
            if response.canceled {
                return Ok(());
            }
            for event in response.events {
                let Some(mut pair) = event.kv else { continue };
                pair.key = self.namespace.strip(&pair.key);
                if event.r#type == EventType::Delete as i32 {
                    self.known.lock().remove(&pair.key.to_vec());
                } else {
                    self.put(&pair);
                }
            }
        }
        Ok(())
    }
}
