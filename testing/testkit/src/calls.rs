//! The calls that many tests make. Each panics if it fails, and adds no retry or time limit to those of the client.

use std::time::Duration;

use ferrite_client::{Client, Config, Status, last_failure, pb};

use crate::requests;

/// A client of one endpoint, without TLS, whose calls have this time limit.
pub fn client_with_timeout(endpoint: impl Into<String>, limit: Duration) -> Client {
    let mut config = Config::new([endpoint]);
    config.call_timeout = Some(limit);
    Client::new(config).expect("a valid endpoint")
}

/// The last error before the client's deadline. At that deadline etcd may reset the stream, which does not count as one.
pub fn retried_error(status: &Status) -> Option<String> {
    last_failure(status).filter(|text| !text.contains("RST_STREAM with error code: CANCEL"))
}

/// The server's error message, also if the client has retried until its deadline.
pub fn error_text(status: &Status) -> String {
    retried_error(status).unwrap_or_else(|| status.message().to_owned())
}

/// Puts a key. Returns the revision.
pub async fn put(client: &Client, key: &str, value: &str) -> i64 {
    let response = client.kv().put(requests::put(key, value)).await;
    let response = response.unwrap_or_else(|status| panic!("put {key}: {status}"));
    response.into_inner().header.expect("a header").revision
}

/// Reads the value of a key linearizably.
pub async fn get(client: &Client, key: &str) -> Option<String> {
    let response = client.kv().range(requests::get(key)).await;
    let response = response.unwrap_or_else(|status| panic!("get {key}: {status}"));
    let pair = response.into_inner().kvs.into_iter().next()?;
    Some(String::from_utf8_lossy(&pair.value).into_owned())
}

/// Deletes a key.
pub async fn delete(client: &Client, key: &str) {
    let response = client.kv().delete_range(requests::delete(key)).await;
    response.unwrap_or_else(|status| panic!("delete {key}: {status}"));
}

/// Compacts, and waits until the old revisions have been removed from the database.
pub async fn compact(client: &Client, revision: i64) {
    let request = requests::physical_compaction(revision);
    let response = client.kv().compact(request).await;
    response.unwrap_or_else(|status| panic!("compaction at {revision}: {status}"));
}

/// Grants a lease. Returns its ID, which the server chooses if `id` is 0.
pub async fn grant(client: &Client, id: i64, ttl: i64) -> i64 {
    let request = pb::LeaseGrantRequest { id, ttl };
    let response = client.lease().lease_grant(request).await;
    let response = response.unwrap_or_else(|status| panic!("grant of {id}: {status}"));
    response.into_inner().id
}

/// Revokes a lease.
pub async fn revoke(client: &Client, id: i64) {
    let request = pb::LeaseRevokeRequest { id };
    let response = client.lease().lease_revoke(request).await;
    response.unwrap_or_else(|status| panic!("revocation of {id}: {status}"));
}

/// The status of the member that answers.
pub async fn status(client: &Client) -> pb::StatusResponse {
    let response = client.maintenance().status(pb::StatusRequest {}).await;
    response.expect("a status").into_inner()
}

/// The members that the answering member knows. The read is not linearizable.
pub async fn members(client: &Client) -> Vec<pb::Member> {
    let request = pb::MemberListRequest::default();
    let response = client.cluster().member_list(request).await;
    response.expect("the members").into_inner().members
}
