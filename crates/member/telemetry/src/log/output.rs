//! The outputs of the log, each with its own queue, so that logging never waits for a terminal, a pipe or a disk. Lines
//! that do not fit into a queue are dropped and counted. The count is logged when there is space again. Lines that
//! cannot be written to a file or to standard output go to standard error.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, LazyLock, Mutex};
use std::time::Instant;

use ferrite_os::stdio::Blocking;

use super::journal::{self, Journal};
use super::line_file::{LineFile, Unwritten};
use super::lock;
use super::rotate::RotatingFile;
use ferrite_settings::log::{Format, LogConfig, LogTarget, Severity};

/// Maximum number of lines in a queue.
const QUEUE_LINES_MAX: usize = 8_192;
/// Maximum size of the lines in a queue, in bytes. A line has a few hundred.
const QUEUE_BYTES_MAX: usize = 4 << 20;

/// The log and the audit log may share a stream. The lock keeps their lines apart.
type Stream<T> = LazyLock<Mutex<LineFile<Blocking<T>>>>;
static STDOUT: Stream<io::Stdout> = LazyLock::new(|| LineFile::new(Blocking(io::stdout())).into());
static STDERR: Stream<io::Stderr> = LazyLock::new(|| LineFile::new(Blocking(io::stderr())).into());

/// An output of the log.
#[derive(Debug)]
pub enum Output {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// Standard error or standard output, if it is a terminal. Its lines are formatted for people.
    Terminal(Box<Output>),
    /// A file that is appended to, its path, and the permissions with which it is created.
    File(LineFile<File>, PathBuf, u32),
    /// A file that is rotated when it reaches its maximum size.
    Rotating(RotatingFile),
    /// systemd's journal.
    Journal(Journal),
}

/// Opens a log file for appending, and creates it if necessary.
///
/// # Errors
/// Returns the system's error.
pub fn open(path: &Path, mode: u32) -> io::Result<File> {
    File::options()
        .append(true)
        .create(true)
        .mode(mode)
        .open(path)
}

/// Opens the configured outputs.
///
/// # Errors
/// Returns etcd's message for the first output that cannot be opened.
pub fn open_targets(config: &LogConfig) -> Result<Vec<Output>, String> {
    let targets = config
        .targets
        .iter()
        .map(|target| open_target(target, 0o666));
    match config.format {
        Format::Console => targets.map(|output| output.map(Output::readable)).collect(),
        Format::Json => targets.collect(),
    }
}

/// Opens an output. A file that is not rotated is created with the permissions `mode`.
///
/// # Errors
/// Returns etcd's message.
pub fn open_target(target: &LogTarget, mode: u32) -> Result<Output, String> {
    let (name, path, rotation) = match target {
        LogTarget::Stderr => return Ok(Output::Stderr),
        LogTarget::Stdout => return Ok(Output::Stdout),
        LogTarget::Journal => {
            return Journal::connect(Path::new(journal::SOCKET)).map(Output::Journal);
        }
        LogTarget::File {
            name,
            path,
            rotation,
        } => (name, path, rotation),
    };
    let opened = match rotation {
        Some(rotation) => RotatingFile::open(path, rotation.clone()).map(Output::Rotating),
        None => open(path, mode).map(|file| Output::File(LineFile::new(file), path.clone(), mode)),
    };
    opened.map_err(|error| {
        format!(
            "open sink {name:?}: open {}: {} (the log output must be a file that can be written)",
            path.display(),
            ferrite_cli::go_text::system(&error)
        )
    })
}

impl Output {
    /// Selects the format for people if the output is a terminal.
    fn readable(self) -> Self {
        let terminal = match self {
            Output::Stderr => std::io::stderr().is_terminal(),
            Output::Stdout => std::io::stdout().is_terminal(),
            _ => false,
        };
        match terminal {
            true => Output::Terminal(Box::new(self)),
            false => self,
        }
    }

    /// Writes lines. Those that cannot be written go to standard error. Returns their number and the error.
    fn write(&mut self, lines: &[Arc<Line>], buffer: &mut Vec<u8>) -> Option<(usize, io::Error)> {
        let mut diverted = None;
        match self {
            Output::Journal(journal) => {
                for line in lines {
                    let sent = journal.send(line.severity, &line.caller, &line.text);
                    if sent.is_err() {
                        let _unwritable = lock(&STDERR).write(line.text.as_bytes());
                    }
                }
            }
            Output::Rotating(file) => {
                for line in lines {
                    if let Err(unwritten) = file.write(line.text.as_bytes()) {
                        let before = diverted.map_or(0, |(lines, _)| lines);
                        let (lines, error) = divert(unwritten);
                        diverted = Some((before + lines, error));
                    }
                }
            }
            Output::Terminal(stream) => {
                buffer.clear();
                for line in lines {
                    let text = line.readable.as_ref().unwrap_or(&line.text);
                    buffer.extend_from_slice(text.as_bytes());
                }
                diverted = stream.write_bytes(buffer);
            }
            Output::Stderr | Output::Stdout | Output::File(..) => {
                buffer.clear();
                for line in lines {
                    buffer.extend_from_slice(line.text.as_bytes());
                }
                diverted = self.write_bytes(buffer);
            }
        }
        diverted
    }

    /// Writes whole lines to a file or a standard stream. Returns the same as [`Self::write`].
    fn write_bytes(&mut self, bytes: &[u8]) -> Option<(usize, io::Error)> {
        match self {
            Output::File(file, ..) => file.write(bytes).err().map(divert),
            Output::Stdout => lock(&STDOUT).write(bytes).err().map(divert),
            _ => lock(&STDERR).write(bytes).err().map(count),
        }
    }

    fn is_stderr(&self) -> bool {
        match self {
            Output::Terminal(stream) => stream.is_stderr(),
            other => matches!(other, Output::Stderr),
        }
    }

    /// Reopens the file by its name. If that fails, continues with the file that is open.
    fn reopen(&mut self) {
        let failed = match self {
            Output::File(file, path, mode) => match open(path, *mode) {
                Ok(opened) => {
                    *file = LineFile::new(opened);
                    return;
                }
                Err(error) => error,
            },
            Output::Rotating(file) => match file.reopen() {
                Ok(()) => return,
                Err(error) => error,
            },
            Output::Stderr | Output::Stdout | Output::Terminal(_) | Output::Journal(_) => return,
        };
        tracing::warn!(error = %failed, "cannot open the log file again");
    }

    /// Whether the output is a terminal, whose lines are formatted for people.
    pub fn is_terminal(&self) -> bool {
        matches!(self, Output::Terminal(_))
    }

    /// Whether the output is a file.
    pub fn is_file(&self) -> bool {
        matches!(self, Output::File(..) | Output::Rotating(_))
    }
}

/// Writes to standard error the lines that another output did not take. Returns their number and the error.
fn divert(unwritten: Unwritten<'_>) -> (usize, io::Error) {
    let _unwritable = lock(&STDERR).write(unwritten.lines);
    count(unwritten)
}

fn count(unwritten: Unwritten<'_>) -> (usize, io::Error) {
    let lines = unwritten.lines.iter().filter(|byte| **byte == b'\n');
    (lines.count(), unwritten.error)
}

/// Logs when writing to a file begins to fail, and when it succeeds again.
struct Outage {
    /// Whether the output is standard error itself, whose lines are lost.
    is_stderr: bool,
    /// Number of lines that the output has not taken since it failed.
    lines: usize,
}

impl Outage {
    fn update(&mut self, diverted: Option<(usize, io::Error)>) {
        match diverted {
            Some((lines, error)) => {
                if self.lines == 0 && !self.is_stderr {
                    tracing::warn!(
                        error = %error,
                        "the log file cannot be written; lines go to standard error"
                    );
                }
                self.lines += lines;
            }
            None if self.lines > 0 && self.is_stderr => {
                let lines = std::mem::take(&mut self.lines);
                tracing::warn!(
                    lines,
                    "log lines were dropped: standard error could not be written"
                );
            }
            None if self.lines > 0 => {
                let lines = std::mem::take(&mut self.lines);
                tracing::warn!(
                    lines,
                    "the log file can be written again; the missing lines went to standard error"
                );
            }
            None => {}
        }
    }
}

/// A log line in a queue.
#[derive(Debug)]
pub struct Line {
    /// Its severity.
    pub severity: Severity,
    /// Its source location.
    pub caller: String,
    /// The formatted text, including the line break.
    pub text: String,
    /// The text formatted for people, if an output is a terminal.
    pub readable: Option<String>,
}

#[derive(Default)]
struct Pending {
    lines: Vec<Arc<Line>>,
    bytes: usize,
    writing: bool,
}

/// The queue of one output.
#[derive(Default)]
pub struct Queue {
    pending: Mutex<Pending>,
    changed: Condvar,
    dropped: AtomicU64,
    reopen: AtomicBool,
}

impl Queue {
    /// Starts the thread that writes the lines. `loss_notice` formats the line with which the output itself reports
    /// how many lines it lacks.
    pub fn start(
        mut output: Output,
        loss_notice: Option<fn(u64) -> Line>,
    ) -> std::io::Result<Arc<Self>> {
        let queue = Arc::new(Queue::default());
        let shared = Arc::clone(&queue);
        std::thread::Builder::new()
            .name("log".into())
            .spawn(move || {
                let mut batch = Vec::new();
                let mut buffer = Vec::new();
                let mut outage = Outage {
                    is_stderr: output.is_stderr(),
                    lines: 0,
                };
                let mut lost = 0;
                loop {
                    shared.take(&mut batch);
                    if shared.reopen.swap(false, Ordering::Relaxed) {
                        output.reopen();
                    }
                    if !batch.is_empty() {
                        let diverted = output.write(&batch, &mut buffer);
                        lost += diverted.as_ref().map_or(0, |(lines, _)| *lines as u64);
                        outage.update(diverted);
                    }
                    batch.clear();
                    let dropped = shared.dropped.swap(0, Ordering::Relaxed);
                    lost += dropped;
                    if let Some(notice) = loss_notice {
                        if lost > 0
                            && outage.lines == 0
                            && output
                                .write(&[Arc::new(notice(lost))], &mut buffer)
                                .is_none()
                        {
                            tracing::warn!(lines = lost, "the audit log lacks lines");
                            lost = 0;
                        }
                    } else if dropped > 0 {
                        tracing::warn!(
                            lines = dropped,
                            "log lines were dropped: the log output is too slow"
                        );
                    }
                }
            })?;
        Ok(queue)
    }

    /// Waits for lines, or for a request to reopen the file.
    fn take(&self, batch: &mut Vec<Arc<Line>>) {
        let mut pending = lock(&self.pending);
        pending.writing = false;
        self.changed.notify_all();
        while pending.lines.is_empty() && !self.reopen.load(Ordering::Relaxed) {
            pending = self
                .changed
                .wait(pending)
                .unwrap_or_else(std::sync::PoisonError::into_inner);
        }
        std::mem::swap(batch, &mut pending.lines);
        pending.bytes = 0;
        pending.writing = true;
    }

    /// Adds a line, or counts it as dropped.
    pub fn push(&self, line: &Arc<Line>) {
        let mut pending = lock(&self.pending);
        let full = pending.lines.len() >= QUEUE_LINES_MAX || pending.bytes >= QUEUE_BYTES_MAX;
        if full && line.severity < Severity::Panic {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        pending.lines.push(Arc::clone(line));
        pending.bytes += line.text.len();
        if pending.lines.len() == 1 {
            self.changed.notify_all();
        }
    }

    /// Makes the output reopen its file.
    pub fn reopen(&self) {
        // Set this under the lock: otherwise the thread could miss it between its check and its wait.
        let _pending = lock(&self.pending);
        self.reopen.store(true, Ordering::Relaxed);
        self.changed.notify_all();
    }

    /// Waits until all previous lines are written or the deadline passes.
    pub fn flush(&self, deadline: Instant) {
        let mut pending = lock(&self.pending);
        while pending.writing || !pending.lines.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            pending = match self.changed.wait_timeout(pending, left) {
                Ok((guard, _)) => guard,
                Err(poisoned) => poisoned.into_inner().0,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_settings::log::read_log_config;
    use ferrite_settings::values::Values;
    use std::io::Read as _;
    use std::time::Duration;

    /// The output is a full socket that nothing reads from. The lines are queued, up to the limits.
    #[test]
    fn lines_beyond_the_limits_are_dropped_without_waiting() {
        let (mut reader, mut writer) = std::os::unix::net::UnixStream::pair().expect("a pair");
        // The first write must block, because the thread resets the count of dropped lines after each write.
        writer.set_nonblocking(true).expect("a socket");
        let fill = || std::io::Write::write(&mut writer, &[0; 1_000]).ok();
        let filled: usize = std::iter::from_fn(fill).sum();
        writer.set_nonblocking(false).expect("a socket");
        let file = File::from(std::os::fd::OwnedFd::from(writer));
        let queue = Queue::start(
            Output::File(LineFile::new(file), PathBuf::new(), 0o666),
            None,
        )
        .expect("a thread");
        let line = |severity, text: String| {
            let caller = "folder/file.rs:7".to_owned();
            Arc::new(Line {
                severity,
                caller,
                text,
                readable: None,
            })
        };
        let long = "x".repeat(1_000);
        // Nothing reads yet, so this loop would never end if a push waited.
        for _ in 0..20_000 {
            queue.push(&line(Severity::Info, format!("{long}\n")));
        }
        let dropped = queue.dropped.load(Ordering::Relaxed);
        let waiting = lock(&queue.pending).bytes;
        assert!(waiting <= QUEUE_BYTES_MAX + 2_000, "{waiting} bytes wait");
        assert!(dropped > 10_000, "only {dropped} dropped");
        // Fatal lines are never dropped.
        queue.push(&line(Severity::Fatal, "the end\n".to_owned()));
        let reading = std::thread::spawn(move || {
            let mut text = Vec::new();
            let mut piece = [0; 65_536];
            while !text.ends_with(b"the end\n") {
                let length = reader.read(&mut piece).expect("bytes");
                assert_ne!(length, 0, "it ends without its last line");
                text.extend_from_slice(&piece[..length]);
            }
            (text.len() - filled) / 1_001
        });
        queue.flush(Instant::now() + Duration::from_secs(20));
        let written = reading.join().expect("a reader");
        assert_eq!(written as u64 + dropped, 20_000);
    }

    #[test]
    fn only_file_urls_are_accepted_as_log_outputs() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("a.log");
        let told = |output: &str| {
            let values = Values::parse(&[format!("--log-outputs={output}")], []).expect("flags");
            read_log_config(&values)
                .and_then(|config| open_targets(&config))
                .map(drop)
        };
        assert_eq!(told(&format!("file://{}", file.display())), Ok(()));
        assert!(file.exists());
        let refused = |output: &str| told(output).expect_err(output);
        assert_eq!(
            refused("foo://bar"),
            "open sink \"foo://bar\": no sink found for scheme \"foo\""
        );
        assert_eq!(
            refused("file://host/a"),
            "open sink \"file://host/a\": file URLs must leave host empty or use localhost: got file://host/a"
        );
        assert!(refused("/nonexistent/x").contains("open /nonexistent/x: no such file"));
        let none = "open sink \"\": open : no such file or directory";
        assert!(refused("").starts_with(none), "{}", refused(""));
    }
}
