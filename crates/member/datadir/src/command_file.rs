//! The file `command`, by which `etcdutl` talks to the process that runs on a data directory. See `docs/reference/formats/join.md`.
//!
//! A member without a leader cannot check a password, so the right to write its directory stands for one. The first line is the
//! command, which stands while `etcdutl` locks the file. The process writes its reply as the second line.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use ferrite_lifecycle::command::{Command, Reply};

/// The name of the file. It lies beside the directory `member`, whose files a recovery replaces.
pub const FILE: &str = "command";
/// Most bytes of the file that are read.
const BYTES_MAX: u64 = 1 << 20;

fn open(path: &Path) -> io::Result<(File, String)> {
    let mut options = File::options();
    let file = (options
        .read(true)
        .write(true)
        .custom_flags(libc::O_NOFOLLOW))
    .open(path)?;
    let mut text = String::new();
    (&file).take(BYTES_MAX).read_to_string(&mut text)?;
    Ok((file, text))
}

/// A command that stands until it is dropped.
pub struct Given {
    path: PathBuf,
    locked: File,
    /// The length of the first line.
    offset: u64,
}

impl Given {
    /// Gives a command. `id` must differ from that of the last one.
    ///
    /// # Errors
    /// The I/O error; [`io::ErrorKind::WouldBlock`] if another command stands.
    pub fn new(data_dir: &Path, id: u64, command: &Command) -> io::Result<Given> {
        if Received::read(data_dir).is_some() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let (path, directory) = (data_dir.join(FILE), data_dir.metadata()?);
        // A command that was killed has left its file.
        let _absent = fs::remove_file(&path);
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        file.lock()?;
        // The process may run as another user than this command. Only those who may write the directory get access.
        let _not_root =
            std::os::unix::fs::fchown(&file, Some(directory.uid()), Some(directory.gid()));
        if directory.mode() & 0o020 != 0 {
            file.set_permissions(Permissions::from_mode(0o660))?;
        }
        let line = serde_json::to_string(&(id, command))? + "\n";
        file.write_all(line.as_bytes())?;
        Ok(Given {
            path,
            locked: file,
            offset: line.len() as u64,
        })
    }

    /// Takes the reply out of the file. A process that runs writes it again.
    pub fn take_reply(&self) -> Option<Reply> {
        let reply = serde_json::from_str(open(&self.path).ok()?.1.lines().nth(1)?).ok()?;
        self.locked.set_len(self.offset).ok().map(|()| reply)
    }
}

impl Drop for Given {
    fn drop(&mut self) {
        // Without the lock, the file means nothing.
        let _left = fs::remove_file(&self.path);
    }
}

/// The command that stands, as the process sees it.
pub struct Received {
    /// Its ID, and the command.
    pub command: (u64, Command),
    file: File,
    /// The length of the first line.
    offset: u64,
}

impl Received {
    /// Returns the command that stands. This blocks.
    pub fn read(data_dir: &Path) -> Option<Received> {
        let (file, text) = open(&data_dir.join(FILE)).ok()?;
        let (line, _) = text.split_once('\n')?;
        let command = serde_json::from_str(line).ok()?;
        matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)).then(|| Received {
            command,
            file,
            offset: line.len() as u64 + 1,
        })
    }

    /// Replaces the reply. This blocks.
    ///
    /// # Errors
    /// The I/O error.
    pub fn write_reply(&self, reply: &Reply) -> io::Result<()> {
        let line = serde_json::to_string(reply)? + "\n";
        self.file.write_all_at(line.as_bytes(), self.offset)
    }
}
