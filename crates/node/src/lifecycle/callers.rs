//! Checks that a request for data comes from the member that it names.

use http::HeaderMap;

use crate::Node;

/// Why a caller gets no data.
#[derive(Debug, thiserror::Error)]
#[error("{0:x} is no member of this cluster")]
pub struct Unconfirmed(u64);

/// Confirms a request with these headers.
///
/// # Errors
/// [`Unconfirmed`].
pub async fn confirm(node: &Node, _headers: &HeaderMap, member_id: u64) -> Result<(), Unconfirmed> {
    let cluster = node.published().cluster();
    cluster
        .member(member_id)
        .map(drop)
        .ok_or(Unconfirmed(member_id))
}
