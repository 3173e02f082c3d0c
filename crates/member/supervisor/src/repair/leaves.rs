//! Finds out which pairs of the damaged leaves are lost, and fetches them.
//!
//! The branches state the range of revisions in a leaf, and the index file has the length and the checksum of each. No other leaf
//! is read.

use std::collections::BTreeSet;

use bytes::Bytes;
use ferrite_bolt::{Bucket as Tree, Condition, Error as BoltError, LeafPlace, LeafValue};
use ferrite_datadir::index_file::{LiveRevisions, Section};
use ferrite_injected_bugs::injected_bug;
use ferrite_mvcc::schema::Bucket;
use ferrite_mvcc::{Store, Version};
use ferrite_peer::{REVISIONS_BYTES, RevisionsRequest};
use ferrite_proto::mvccpb::KeyValue;
use prost::Message as _;

use super::{Donors, Running};

/// Most bytes of pairs that one attempt holds in memory. Further leaves wait for the next one.
const SURVEY_BYTES_MAX: usize = 64 << 20;
/// Most revisions in one request.
const REQUEST_REVISIONS_MAX: usize = 1000;
/// Most keys in a line of the log.
const NAMED_KEYS_MAX: usize = 20;

/// A revision, as the index file describes it.
#[derive(Clone)]
struct Expected {
    key: Bytes,
    version: Version,
}

impl Expected {
    fn stored_key(&self) -> Bytes {
        Bytes::copy_from_slice(&self.version.key().encode())
    }

    fn matches(&self, pair: &[u8]) -> bool {
        pair.len() == self.version.length as usize && crc32c::crc32c(pair) == self.version.checksum
    }

    /// Whether a later change had replaced it at the revision `at`.
    fn is_superseded(&self, store: &Store, at: i64) -> bool {
        self.version.main < at && store.last_change(&self.key, at) != Some(self.version.main)
    }

    fn verify(&self, store: &Store, given_up_at: i64, value: &mut LeafValue) {
        if self.version.tombstone {
            // A deletion stores only its key.
            let pair = KeyValue {
                key: self.key.clone(),
                ..KeyValue::default()
            }
            .encode_to_vec();
            if self.matches(&pair) {
                value.bytes = pair.into();
            }
        }
        if self.matches(&value.bytes) {
            value.condition = Condition::Sound;
        } else if self.is_superseded(store, given_up_at) {
            value.condition = Condition::Lost;
        }
    }
}

/// What the damaged leaves of the key bucket hold.
#[derive(Default)]
pub(super) struct Survey {
    lost: Vec<Expected>,
    /// Verified pairs whose leaves must be written again, by their keys in the file.
    verified: Vec<(Bytes, Bytes)>,
    /// The damaged pages that are no part of these leaves.
    pub(super) other_pages: BTreeSet<u64>,
    /// Commits wait for an unreadable value, unless it was superseded at this revision.
    given_up_at: i64,
}

impl Survey {
    /// Examines the leaves with these pages. From then on, reads and commits can use their sound pairs. Until the damage `has_lasted`, a
    /// read error may pass, so only compacted revisions are given up.
    pub(super) fn of(member: &Running, pages: &[u64], has_lasted: bool) -> Survey {
        let mut survey = Survey {
            given_up_at: match has_lasted {
                true => member.store.current_revision(),
                false => member.store.compact_revision(),
            },
            other_pages: pages.iter().copied().collect(),
            ..Survey::default()
        };
        if !pages.is_empty()
            && let Err(error) = survey.examine(member, pages)
        {
            tracing::warn!(%error, "cannot find out what the damaged pages hold");
        }
        survey
    }

    fn examine(&mut self, member: &Running, pages: &[u64]) -> std::io::Result<()> {
        let view = member
            .engine
            .settled_view()
            .map_err(std::io::Error::other)?;
        let tree = view
            .tx()
            .bucket(Bucket::Key.name().as_bytes())
            .map_err(std::io::Error::other)?;
        let (Some(tree), Some(index)) = (tree, view.index()) else {
            return Ok(());
        };
        let mut places = tree.leaves_at(pages).map_err(std::io::Error::other)?;
        places.sort_by(|one, other| one.keys.cmp(&other.keys));
        for (place, revisions) in places.iter().zip(revisions_in(&places, index)?) {
            self.examine_leaf(&member.store, &tree, place, &revisions)
                .map_err(std::io::Error::other)?;
        }
        Ok(())
    }

    fn examine_leaf(
        &mut self,
        store: &Store,
        tree: &Tree,
        place: &LeafPlace,
        revisions: &[Expected],
    ) -> Result<(), BoltError> {
        let layout: Vec<_> = revisions
            .iter()
            .map(|revision| (revision.stored_key(), revision.version.length as usize))
            .collect();
        let (mut lost, mut sound) = (Vec::new(), None);
        let span = tree.substitute(place, &layout, |position, value| {
            revisions[position].verify(store, self.given_up_at, value);
            match value.condition {
                Condition::Sound => sound = Some((layout[position].0.clone(), value.bytes.clone())),
                _ => lost.push(revisions[position].clone()),
            }
        })?;
        if let Some(span) = span {
            for page in place.page..place.page + span {
                self.other_pages.remove(&page);
            }
            // Any one pair makes a commit replace the leaf.
            self.verified.extend(sound.filter(|_| lost.is_empty()));
            self.lost.append(&mut lost);
        }
        Ok(())
    }

    /// Whether there is a damaged leaf whose revisions are known.
    pub(super) fn has_leaves(&self) -> bool {
        !self.lost.is_empty() || !self.verified.is_empty()
    }

    /// Whether all damage is in revisions that the running compaction deletes.
    pub(super) fn is_being_compacted(&self, store: &Store) -> bool {
        let is_released = |lost: &Expected| lost.is_superseded(store, store.compact_revision());
        self.other_pages.is_empty() && !self.lost.is_empty() && self.lost.iter().all(is_released)
    }

    /// Names the lost pairs.
    pub(super) fn lost_keys(&self) -> String {
        let name = |lost: &Expected| {
            format!(
                "{:?} at revision {}",
                String::from_utf8_lossy(&lost.key),
                lost.version.main
            )
        };
        let mut names: Vec<String> = self.lost.iter().take(NAMED_KEYS_MAX).map(name).collect();
        if self.lost.len() > names.len() {
            names.push(format!("{} more", self.lost.len() - names.len()));
        }
        if !self.other_pages.is_empty() {
            names.push(format!(
                "the unknown content of {} pages",
                self.other_pages.len()
            ));
        }
        names.join(", ")
    }

    /// Asks a member for the lost pairs, and takes those with the right checksum. Returns the number of bytes that it has sent.
    pub(super) fn fetch(&mut self, member: &Running, donors: &dyn Donors, url: &str) -> usize {
        let (mut rest, mut bytes) = (std::mem::take(&mut self.lost), 0);
        while !rest.is_empty() {
            let asked = &rest[..rest.len().min(REQUEST_REVISIONS_MAX)];
            let longest = asked.iter().map(|lost| lost.version.length as usize).max();
            let request = RevisionsRequest {
                cluster_id: member.cluster.id,
                member_id: member.id,
                revisions: asked
                    .iter()
                    .map(|lost| (lost.version.main, lost.version.sub.into()))
                    .collect(),
                response_bytes_max: 2 * REVISIONS_BYTES + longest.unwrap_or(0),
            };
            let pairs = donors.revisions(url, &request).unwrap_or_else(|error| {
                tracing::debug!(from = url, %error, "cannot fetch revisions");
                Vec::new()
            });
            if pairs.is_empty() {
                break;
            }
            for (lost, pair) in rest
                .drain(..pairs.len().min(request.revisions.len()))
                .zip(pairs)
            {
                bytes += pair.len();
                match lost.matches(&pair)
                    || (injected_bug!("repair-trusts-pairs") && !pair.is_empty())
                {
                    true => self.verified.push((lost.stored_key(), pair)),
                    false => self.lost.push(lost),
                }
            }
        }
        self.lost.append(&mut rest);
        bytes
    }

    /// Takes the pairs to write again.
    pub(super) fn take_verified(&mut self) -> Vec<(Bytes, Bytes)> {
        std::mem::take(&mut self.verified)
    }
}

/// Returns the revisions of each leaf, until they have [`SURVEY_BYTES_MAX`]. `places` are in the order of their keys.
fn revisions_in(places: &[LeafPlace], index: Section) -> std::io::Result<Vec<Vec<Expected>>> {
    let (mut complete, mut current, mut bytes) = (Vec::new(), Vec::new(), 0);
    let mut revisions = LiveRevisions::new(index);
    while complete.len() < places.len() {
        let read = revisions.step(|summary| {
            let stored_key = summary.version.key().encode();
            while let Some((from, to)) = places.get(complete.len()).map(|place| &place.keys)
                && stored_key[..] >= from[..]
            {
                if to.as_ref().is_none_or(|to| stored_key[..] < to[..]) {
                    bytes += summary.version.length as usize;
                    current.push(Expected {
                        key: Bytes::copy_from_slice(summary.key),
                        version: summary.version,
                    });
                    break;
                }
                complete.push(std::mem::take(&mut current));
                if bytes >= SURVEY_BYTES_MAX {
                    complete.resize(places.len(), Vec::new());
                }
            }
            Ok(())
        })?;
        if read.is_none() {
            complete.push(current);
            break;
        }
    }
    Ok(complete)
}
