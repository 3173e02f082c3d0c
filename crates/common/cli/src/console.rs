//! Output functions: standard output is for results that scripts read, standard error for messages and log lines.

use std::io::{self, Write};
use std::time::SystemTime;

use ferrite_os::stdio::{stderr, stdout};
pub use ferrite_os::stdio::{stdin, unbuffered_stdin};
use time::OffsetDateTime;

/// Exit code that shells report for a program that wrote to a closed pipe.
const BROKEN_PIPE: i32 = 141;
/// Exit code for an I/O error on standard output.
const IO_FAILURE: i32 = 6;

/// Writes to standard output. If the reader has closed the pipe, exits without a message.
pub fn out(bytes: &[u8]) {
    if let Err(error) = stdout().write_all(bytes) {
        if error.kind() == io::ErrorKind::BrokenPipe {
            std::process::exit(BROKEN_PIPE);
        }
        err(&format!("Error: cannot write to standard output: {error}"));
        std::process::exit(IO_FAILURE);
    }
}

/// Writes a line to standard output.
pub fn line(text: &str) {
    let mut bytes = Vec::with_capacity(text.len() + 1);
    bytes.extend_from_slice(text.as_bytes());
    bytes.push(b'\n');
    out(&bytes);
}

/// Writes a line to standard error, without secrets. An error is ignored, because it could not be reported.
pub fn err(text: &str) {
    let _ = writeln!(stderr(), "{}", crate::secret::hide(text));
}

/// A time that is formatted in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp(SystemTime);

impl Timestamp {
    /// The current time.
    pub fn now() -> Self {
        Self(SystemTime::now())
    }

    fn text(self, fraction: impl FnOnce(OffsetDateTime) -> String) -> String {
        let at = OffsetDateTime::from(self.0);
        format!(
            "{}T{:02}:{:02}:{:02}{}Z",
            at.date(),
            at.hour(),
            at.minute(),
            at.second(),
            fraction(at)
        )
    }

    /// Formats the time according to RFC 3339, to the second.
    pub fn seconds(self) -> String {
        self.text(|_| String::new())
    }

    /// Formats the time to the microsecond, as in etcd's log lines since 3.6.
    pub fn micros(self) -> String {
        self.text(|at| format!(".{:06}", at.microsecond()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn timestamps_are_formatted_as_rfc_3339() {
        let at = |millis| Timestamp(UNIX_EPOCH + Duration::from_millis(millis));
        assert_eq!(at(0).micros(), "1970-01-01T00:00:00.000000Z");
        assert_eq!(at(951_782_400_123).micros(), "2000-02-29T00:00:00.123000Z");
        assert_eq!(at(1_795_363_161_999).seconds(), "2026-11-22T15:59:21Z");
    }
}
