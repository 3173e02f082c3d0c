//! `history`: prints each change of some keys since the last compaction, and ends at the present.

use std::time::{Duration, Instant};

use ferrite_cli::history::Printer;
use ferrite_cli::program::Invocation;
use ferrite_client::{WatchEvent, Watcher, pb};

use crate::console;
use crate::exit::{self, Failure};
use crate::session::Session;

/// Interval between two requests for progress. A member of etcd drops a request while the watcher is behind.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// The first version of etcd that answers a request for progress only after all earlier events.
const EXACT_PROGRESS_SINCE: [u64; 3] = [3, 5, 13];

/// `history`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let (key, range_end) = super::key_or_prefix(call, "history")?;
    let session = &Session::open(call)?;
    let is_diff = call.values.bool("diff");
    let mut printer = Printer::new(session.printer.wants_json()?, is_diff);
    let client = session.client().await?;
    let request = pb::RangeRequest {
        key: key.clone(),
        count_only: true,
        ..Default::default()
    };
    let header = client.kv().range(request).await?.into_inner().header;
    let end = header.unwrap_or_default().revision;
    // Only later versions may refuse the status.
    if let Ok(pb::StatusResponse { version, .. }) = client.status().await
        && version
            .split(['.', '-'])
            .map_while(|it| it.parse::<u64>().ok())
            .lt(EXACT_PROGRESS_SINCE)
    {
        let text = format!(
            "etcd {version} cannot tell where the history ends; use \"etcdctl watch --rev\""
        );
        return Err(Failure::new(exit::BAD_FEATURE, text));
    }
    let mut request = pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: 1,
        prev_kv: is_diff,
        ..Default::default()
    };
    let client = session.client_without_timeout().await?;
    let printed = loop {
        let mut watcher = Watcher::new(client.clone(), true);
        watcher.add(request.clone());
        match print_until(&mut watcher, (end, session.command_timeout()), &mut printer).await {
            Ok(Some(compacted)) if printer.is_empty() => request.start_revision = compacted,
            Ok(Some(_)) => {
                let text = "the rest of the history was compacted while it was read";
                break Err(Failure::new(exit::ERROR, text));
            }
            ended => break ended.map(drop),
        }
    };
    printer.flush();
    printed?;
    printer.finish();
    if let first @ 2.. = request.start_revision {
        console::err(&format!(
            "Note: the changes before revision {first} are compacted. \"etcdutl backup history\" finds them in a backup."
        ));
    }
    Ok(())
}

/// Prints the events up to revision `end`, and waits for each response at most for `limit`. Returns the compacted revision if some are missing.
async fn print_until(
    watcher: &mut Watcher,
    (end, limit): (i64, Duration),
    printer: &mut Printer,
) -> Result<Option<i64>, Failure> {
    let mut answered = Instant::now();
    loop {
        if answered.elapsed() > limit {
            let text = "no member has told the end of the history in time, so changes may be missing. A gRPC proxy never tells it: name a member, or raise --command-timeout";
            return Err(Failure::new(exit::ERROR, text));
        }
        let response = match tokio::time::timeout(PROGRESS_INTERVAL, watcher.next()).await {
            Ok((_, WatchEvent::Response(response))) => response,
            Ok((_, WatchEvent::Failed(error))) => return Err(Failure::new(exit::ERROR, error)),
            Ok((_, WatchEvent::Closed)) => {
                return Err(Failure::new(exit::ERROR, "the member has ended the watch"));
            }
            Ok((_, WatchEvent::Created)) | Err(_) => {
                watcher.ask_progress();
                continue;
            }
        };
        if response.compact_revision != 0 {
            return Ok(Some(response.compact_revision));
        }
        let revision = |event: &ferrite_proto::mvccpb::Event| {
            event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
        };
        let events = response
            .events
            .iter()
            .filter(|event| revision(event) <= end);
        events.for_each(|event| printer.print(event, None));
        answered = Instant::now();
        // The header of a response with events may name a later revision than they reach.
        let reached = response.events.last().map(revision);
        if reached.unwrap_or(response.header.unwrap_or_default().revision) >= end {
            return Ok(None);
        }
    }
}
