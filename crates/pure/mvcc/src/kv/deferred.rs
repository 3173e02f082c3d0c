//! The pairs that a response lacks because they are too many to hold in memory, or because they must be read from the device.

use std::collections::VecDeque;

use ferrite_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::RequestError;
use super::range::execute_if_short;
use super::selection::Selection;
use crate::error::Error;
use crate::pairs::Pairs;
use crate::range::{RangeOptions, RangeResult, ReadPoint};

/// Most bytes of pairs that a response usually holds itself.
pub const INLINE_BYTES: usize = 64 << 10;

/// The same for a write. Thousands of writes are applied before one of their responses is sent, and each is counted as a call only.
const WRITE_INLINE_BYTES: usize = 4 << 10;

/// Memory of one deferred selection with its pin, without a list.
const SELECTION_BYTES: usize = 512;

/// The pairs of one response that are read later. Each range, put and delete of the response has a position: they are counted
/// in the order of the response's encoding.
#[derive(Debug, Clone, PartialEq)]
pub struct Deferred {
    /// Bytes of pairs that the response can still take.
    inline_bytes: usize,
    /// The position of the next operation.
    position: usize,
    pairs: VecDeque<(usize, Pairs)>,
    /// Why a pair of the response to a write is unreadable.
    damage: Option<Box<str>>,
}

impl Default for Deferred {
    /// For the response to a write.
    fn default() -> Self {
        Deferred::above(WRITE_INLINE_BYTES)
    }
}

impl Deferred {
    /// Defers the pairs that would make a response hold more than `inline_bytes`, and those of ranges with many keys.
    pub fn above(inline_bytes: usize) -> Self {
        Deferred {
            inline_bytes,
            position: 0,
            pairs: VecDeque::new(),
            damage: None,
        }
    }

    /// The pairs of a response that is a single range.
    pub fn of_range(pairs: Pairs) -> Self {
        Deferred {
            pairs: VecDeque::from([(0, pairs)]),
            ..Deferred::default()
        }
    }

    /// Whether the response is complete.
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// The size of the deferred pairs in the response, in bytes.
    pub fn bytes(&self) -> usize {
        self.pairs.iter().map(|(_, pairs)| pairs.bytes()).sum()
    }

    /// Number of deferred pairs at a position.
    pub fn count_at(&self, position: usize) -> usize {
        let found = self.pairs.iter().find(|(at, _)| *at == position);
        found.map_or(0, |(_, pairs)| pairs.count())
    }

    /// The memory that the selections take, in bytes.
    pub fn memory(&self) -> usize {
        self.pairs
            .iter()
            .map(|(_, pairs)| SELECTION_BYTES + pairs.memory())
            .sum()
    }

    /// Returns a function that gives the deferred pairs of one position after the other.
    pub fn into_positions(mut self) -> impl FnMut() -> Option<Pairs> {
        let mut positions = 0..;
        move || {
            let position = positions.next()?;
            self.pairs.front().filter(|(at, _)| *at == position)?;
            self.pairs.pop_front().map(|(_, pairs)| pairs)
        }
    }

    /// Why the response to a write lacks pairs, so that it must not be sent. The write itself has taken effect.
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Passes on the result of a read that only the response needs. Damage is recorded, and does not stop the write.
    pub(super) fn despite_damage<T: Default>(
        &mut self,
        read: Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        match read {
            Err(RequestError::Damaged(reason)) => {
                self.damage = Some(reason.into());
                Ok(T::default())
            }
            read => read,
        }
    }

    /// Passes a position that has no pairs.
    pub(super) fn skip(&mut self) {
        self.position += 1;
    }

    /// Executes the range at the next position. `read` reads at `at`.
    pub(super) fn range(
        &mut self,
        at: ReadPoint<'_>,
        request: &RangeRequest,
        read: impl FnOnce(RangeOptions) -> Result<RangeResult, Error>,
    ) -> Result<RangeResponse, RequestError> {
        let position = self.position;
        self.skip();
        if let Some(response) = execute_if_short(request, self.inline_bytes, read)? {
            let lengths = response.kvs.iter().map(|kv| kv.key.len() + kv.value.len());
            self.inline_bytes = self.inline_bytes.saturating_sub(lengths.sum());
            return Ok(response);
        }
        let selection = Selection::begin_at(at, request)?;
        let (response, pairs) = selection.keeping(self.inline_bytes).run(at.store)?;
        self.inline_bytes = self.inline_bytes.saturating_sub(pairs.memory());
        self.pairs.push_back((position, pairs));
        Ok(response)
    }
}
