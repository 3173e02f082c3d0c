//! Checks the permissions for requests on keys and leases.

use std::sync::Arc;

use ferrite_proto::etcdserverpb::request_op::Request;
use ferrite_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use crate::{AuthInfo, Error, State};

/// Checks requests of one user against one auth state.
pub struct Checker<'a, K> {
    state: &'a State,
    auth_info: &'a AuthInfo,
    /// Returns the keys attached to a lease; `None` if the lease does not exist.
    lease_keys: K,
}

impl<'a, K> Checker<'a, K>
where
    K: Fn(i64) -> Option<Vec<Arc<[u8]>>>,
{
    /// Creates a checker. `lease_keys` returns the keys attached to a lease, or `None` if the lease does not exist.
    pub fn new(state: &'a State, auth_info: &'a AuthInfo, lease_keys: K) -> Self {
        Checker {
            state,
            auth_info,
            lease_keys,
        }
    }

    /// A put needs write permission on the key and, if it names a lease, on every key of that lease. Otherwise a
    /// caller could attach a key to a lease that it may not revoke. `prev_kv` needs read permission.
    ///
    /// # Errors
    /// The first [`Error`] that applies.
    pub fn put(&self, request: &PutRequest) -> Result<(), Error> {
        self.state.is_put_permitted(self.auth_info, &request.key)?;
        if request.lease != 0 {
            self.lease(request.lease)?;
        }
        if request.prev_kv {
            self.state
                .is_range_permitted(self.auth_info, &request.key, &[])?;
        }
        Ok(())
    }

    /// A delete needs write permission. `prev_kv` also needs read permission.
    ///
    /// # Errors
    /// The first [`Error`] that applies.
    pub fn delete_range(&self, request: &DeleteRangeRequest) -> Result<(), Error> {
        let (key, range_end) = (&request.key, &request.range_end);
        self.state
            .is_delete_range_permitted(self.auth_info, key, range_end)?;
        if request.prev_kv {
            self.state
                .is_range_permitted(self.auth_info, key, range_end)?;
        }
        Ok(())
    }

    /// A transaction needs the permissions for all compares and for both branches, regardless of which one will run.
    ///
    /// # Errors
    /// The first [`Error`] that applies.
    pub fn txn(&self, request: &TxnRequest) -> Result<(), Error> {
        for compare in &request.compare {
            self.state
                .is_range_permitted(self.auth_info, &compare.key, &compare.range_end)?;
        }
        let operations = request.success.iter().chain(&request.failure);
        for RequestOp { request } in operations {
            match request {
                Some(Request::RequestRange(range)) => {
                    self.state
                        .is_range_permitted(self.auth_info, &range.key, &range.range_end)?;
                }
                Some(Request::RequestPut(put)) => self.put(put)?,
                Some(Request::RequestDeleteRange(delete)) => self.delete_range(delete)?,
                Some(Request::RequestTxn(txn)) => self.txn(txn)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Revoking or renewing a lease needs write permission on every key attached to it.
    ///
    /// # Errors
    /// The first [`Error`] that applies.
    pub fn lease(&self, id: i64) -> Result<(), Error> {
        if self.state.is_admin_permitted(self.auth_info).is_ok() {
            return Ok(());
        }
        for key in (self.lease_keys)(id).unwrap_or_default() {
            self.state.is_put_permitted(self.auth_info, &key)?;
        }
        Ok(())
    }

    /// Listing the keys attached to a lease needs read permission on each of them.
    ///
    /// # Errors
    /// The first [`Error`] that applies.
    pub fn lease_keys(&self, id: i64) -> Result<(), Error> {
        if self.state.is_admin_permitted(self.auth_info).is_ok() {
            return Ok(());
        }
        for key in (self.lease_keys)(id).unwrap_or_default() {
            self.state.is_range_permitted(self.auth_info, &key, &[])?;
        }
        Ok(())
    }
}
