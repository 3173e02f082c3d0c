//! Tells a reader that a series may be of another cluster than the one that the reader means.

use crate::acceptance::Unaccepted;
use crate::catalog::Catalog;
use crate::error::Error;

/// Returns a warning about a series that the user has not named.
///
/// # Errors
/// The series is unconfirmed or follows another one, and a run has seen a second cluster. Or it may have data of two clusters,
/// or is not accepted.
pub fn about(catalog: &Catalog, name: &str) -> Result<Option<String>, Error> {
    let Some(at) = catalog.series.iter().position(|it| it.name == name) else {
        return Ok(None);
    };
    let (earlier, series, later) = (
        &catalog.series[..at],
        &catalog.series[at],
        &catalog.series[at + 1..],
    );
    let number = series.number();
    if catalog.series[at..].iter().any(|it| it.is_mixed) {
        return Err(Error::NotCovered(format!(
            "series {number} may have data of two clusters, because a proxy has passed the calls of the run to both: \
             choose a series and a time from before that in `etcdutl backup list`, and add --series"
        )));
    }
    if let Some(unaccepted) = Unaccepted::of(catalog).filter(|it| it.first <= number) {
        return Err(Error::NotCovered(unaccepted.to_string()));
    }
    let doubt = match earlier.iter().rfind(|it| !it.fulls.is_empty()) {
        _ if series.is_unconfirmed => format!(
            "series {number} may be of a copy or another cluster, because at most half of the endpoints have led to its cluster"
        ),
        // One name can lead to two clusters. The run cannot tell that from a restore, or from a compaction.
        Some(before) => format!(
            "this state is from series {number}, which does not continue series {} ({})",
            before.number(),
            series.reason
        ),
        None => return Ok(None),
    };
    let confirmed = later
        .iter()
        .find(|it| series.is_unconfirmed && !it.is_unconfirmed);
    let evidence = confirmed.map(|it| format!("series {} does not continue it", it.number()));
    match evidence.or_else(|| catalog.state.as_ref()?.two_clusters_warning()) {
        Some(evidence) => Err(Error::NotCovered(format!(
            "{doubt}; {evidence}: choose a series from `etcdutl backup list`, and add --series"
        ))),
        None => Ok(Some(doubt)),
    }
}
