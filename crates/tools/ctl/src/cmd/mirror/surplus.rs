//! Finds the keys that the destination of a mirror has and its source lacks. It holds one page of keys from each, and writes nothing.

use std::collections::VecDeque;

use bytes::Bytes;
use ferrite_client::{Client, Status, pb};

use super::{PAGE, range_of};

/// Reads the keys with a prefix in ascending order.
pub struct Keys<'a> {
    client: &'a Client,
    prefix_len: usize,
    /// The header of the first page.
    pub header: pb::ResponseHeader,
    /// The number of keys when the first page was read.
    pub count: u64,
    page: VecDeque<Bytes>,
    /// The request for the next page; `None` after the last.
    next_page: Option<pb::RangeRequest>,
}

impl<'a> Keys<'a> {
    /// Reads the first page.
    pub async fn open(client: &'a Client, prefix: &Bytes) -> Result<Self, Status> {
        let (key, range_end) = range_of(prefix);
        let mut keys = Keys {
            client,
            prefix_len: prefix.len(),
            header: pb::ResponseHeader::default(),
            count: 0,
            page: VecDeque::new(),
            next_page: None,
        };
        let request = pb::RangeRequest {
            key,
            range_end,
            limit: PAGE,
            keys_only: true,
            ..Default::default()
        };
        (keys.header, keys.count) = keys.read(request).await?;
        Ok(keys)
    }

    /// Makes all pages show the revision of the first.
    pub fn at_first_revision(mut self) -> Self {
        if let Some(request) = &mut self.next_page {
            request.revision = self.header.revision;
        }
        self
    }

    /// Whether no key is left.
    pub fn is_at_end(&self) -> bool {
        self.page.is_empty() && self.next_page.is_none()
    }

    async fn read(
        &mut self,
        request: pb::RangeRequest,
    ) -> Result<(pb::ResponseHeader, u64), Status> {
        let response = self.client.kv().range(request.clone()).await?.into_inner();
        self.page = response.kvs.into_iter().map(|pair| pair.key).collect();
        self.next_page =
            (self.page.back().filter(|_| response.more)).map(|last| pb::RangeRequest {
                key: [&last[..], b"\0"].concat().into(),
                ..request
            });
        Ok((
            response.header.unwrap_or_default(),
            response.count.unsigned_abs(),
        ))
    }

    /// Returns the next key without its prefix, and leaves it in the page.
    async fn peek(&mut self) -> Result<Option<&[u8]>, Status> {
        if self.page.is_empty()
            && let Some(request) = self.next_page.take()
        {
            self.read(request).await?;
        }
        Ok((self.page.front()).map(|key| key.get(self.prefix_len..).unwrap_or_default()))
    }
}

/// Compares the keys of both clusters, without their prefixes.
pub struct Surplus<'a> {
    /// The keys that are mirrored.
    pub source: Keys<'a>,
    /// The keys in the range that the mirror writes.
    pub destination: Keys<'a>,
}

impl Surplus<'_> {
    /// Returns the next key of the destination that the source lacks.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        while let Some(wanted) = self.destination.peek().await? {
            while self.source.peek().await?.is_some_and(|key| key < wanted) {
                self.source.page.pop_front();
            }
            let is_mirrored = self.source.peek().await? == Some(wanted);
            let key = self.destination.page.pop_front();
            if !is_mirrored {
                return Ok(key);
            }
        }
        Ok(None)
    }
}
