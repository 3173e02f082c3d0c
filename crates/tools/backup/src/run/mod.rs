//! `backup run`: follows a cluster and saves every change.
//!
//! `owner` makes sure that only one run at a time writes to a backup, and `series` chooses where it continues. `follow`
//! receives the changes and `leases` their leases, `probe` asks for what a watch does not deliver, and `recorder` collects
//! the changes in files. `full` takes snapshots when `schedule` says so. `check` reads stored files back, and deletes
//! those that `retention` names. `session` connects these parts. [`status`] records the progress for the log, for metrics
//! and for health checks. [`http`] serves the last two. `query` reads revisions, `origin` recognizes
//! another cluster, `mixed` two clusters at one address, and `source` chooses the endpoint.
//!
//! After the start, an error of the store or the cluster never ends a run: it is reported, and the operation is
//! repeated.

mod backoff;
mod check;
mod clock;
mod follow;
mod full;
mod hanging;
pub mod http;
pub(crate) mod leases;
mod mixed;
mod origin;
mod owner;
pub(crate) mod probe;
pub(crate) mod query;
mod recorder;
mod retention;
mod schedule;
mod series;
mod session;
mod source;
pub mod status;
mod watched;

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ferrite_client::Client;

use crate::error::Error;
use crate::moment::Moment;
use crate::seal::Recipients;
use crate::storage::Storage;
use crate::temporary::WorkDir;
use session::{End, Session};
use source::Source;
use status::Status;

/// How a backup is made.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Longest time between a change and its backup.
    pub every: Duration,
    /// Time between two full snapshots.
    pub full_every: Duration,
    /// Minimum length of the history that can be restored.
    pub keep: Duration,
    /// The public keys to which files are encrypted.
    pub recipients: Recipients,
    /// Directory for temporary files.
    pub work_dir: Option<PathBuf>,
    /// Reads the clock of the machine, which may jump: [`Moment::now`], except in tests.
    pub clock: fn() -> Moment,
}

/// State that the parts of a run share.
#[derive(Clone)]
pub(crate) struct Context {
    pub source: Arc<Source>,
    pub storage: Storage,
    pub settings: Settings,
    pub work: WorkDir,
    pub status: Arc<Status>,
    /// Whether a full snapshot is being taken.
    pub is_copying: Arc<AtomicBool>,
    /// Random ID of this run. It is part of the names of its files.
    pub run: String,
}

/// Follows a cluster until `stop` completes.
///
/// # Errors
/// The store cannot be used at the start, or the backup is encrypted and the settings have no key.
pub async fn run(
    client: Client,
    storage: Storage,
    settings: Settings,
    status: Arc<Status>,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let mut random = [0; 4];
    getrandom::fill(&mut random).map_err(|error| Error::Io {
        action: "read",
        path: "random numbers".to_owned(),
        source: error.into(),
    })?;
    storage.prepare()?;
    // The directory of a local backup has space for a database. The system's temporary directory may not.
    // A snapshot is in plain text until it is sealed, so an encrypted backup uses its own directory last.
    let work = match (storage.folder(), settings.work_dir.clone()) {
        (folder, dir) if settings.recipients.encrypt() => WorkDir::with_fallbacks(dir, folder),
        (folder, dir) => WorkDir::new(dir.or(folder)),
    };
    let context = Context {
        source: Arc::new(Source::new(&client, Arc::clone(&status))),
        work,
        storage,
        settings,
        status,
        is_copying: Arc::default(),
        run: format!("{:08x}", u32::from_be_bytes(random)),
    };
    // Fail now if the address or the credentials are wrong. Later errors are only reported.
    owner::refuse_plain_text(&context).await?;
    tokio::pin!(stop);
    loop {
        let state = tokio::select! {
            () = &mut stop => return Ok(()),
            state = owner::acquire(&context) => state?,
        };
        context.source.recall(&state);
        match Session::run(&context, state, stop.as_mut()).await {
            End::Stopped => return Ok(()),
            End::Replaced => context.status.report(
                "warn",
                "another `backup run` has taken over this backup; waiting until it ends",
            ),
        }
    }
}
