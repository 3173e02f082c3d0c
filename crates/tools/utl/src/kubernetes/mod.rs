//! `kubernetes`: the commands that the pods of the Helm chart run. The crate `ferrite-controller` makes their decisions.

mod addresses;
mod api;
mod client_policy;
mod cluster_secret;
mod control;
mod error;
pub mod flags;
mod leave;
mod observe;
mod prepare;
mod release;
mod restore;
mod restored_volume;
mod snapshots;
mod state;
mod steps;
mod throttle;
mod transfer;

use std::time::Duration;

use ferrite_cli::program::Invocation;
use ferrite_salvage::log;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::Failure;
use error::{ChartError, Result};
use release::Release;

/// The pause before a command looks at Kubernetes again.
const PAUSE: Duration = Duration::from_millis(500);

/// The subcommands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KubernetesCommand {
    /// Runs the controller.
    Control,
    /// Creates the cluster secret, unless it exists.
    CreateSecret,
    /// Removes surplus members before their pod ends.
    Leave,
    /// Prepares a volume before its member starts.
    Prepare,
    /// Makes room for a snapshot.
    Prune,
    /// Reads a backup, and sends it to the first pod.
    Restore,
}

/// Runs a subcommand.
///
/// # Errors
/// An argument is invalid, or the operation failed.
pub fn run(what: KubernetesCommand, call: &Invocation) -> Result<(), Failure> {
    let Invocation { values, words, .. } = call;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ChartError::from)?;
    let command = async {
        match what {
            KubernetesCommand::Control => control::run(&Release::of(values)?, values).await,
            KubernetesCommand::CreateSecret => cluster_secret::create(&Release::of(values)?).await,
            KubernetesCommand::Leave => leave::run(&Release::of(values)?).await,
            KubernetesCommand::Prepare => prepare::run(&Release::of(values)?, values).await,
            KubernetesCommand::Prune => snapshots::prune(values).await,
            KubernetesCommand::Restore => restore::run(&Release::of(values)?, values, words).await,
        }
    };
    let result = runtime.block_on(async {
        // The first process of a container ignores signals without a handler. Every command may be interrupted at any point.
        let mut termination = signal(SignalKind::terminate())?;
        tokio::select! {
            result = command => result,
            _ = termination.recv() => (what == KubernetesCommand::Control).then_some(()).ok_or(ChartError::Terminated),
        }
    });
    runtime.shutdown_background();
    Ok(result?)
}

/// Runs another command of this program.
async fn etcdutl(words: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Result<()> {
    let words = words.into_iter().map(Into::into).collect();
    Ok(tokio::task::spawn_blocking(|| crate::run(words))
        .await
        .map_err(std::io::Error::from)??)
}

/// Logs the status of a polling loop. A line that the previous status had is not repeated.
#[derive(Default)]
struct StatusLog(Vec<String>);

impl StatusLog {
    fn set(&mut self, lines: Vec<String>) {
        lines
            .iter()
            .filter(|it| !self.0.contains(it))
            .for_each(|it| log::info(it, &[]));
        self.0 = lines;
    }

    /// Logs why the loop goes on, and pauses.
    async fn wait(&mut self, reason: impl ToString) {
        self.set(vec![reason.to_string()]);
        tokio::time::sleep(PAUSE).await;
    }
}
