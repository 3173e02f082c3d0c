//! A stored revision without its value: all that the index, the leases and the hashes need of it.

use std::ops::ControlFlow;

use crate::error::ReadError;
use crate::indexed_fields::IndexedFields;
use crate::schema::BucketKey;
use crate::version::Version;

/// Upper limit for revisions. No real cluster reaches it. A file with a higher one is damaged, and further revisions
/// could overflow.
pub const REVISION_MAX: i64 = i64::MAX / 2;

/// Callback for each revision. [`ControlFlow::Break`] ends the reading.
pub type VisitSummary<'v> = &'v mut (dyn FnMut(Summary<'_>) -> ControlFlow<()> + 'v);

/// A stored revision without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary<'a> {
    /// The user's key.
    pub key: &'a [u8],
    /// The revision, and what is known about its pair.
    pub version: Version,
}

impl<'a> Summary<'a> {
    /// Summarizes an entry of the key bucket.
    ///
    /// # Errors
    /// The key is no revision, or the value is no key-value pair.
    pub fn of(key: &[u8], value: &'a [u8]) -> Result<Self, ReadError> {
        let at = BucketKey::decode(key).map_err(|error| ReadError(error.to_string()))?;
        let (main, sub) = (at.revision.main, at.revision.sub);
        let fields = IndexedFields::decode(value)
            .map_err(|e| ReadError(format!("revision {main}.{sub} holds no key-value: {e}")))?;
        let sub = u32::try_from(sub)
            .map_err(|_| ReadError(format!("sub-revision of {main}.{sub} is too large")))?;
        if main > REVISION_MAX {
            return Err(ReadError(format!("revision {main}.{sub} is too large")));
        }
        let put = (!at.tombstone).then_some((fields.create_revision, fields.version, fields.lease));
        Ok(Summary {
            key: fields.key,
            version: Version::new((main, sub), put, value),
        })
    }
}
