//! Reads a range in pages of about the same size in bytes.

use crate::pb::{RangeRequest, RangeResponse};
use crate::{Client, Status};

/// Keys in the first page. It is small, because each value may have more than a megabyte.
const FIRST_PAGE_KEYS: i64 = 16;
/// Most keys in a page.
const PAGE_KEYS_MAX: i64 = 1_000;
/// The size in bytes that pages are adjusted to.
const PAGE_BYTES: i64 = 4 << 20;

/// The pages of a range.
#[derive(Debug)]
pub struct Pages {
    /// The request for the next page. Without a revision, each page is read at the current one.
    pub request: RangeRequest,
    has_more: bool,
}

impl Pages {
    /// Begins at the first key of a request, whose limit is replaced.
    #[must_use]
    pub fn new(request: RangeRequest) -> Self {
        let limit = FIRST_PAGE_KEYS;
        Pages {
            request: RangeRequest { limit, ..request },
            has_more: true,
        }
    }

    /// Reads the next page; `None` after the last.
    ///
    /// # Errors
    /// The call fails.
    pub async fn next(&mut self, client: &Client) -> Result<Option<RangeResponse>, Status> {
        if !self.has_more {
            return Ok(None);
        }
        let page = client.kv().range(self.request.clone()).await?.into_inner();
        let last = page.kvs.last().filter(|_| page.more);
        self.has_more = last.is_some();
        if let Some(last) = last {
            let bytes: usize = page
                .kvs
                .iter()
                .map(|it| it.key.len() + it.value.len())
                .sum();
            let (limit, bytes) = (self.request.limit, i64::try_from(bytes).unwrap_or(i64::MAX));
            self.request.key = [&last.key[..], b"\0"].concat().into();
            self.request.limit =
                (limit * PAGE_BYTES / bytes.max(1)).clamp(1, PAGE_KEYS_MAX.min(2 * limit));
        }
        Ok(Some(page))
    }
}
