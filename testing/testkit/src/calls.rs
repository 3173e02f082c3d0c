//! The calls that many tests make. Each panics if it fails, unless its name begins with `try_`. None adds a retry or
//! a time limit to those of the client.

use std::time::Duration;

use ferrite_client::{Client, Config, Status, last_failure, pb};

use crate::requests;

type Reply<T> = Result<tonic::Response<T>, Status>;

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
    try_status(client).await.expect("a status").into_inner()
}

/// The members that the answering member knows. The read is not linearizable.
pub async fn members(client: &Client) -> Vec<pb::Member> {
    let response = try_members(client).await;
    response.expect("the members").into_inner().members
}

/// Like [`status`], but returns a failure.
pub async fn try_status(client: &Client) -> Reply<pb::StatusResponse> {
    client.maintenance().status(pb::StatusRequest {}).await
}

/// Like [`members`], but returns a failure.
pub async fn try_members(client: &Client) -> Reply<pb::MemberListResponse> {
    let request = pb::MemberListRequest::default();
    client.cluster().member_list(request).await
}

/// Lists the members linearizably.
pub async fn try_linearizable_members(client: &Client) -> Reply<pb::MemberListResponse> {
    let request = pb::MemberListRequest { linearizable: true };
    client.cluster().member_list(request).await
}

/// Adds a member. Returns its ID.
pub async fn add_member(client: &Client, request: pb::MemberAddRequest) -> u64 {
    let response = client.cluster().member_add(request).await;
    let added = response.expect("the member is added").into_inner();
    added.member.expect("a member").id
}

/// Removes a member.
pub async fn remove_member(client: &Client, id: u64) {
    try_remove_member(client, id).await.expect("a removal");
}

/// Like [`remove_member`], but returns a failure.
pub async fn try_remove_member(client: &Client, id: u64) -> Reply<pb::MemberRemoveResponse> {
    let request = pb::MemberRemoveRequest { id };
    client.cluster().member_remove(request).await
}

/// Defragments the member that answers.
pub async fn defragment(client: &Client) {
    try_defragment(client).await.expect("a defragmentation");
}

/// Like [`defragment`], but returns a failure.
pub async fn try_defragment(client: &Client) -> Reply<pb::DefragmentResponse> {
    let request = pb::DefragmentRequest {};
    client.maintenance().defragment(request).await
}

/// Reads a range.
pub async fn range(client: &Client, request: pb::RangeRequest) -> pb::RangeResponse {
    let response = client.kv().range(request).await;
    response.expect("a range").into_inner()
}

/// Runs a transaction.
pub async fn txn(client: &Client, request: pb::TxnRequest) -> pb::TxnResponse {
    let response = client.kv().txn(request).await;
    response.expect("a transaction").into_inner()
}

/// Lists, activates or deactivates alarms.
pub async fn alarm(client: &Client, request: pb::AlarmRequest) -> pb::AlarmResponse {
    let response = client.maintenance().alarm(request).await;
    response.expect("the alarms").into_inner()
}

/// Hashes the keys up to a revision, or up to the newest if it is 0.
pub async fn try_hash_kv(client: &Client, revision: i64) -> Reply<pb::HashKvResponse> {
    let request = pb::HashKvRequest { revision };
    client.maintenance().hash_kv(request).await
}
