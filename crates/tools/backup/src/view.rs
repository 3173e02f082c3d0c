//! Reads keys as they were at a revision, without restoring a cluster, and compares two states.

use std::collections::BTreeMap;

use bytes::Bytes;
use ferrite_client::prefix_end;
use ferrite_mvcc::schema::{Bucket, BucketKey};
use ferrite_proto::mvccpb::{Event, KeyValue, event::EventType};
use prost::Message;

use crate::changes::{self, Record};
use crate::error::Error;
use crate::history::{Chosen, History};
use crate::moment::Moment;
use crate::temporary;

/// Keys in ascending order, with their values.
pub type Keys = BTreeMap<Bytes, KeyValue>;

/// The keys to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// One key.
    Key(Bytes),
    /// All keys that begin with this; all keys if it is empty.
    Prefix(Bytes),
}

impl Selection {
    /// Whether the key is selected.
    #[must_use]
    pub fn has(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(one) => one == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }

    /// The first key and the end of the range in a request.
    #[must_use]
    pub fn range(&self) -> (Bytes, Bytes) {
        let zero = Bytes::from_static(b"\0");
        match self {
            Self::Key(key) => (key.clone(), Bytes::new()),
            Self::Prefix(prefix) if prefix.is_empty() => (zero.clone(), zero),
            Self::Prefix(prefix) => (prefix.clone(), prefix_end(prefix)),
        }
    }
}

/// Reads the selected keys at a revision. Other keys are not kept in memory.
///
/// # Errors
/// The backup does not contain the revision, or no undamaged files contain it.
pub async fn keys_at(
    history: &mut History,
    chosen: &Chosen,
    selection: &Selection,
) -> Result<Keys, Error> {
    let (keys, _) = keys_where(history, chosen, |key| selection.has(key)).await?;
    Ok(keys)
}

/// Reads the keys at a revision for which `is_selected` is true. Also returns when the revision arrived, unless it is that
/// of a full snapshot.
///
/// # Errors
/// The same as for [`keys_at`].
pub async fn keys_where(
    history: &mut History,
    chosen: &Chosen,
    is_selected: impl Fn(&[u8]) -> bool,
) -> Result<(Keys, Option<Moment>), Error> {
    let start = |file| {
        let mut keys = Keys::new();
        let db = temporary::open_database(&file)?;
        let tx = db.begin_read()?;
        let Some(bucket) = tx.bucket(Bucket::Key.name().as_bytes())? else {
            return Ok((keys, None));
        };
        let visited = bucket.try_scan(None, |at, value| {
            let (is_deleted, kv) = entry(at, value)?;
            if is_deleted {
                keys.remove(&kv.key);
            } else if is_selected(&kv.key) && !kv.key.is_empty() {
                keys.insert(kv.key.clone(), kv);
            }
            Ok(())
        })?;
        visited.map(|()| (keys, None)).map_err(Error::Snapshot)
    };
    let mut clock = None;
    history
        .replay(chosen, start, |(keys, arrived), record| {
            if let Record::Time(time) = record {
                clock = Some(time);
            }
            let Record::Event(event) = record else {
                return Ok(());
            };
            *arrived = clock;
            let deleted = event.r#type() == EventType::Delete;
            match event.kv {
                Some(kv) if !is_selected(&kv.key) => {}
                Some(kv) if deleted => {
                    keys.remove(&kv.key);
                }
                Some(kv) => {
                    keys.insert(kv.key.clone(), kv);
                }
                None => {}
            }
            Ok(())
        })
        .await
}

/// Visits the changes of the selected keys after a revision, up to the next gap. Each comes with the time at which it has arrived in the backup,
/// and with its previous value if `wants_previous` is set.
///
/// # Errors
/// The same as for [`keys_at`], or a file with changes is damaged.
pub async fn changes_after(
    history: &mut History,
    start: &Chosen,
    selection: &Selection,
    wants_previous: bool,
    mut visit: impl FnMut(&Event, Option<Moment>),
) -> Result<(), Error> {
    let mut keys = match wants_previous {
        true => Some(keys_at(history, start, selection).await?),
        false => None,
    };
    let series = history.series_named(&start.series);
    let mut done = start.revision;
    for file in series
        .map(|it| it.chain(start.revision))
        .unwrap_or_default()
    {
        let mut clock = None;
        let records = history.records(file, |_, record| {
            match record {
                Record::Time(time) => clock = Some(time),
                // Files may overlap.
                Record::Event(mut event) if changes::revision(&event) > done => {
                    let Some(kv) = event.kv.clone().filter(|kv| selection.has(&kv.key)) else {
                        return Ok(());
                    };
                    event.prev_kv = keys.as_mut().and_then(|keys| match event.r#type() {
                        EventType::Put => keys.insert(kv.key.clone(), kv),
                        EventType::Delete => keys.remove(&kv.key),
                    });
                    visit(&event, clock);
                }
                _ => {}
            }
            Ok(())
        });
        records.await?;
        done = file.name.to;
    }
    Ok(())
}

fn entry(at: &[u8], value: &[u8]) -> Result<(bool, KeyValue), String> {
    let at = BucketKey::decode(at).map_err(|error| error.to_string())?;
    let kv = KeyValue::decode(value).map_err(|error| error.to_string())?;
    Ok((at.tombstone, kv))
}

/// The difference of a key between two states.
#[derive(Clone, Debug, PartialEq)]
pub enum Difference {
    /// It exists only in the later state.
    Created(KeyValue),
    /// It exists only in the earlier state.
    Deleted(KeyValue),
    /// Its value or its lease differs. The earlier key-value comes first.
    Changed(KeyValue, KeyValue),
}

impl Difference {
    /// The key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Created(kv) | Self::Deleted(kv) | Self::Changed(kv, _) => &kv.key,
        }
    }
}

/// Compares two states by their values and leases. The result is in ascending order of the keys.
#[must_use]
pub fn differences(earlier: &Keys, later: &Keys) -> Vec<Difference> {
    let mut found: Vec<Difference> = Vec::new();
    for (key, old) in earlier {
        match later.get(key) {
            None => found.push(Difference::Deleted(old.clone())),
            Some(new) if new.value != old.value || new.lease != old.lease => {
                found.push(Difference::Changed(old.clone(), new.clone()));
            }
            Some(_) => {}
        }
    }
    let created = later.iter().filter(|(key, _)| !earlier.contains_key(*key));
    found.extend(created.map(|(_, new)| Difference::Created(new.clone())));
    found.sort_by(|a, b| a.key().cmp(b.key()));
    found
}
