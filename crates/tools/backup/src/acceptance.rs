//! Finds the series that wait for an operator, because one of them does not descend from the series before it. That earlier
//! series may be the only copy of the data, so readers must name a series, and nothing expires.

use std::fmt;

use bytes::Bytes;

use crate::catalog::{Catalog, Series};
use crate::error::Error;
use crate::names::SeriesMark;
use crate::storage::{Content, Storage};

/// A break between two series that no operator has accepted. The fields are numbers of series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unaccepted {
    /// The last series with a snapshot before the break.
    pub before: u64,
    /// The first series after the break.
    pub first: u64,
    /// The latest series after the break that can be restored, or else the first.
    pub latest: u64,
}

impl Unaccepted {
    /// Finds the first break after the last accepted series. The names of the files are enough.
    #[must_use]
    pub fn of(catalog: &Catalog) -> Option<Self> {
        let all = &catalog.series;
        let accepted = all.iter().rposition(|it| it.has(SeriesMark::Accepted));
        let mut before: Option<&Series> = None;
        for (at, series) in all.iter().enumerate() {
            if let Some(before) = before
                && Some(at) > accepted
                && breaks_with(series, before)
            {
                let latest = all[at..].iter().rfind(|it| !it.fulls.is_empty());
                return Some(Self {
                    before: before.number(),
                    first: series.number(),
                    latest: latest.unwrap_or(series).number(),
                });
            }
            before = Some(series).filter(|it| !it.fulls.is_empty()).or(before);
        }
        None
    }
}

/// A run that has no state to compare with sets no mark. A revision that went back needs none.
fn breaks_with(series: &Series, before: &Series) -> bool {
    let first = series.fulls.first();
    series.has(SeriesMark::Diverged)
        || first.is_some_and(|full| full.name.revision < before.highest_revision())
}

impl fmt::Display for Unaccepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            before,
            first,
            latest,
        } = self;
        write!(
            f,
            "series {first} does not descend from series {before}, so the cluster may have lost its data. \
             To read or restore the earlier data, add --series {before}. \
             If series {latest} has the right data, run `etcdutl backup accept` with --series {latest}"
        )
    }
}

/// Records that a series has the right data. This settles all breaks before it.
///
/// # Errors
/// The backup has no such series with a snapshot, or the store refuses.
pub async fn accept(storage: &Storage, number: u64) -> Result<(), Error> {
    let catalog = Catalog::read_existing(storage).await?;
    let mut restorable = catalog.series.iter().filter(|it| !it.fulls.is_empty());
    let series = restorable.find(|it| it.number() == number).ok_or_else(|| {
        Error::NotCovered(format!(
            "the backup has no series {number} with a full snapshot; `etcdutl backup list` shows the series"
        ))
    })?;
    let mark = SeriesMark::Accepted.of(&series.name);
    storage.put(&mark, Content::Bytes(Bytes::new())).await
}
