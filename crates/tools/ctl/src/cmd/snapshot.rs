//! `snapshot save`: copies a member's database to a file, or into a pipe or device.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use ferrite_cli::program::Invocation;
use ferrite_cli::progress::{Progress, Unit};
use ferrite_client::{Client, Status, pb};
use ferrite_os::stdio::{Blocking, stdout};

use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::{self, duration};
use crate::session::Session;

/// A snapshot's database consists of whole sectors.
const SECTOR_BYTES: u64 = 512;
/// Length of the SHA-256 checksum that follows the database.
const SUM_BYTES: u64 = 32;
/// Directory with an entry for each open file of this process.
const OPEN_FILES: &str = "/dev/fd";
const STDOUT: &str = "/dev/stdout";

fn failure(text: impl Into<String>) -> Failure {
    Failure::new(exit::INTERRUPTED, text)
}

fn failed_call(status: Status) -> Failure {
    Failure {
        code: exit::INTERRUPTED,
        ..status.into()
    }
}

/// `snapshot save`. It waits for the member as long as necessary, unless the user sets `--command-timeout`.
pub async fn save(call: &Invocation) -> Result<(), Failure> {
    let [path] = &call.words[..] else {
        return Err(Failure::args(
            "snapshot save expects one argument <filename>",
        ));
    };
    let path = Path::new(std::ffi::OsStr::from_bytes(path));
    let session = &Session::open(call)?;
    let endpoints = session.members().await?;
    let [endpoint] = &endpoints[..] else {
        return Err(failure(format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            endpoints.join(" ")
        )));
    };
    let client = session.patient_client_at(endpoint).await?;
    let target = Target::of(path);
    let save = async {
        let version = receive(&client, endpoint, &target).await?;
        target.complete()?;
        Ok(version)
    };
    let result = if session.values.changed("command-timeout") {
        match tokio::time::timeout(session.command_timeout(), save).await {
            Ok(result) => result,
            Err(_) => {
                let errors = client.channel().connect_errors();
                Err(failure("context deadline exceeded").because(&errors))
            }
        }
    } else {
        save.await
    };
    let version = result.inspect_err(|_| target.discard())?;
    let say = match target.is_stdout() {
        // Standard output contains the database, so messages go to standard error.
        true => console::err,
        false => console::line,
    };
    say(&format!("Snapshot saved at {}", path.display()));
    if !version.is_empty() {
        say(&format!("Server version {version}"));
    }
    Ok(())
}

/// Where the database is written.
enum Target<'a> {
    /// A file, which gets its final name only when it is complete and synced.
    File { part: PathBuf, path: &'a Path },
    /// A named pipe, a device, or a link to a file that the shell has opened for this process. It is written directly.
    Stream(&'a Path),
}

impl<'a> Target<'a> {
    fn of(path: &'a Path) -> Self {
        let is_stream = fs::metadata(path).is_ok_and(|found| !found.is_file() && !found.is_dir());
        if is_stream || is_link_to_open_file(path) {
            return Self::Stream(path);
        }
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        Self::File {
            part: part.into(),
            path,
        }
    }

    fn written(&self) -> &Path {
        match self {
            Self::File { part, .. } => part,
            Self::Stream(path) => path,
        }
    }

    fn is_stdout(&self) -> bool {
        match self {
            Self::File { .. } => false,
            Self::Stream(path) => identity(path) == identity(Path::new(STDOUT)),
        }
    }

    /// Opens the file on another thread, because opening a named pipe blocks until another process reads from it.
    async fn open(&self) -> std::io::Result<File> {
        let path = self.written().to_owned();
        // A socket cannot be opened by its name. Node.js and systemd pass one as standard output.
        if self.is_stdout() && fs::metadata(&path)?.file_type().is_socket() {
            return stdout().0.as_fd().try_clone_to_owned().map(File::from);
        }
        let create = matches!(self, Self::File { .. });
        let open = move || {
            let mut options = fs::OpenOptions::new();
            // The system truncates only regular files.
            options.write(true).create(create).truncate(true);
            options.mode(0o600).open(path)
        };
        tokio::task::spawn_blocking(open).await?
    }

    /// Gives the file its final name.
    fn complete(&self) -> Result<(), Failure> {
        let Self::File { part, path } = self else {
            return Ok(());
        };
        fs::rename(part, path)
            .and_then(|()| sync_parent(path))
            .map_err(|error| {
                failure(format!(
                    "could not rename {} to {} ({})",
                    part.display(),
                    path.display(),
                    go_text::system(&error)
                ))
            })?;
        console::log("info", "saved", &[("path", &path.display().to_string())]);
        Ok(())
    }

    /// Removes an incomplete file, which could not be restored.
    fn discard(&self) {
        if let Self::File { part, .. } = self {
            // The file may not exist yet.
            let _ = fs::remove_file(part);
        }
    }
}

/// Returns the device and the inode of a file.
fn identity(path: &Path) -> Option<(u64, u64)> {
    let found = fs::metadata(path).ok()?;
    Some((found.dev(), found.ino()))
}

/// Whether a path is a link such as `/dev/stdout`. A rename would replace the link, and leave the file empty.
fn is_link_to_open_file(path: &Path) -> bool {
    let Some(target) = identity(path).filter(|_| path.is_symlink()) else {
        return false;
    };
    let mut open = fs::read_dir(OPEN_FILES).into_iter().flatten().flatten();
    open.any(|file| identity(&file.path()) == Some(target))
}

/// Syncs a file that is on a disk. Pipes and terminals refuse the call.
fn sync(file: &File) -> std::io::Result<()> {
    let kind = file.metadata()?.file_type();
    match kind.is_file() || kind.is_block_device() {
        true => file.sync_all(),
        false => Ok(()),
    }
}

fn sync_parent(path: &Path) -> std::io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    File::open(parent)?.sync_all()
}

/// Receives a database, syncs it, and returns the version of the server that sent it.
async fn receive(client: &Client, endpoint: &str, target: &Target<'_>) -> Result<String, Failure> {
    let begun = Instant::now();
    let name = target.written().display();
    let wrong = |what: &str, step: &str, error: &std::io::Error| {
        let reason = go_text::system(error);
        failure(format!("could not {what}{step} {name}: {reason}"))
    };
    let file = target.open().await.map_err(|error| {
        failure(format!(
            "could not open {name} (open {name}: {})",
            go_text::system(&error)
        ))
    })?;
    if let Target::File { part, .. } = target {
        let created = [("path", &*part.to_string_lossy())];
        console::log("info", "created temporary db file", &created);
    }
    let mut progress = Progress::new("saving", Unit::Bytes, None);
    if progress.is_terminal() {
        // Used only for the progress bar: the snapshot may be slightly larger or smaller.
        let status = client.status().await;
        let size = status.ok().map(|s| s.db_size);
        let size = size.and_then(|size| u64::try_from(size).ok());
        progress = Progress::new("saving", Unit::Bytes, size);
    }
    let mut stream = client
        .maintenance()
        .snapshot(pb::SnapshotRequest {})
        .await
        .map_err(failed_call)?
        .into_inner();
    console::log("info", "fetching snapshot", &[("endpoint", endpoint)]);
    let mut version = String::new();
    let mut size = 0u64;
    while let Some(piece) = stream.message().await.map_err(failed_call)? {
        Blocking(&file)
            .write_all(&piece.blob)
            .map_err(|error| wrong("write snapshot: ", "write", &error))?;
        size += piece.blob.len() as u64;
        progress.set(size);
        version = piece.version;
    }
    if size % SECTOR_BYTES != SUM_BYTES {
        return Err(failure(format!(
            "sha256 checksum not found [bytes: {size}]"
        )));
    }
    sync(&file).map_err(|error| wrong("fsync snapshot: ", "sync", &error))?;
    drop(progress);
    console::log(
        "info",
        "fetched snapshot",
        &[
            ("endpoint", endpoint),
            ("size", &go_text::size(size)),
            ("took", &duration(begun.elapsed())),
            ("etcd-version", &version),
        ],
    );
    Ok(version)
}
