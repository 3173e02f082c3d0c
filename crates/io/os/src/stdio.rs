//! The standard streams, which wait for the other side even if they are non-blocking.
//!
//! A parent such as Node.js passes non-blocking pipes. It shares that mode with this process, so the mode is never changed.

use std::io::{self, BufRead, Read, Write};
use std::os::fd::{AsFd, AsRawFd as _};
use std::time::Duration;

/// Time between attempts on a device that cannot be polled, such as a terminal of macOS.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// A stream whose calls wait instead of failing with `WouldBlock`. Writes are not buffered.
#[derive(Debug)]
pub struct Blocking<T>(pub T);

/// Locks standard input.
#[must_use]
pub fn stdin() -> Blocking<io::StdinLock<'static>> {
    Blocking(io::stdin().lock())
}

/// Returns standard input without a buffer, so that the bytes after a line stay there for the next program.
///
/// # Errors
/// The descriptor cannot be duplicated.
pub fn unbuffered_stdin() -> io::Result<Blocking<std::fs::File>> {
    Ok(Blocking(io::stdin().as_fd().try_clone_to_owned()?.into()))
}

/// Locks standard output.
#[must_use]
pub fn stdout() -> Blocking<io::StdoutLock<'static>> {
    Blocking(io::stdout().lock())
}

/// Locks standard error.
#[must_use]
pub fn stderr() -> Blocking<io::StderrLock<'static>> {
    Blocking(io::stderr().lock())
}

impl<T: AsFd> Blocking<T> {
    fn when_ready(
        &mut self,
        events: libc::c_short,
        mut call: impl FnMut(&mut T) -> io::Result<usize>,
    ) -> io::Result<usize> {
        loop {
            match call(&mut self.0) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
            let mut entry = libc::pollfd {
                fd: self.0.as_fd().as_raw_fd(),
                events,
                revents: 0,
            };
            // SAFETY: the pointer is to one entry, which outlives the call.
            let ready = unsafe { libc::poll(&raw mut entry, 1, -1) };
            if ready < 0 || entry.revents & libc::POLLNVAL != 0 {
                std::thread::sleep(RETRY_PAUSE);
            }
        }
    }
}

impl<T: AsFd> Write for Blocking<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.when_ready(libc::POLLOUT, |stream| {
            Ok(rustix::io::write(stream, bytes)?)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<T: AsFd + Read> Read for Blocking<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.when_ready(libc::POLLIN, |stream| stream.read(buffer))
    }
}

impl<T: AsFd + BufRead> BufRead for Blocking<T> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        match self.when_ready(libc::POLLIN, |stream| Ok(stream.fill_buf()?.len()))? {
            // A terminal reports the end of the input only once.
            0 => Ok(&[]),
            _ => self.0.fill_buf(),
        }
    }

    fn consume(&mut self, bytes: usize) {
        self.0.consume(bytes);
    }
}
