//! `move-leader`, `alarm …`, `defrag`.

use std::time::{Duration, Instant};

use ferrite_cli::program::Invocation;
use ferrite_cli::progress::{Progress, Unit};
use ferrite_client::pb::alarm_request::AlarmAction;
use ferrite_client::status::member_id;
use ferrite_client::{describe, pb};

use super::{endpoint, one_word};
use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::{duration, parse_uint};
use crate::session::Session;

/// Interval at which progress is shown on a terminal.
const TICK: Duration = Duration::from_millis(250);

/// `move-leader`.
pub async fn move_leader(call: &Invocation) -> Result<(), Failure> {
    let target = one_word(&call.words, "move-leader command needs 1 argument")?;
    let target = parse_uint(&target, 16).map_err(Failure::args)?;
    let session = &Session::open(call)?;
    let endpoints = session.members().await?;
    for endpoint in &endpoints {
        let client = session.client_at(endpoint).await?;
        let status = client.status().await?;
        let member = member_id(&status);
        if status.leader == member {
            let request = pb::MoveLeaderRequest { target_id: target };
            let response = client.maintenance().move_leader(request).await?;
            return session
                .printer
                .move_leader(member, target, response.get_ref());
        }
    }
    Err(Failure::args(format!(
        "no leader endpoint given at [{}]",
        endpoints.join(" ")
    )))
}

/// `alarm list`.
pub async fn alarm_list(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let client = session.client().await?;
    session.printer.alarms(&client.alarms().await?)
}

/// `alarm disarm`: disarms every active alarm.
pub async fn alarm_disarm(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let mut all = pb::AlarmResponse::default();
    for alarm in client.alarms().await?.alarms {
        let request = pb::AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let response = client.maintenance().alarm(request).await?.into_inner();
        all.alarms.extend(response.alarms);
    }
    session.printer.alarms(&all)
}

/// `defrag`.
pub async fn defrag(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let mut failed = false;
    for endpoint in endpoint::endpoints(session).await? {
        let client = session.client_at(&endpoint).await?;
        let start = Instant::now();
        let mut maintenance = client.maintenance();
        let call = maintenance.defragment(pb::DefragmentRequest {});
        let result = with_progress(&format!("defragmenting {endpoint}"), call).await;
        let took = duration(start.elapsed());
        match result {
            Ok(_) => console::line(&format!(
                "Finished defragmenting etcd member[{endpoint}]. took {took}"
            )),
            Err(status) => {
                failed = true;
                endpoint::print_cause(&status);
                console::err(&format!(
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({})",
                    describe(&status)
                ));
            }
        }
    }
    if failed {
        return Err(Failure::silent(exit::ERROR));
    }
    Ok(())
}

/// Waits for `work` and shows progress on a terminal.
async fn with_progress<T>(what: &str, work: impl Future<Output = T>) -> T {
    let mut progress = Progress::new(what, Unit::Count, None);
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(TICK, &mut work).await {
            Ok(result) => return result,
            Err(_) => progress.set(0),
        }
    }
}
