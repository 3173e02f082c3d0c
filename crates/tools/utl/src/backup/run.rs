//! `backup run`: follows a cluster and saves every change.

use std::sync::Arc;

use ferrite_backup::run::status::Status;
use ferrite_backup::run::{self, Settings};
use ferrite_backup::{Moment, Recipients, Storage, parse_span};
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::go_text;
use ferrite_salvage::log;
use tokio::signal::unix::{SignalKind, signal};

use super::{bad, connect};
use crate::error::{ERROR, Failure};

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let every = values.duration("every");
    if every.is_zero() {
        return Err(bad("--every must be positive"));
    }
    let settings = Settings {
        every,
        full_every: parse_span(&values.text("full-every"))?,
        keep: parse_span(&values.text("keep"))?,
        recipients: Recipients::parse(&values.list("encrypt-to"))?,
        work_dir: values.path("work-dir"),
        clock: Moment::now,
    };
    if settings.full_every < every {
        return Err(bad("--full-every must not be shorter than --every"));
    }
    let report = |level: &str, text: &str| match level {
        "warn" => log::warn(text, &[]),
        _ => log::info(text, &[]),
    };
    let status = Arc::new(Status::new(every, Box::new(report)));
    let address = values.text("listen-metrics");
    if !address.is_empty() {
        let serving = ferrite_net::listen(&address, ferrite_net::ListenOptions::default())
            .map_err(std::io::Error::other)
            .and_then(|listener| run::http::serve(listener, Arc::clone(&status)));
        serving.map_err(|error| {
            let reason = go_text::system(&error);
            bad(format!("--listen-metrics {address}: {reason}"))
        })?;
    }
    let client = connect::client(values).await?;
    let fail = |error: std::io::Error| Failure::new(ERROR, format!("signals: {error}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(fail)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(fail)?;
    let stop = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    Ok(run::run(client, storage, settings, status, stop).await?)
}
