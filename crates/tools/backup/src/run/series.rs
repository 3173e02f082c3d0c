//! Chooses the series of a session: continues the last one, or begins a new one if that is impossible.

use ferrite_client::Client;

use super::Context;
use super::origin::Position;
use super::query::{self, Current};
use crate::catalog::{Catalog, Series};
use crate::error::Error;
use crate::moment::Moment;
use crate::names::{self, FullName};
use crate::state::{SeriesInfo, State, VERSION};
use crate::storage::Content;

/// Where a session begins.
pub struct Start {
    /// Name of the series.
    pub series: String,
    /// The position after which changes are received.
    pub at: Position,
    /// The revision of the cluster. Changes up to it were made while no run was watching.
    pub current: i64,
    /// Until when `at` is known to have been the latest position; `None` if it still is.
    pub confirmed: Option<Moment>,
    /// The last full snapshot of the series.
    pub full: Option<FullName>,
    /// The last snapshot of the users, if it is later.
    pub users: Option<FullName>,
    /// The description of the series, if it [waits for a confirmation](confirm).
    pub unconfirmed: Option<SeriesInfo>,
}

/// Finds the start of a session. `interrupted` is the reason why the last series cannot be continued.
///
/// # Errors
/// The cluster or the store does not respond.
pub async fn start(
    context: &Context,
    state: &State,
    interrupted: Option<String>,
) -> Result<Start, Error> {
    let (client, now) = context.source.begin().await?;
    context
        .source
        .check_at_start(interrupted.is_some(), context.settings.every)
        .await?;
    let (is_confirmed, replacement) = (context.source.is_confirmed(), context.source.replacement());
    // A state of 0.3.0 names no endpoints, so more than half of the given ones stand for them.
    let is_upgrade = state.endpoints.is_empty() && is_confirmed;
    let catalog = Catalog::read(&context.storage).await?;
    let reason = match (interrupted, catalog.latest().zip(catalog.series.last())) {
        (_, Some(((series, _), _))) if series.is_mixed => {
            Some("an endpoint has led to two clusters".to_owned())
        }
        (Some(reason), _) => Some(reason),
        (None, None) => None,
        (None, Some(_)) if replacement.is_some() => replacement,
        // The last series got no snapshot. The reason why the one before it has ended still holds.
        (None, Some(((series, _), last))) if series.name != last.name => Some(last.reason.clone()),
        (None, Some(((series, _), _))) if series.cluster_id == 0 => {
            Some("the cluster of the last series is unknown".to_owned())
        }
        (None, Some(((series, _), _))) if series.cluster_id != now.cluster_id => Some(format!(
            "the endpoints belong to another cluster, {:x} instead of {:x}",
            now.cluster_id, series.cluster_id
        )),
        (None, Some(((series, _), _)))
            if context.source.is_new() && (series.is_unconfirmed || !is_upgrade) =>
        {
            Some("no endpoint is known to lead to the cluster of the last series".to_owned())
        }
        (None, Some(((series, point), _))) => {
            if state.series == series.name
                && let Some(at) = position_at(client, state, point.revision, now).await?
            {
                let text = format!("continuing after revision {}", point.revision);
                context.status.report("info", &text);
                return Ok(Start {
                    series: series.name.clone(),
                    at,
                    current: now.revision,
                    confirmed: (now.revision != point.revision).then_some(point.time),
                    full: series.fulls.last().map(|full| full.name.clone()),
                    users: series.latest_users().cloned(),
                    unconfirmed: series.is_unconfirmed.then(|| info_of(series)),
                });
            }
            Some("the state of the backup is missing or outdated, and does not show that the cluster is the same".to_owned())
        }
    };
    let sums = query::sums_of(client, now.revision).await?;
    if let Some(reason) = &reason {
        context.status.gap();
        let text = format!("{reason}; starting again with a full snapshot");
        context.status.report("warn", &text);
    }
    let info = SeriesInfo {
        version: VERSION,
        cluster_id: now.cluster_id,
        reason: reason.unwrap_or_else(|| "the backup began".to_owned()),
        unconfirmed: !is_confirmed,
        mixed: false,
    };
    Ok(Start {
        series: create(context, &catalog, &info).await?,
        at: Position {
            revision: now.revision,
            sums,
            cluster_id: now.cluster_id,
            raft_term: now.raft_term,
        },
        current: now.revision,
        confirmed: None,
        full: None,
        users: None,
        unconfirmed: info.unconfirmed.then_some(info),
    })
}

/// Returns the position at the last revision of the files; `None` if the cluster may be another one with the same ID. Only the state
/// has checksums to compare. It has another revision if a run was killed between its two writes, or if files are lost.
async fn position_at(
    client: &Client,
    state: &State,
    revision: i64,
    now: Current,
) -> Result<Option<Position>, Error> {
    let mut sums = state.revision_sums;
    if revision != state.revision {
        let Some(expected) = sums.filter(|_| now.revision >= revision.max(state.revision)) else {
            return Ok(None);
        };
        let Some(found) = query::sums_of(client, state.revision).await? else {
            return Ok(None);
        };
        if !query::are_same(client, state.revision, found, expected).await? {
            return Ok(None);
        }
        sums = None;
    }
    if sums.is_none() && now.revision >= revision {
        sums = query::sums_of(client, revision).await?;
    }
    Ok(Some(Position {
        revision,
        sums,
        cluster_id: now.cluster_id,
        raft_term: state.raft_term,
    }))
}

/// Creates the next series. Returns its name.
async fn create(context: &Context, catalog: &Catalog, info: &SeriesInfo) -> Result<String, Error> {
    let numbers = catalog
        .series
        .iter()
        .filter_map(|one| names::series_number(&one.name));
    let series = names::series(numbers.max().unwrap_or(0) + 1, &context.run);
    describe(context, &series, info).await?;
    Ok(series)
}

/// Removes the mark of an unconfirmed series once more than half of the endpoints have led to its cluster.
pub async fn confirm(context: Context, series: String, mut info: SeriesInfo) {
    let text =
        "the series is unconfirmed until more than half of the endpoints have led to its cluster";
    context.status.report("warn", text);
    info.unconfirmed = false;
    loop {
        tokio::time::sleep(context.settings.every).await;
        if context.source.is_confirmed() {
            match describe(&context, &series, &info).await {
                Ok(()) => return context.status.report("info", "the series is confirmed"),
                Err(error) => context.status.failed(&error),
            }
        }
    }
}

/// Marks the latest series as read from a [mixed](super::mixed) endpoint.
///
/// # Errors
/// The store does not respond.
pub async fn mark_mixed(context: &Context) -> Result<(), Error> {
    let catalog = Catalog::read(&context.storage).await?;
    let Some((series, _)) = catalog.latest() else {
        return Ok(());
    };
    let info = SeriesInfo {
        mixed: true,
        ..info_of(series)
    };
    describe(context, &series.name, &info).await
}

fn info_of(series: &Series) -> SeriesInfo {
    SeriesInfo {
        version: VERSION,
        cluster_id: series.cluster_id,
        reason: series.reason.clone(),
        unconfirmed: series.is_unconfirmed,
        mixed: series.is_mixed,
    }
}

async fn describe(context: &Context, series: &str, info: &SeriesInfo) -> Result<(), Error> {
    let text = serde_json::to_vec_pretty(info)
        .map_err(|error| Error::damaged(names::SERIES, error.to_string()))?;
    let name = format!("{series}/{}", names::SERIES);
    let content = Content::Bytes(text.into());
    context.storage.put(&name, content).await
}
