//! Appends whole lines to a file, and returns those that could not be written.

use std::io::{self, Write};

/// A file or another writer to which whole lines are appended.
#[derive(Debug)]
pub struct LineFile<W> {
    inner: W,
    /// Whether the file ends with an incomplete line, because the last write failed.
    is_torn: bool,
}

/// The lines that could not be written, and the reason.
#[derive(Debug)]
pub struct Unwritten<'a> {
    /// The rest of the text, from the first incomplete line.
    pub lines: &'a [u8],
    /// The system's error.
    pub error: io::Error,
}

impl<W: Write> LineFile<W> {
    /// Writes to `inner`, which ends with a complete line or is empty.
    pub fn new(inner: W) -> Self {
        LineFile {
            inner,
            is_torn: false,
        }
    }

    /// Returns the file.
    pub fn inner(&self) -> &W {
        &self.inner
    }

    /// Writes text that consists of whole lines.
    ///
    /// # Errors
    /// Returns the lines that are missing or incomplete in the file.
    pub fn write<'a>(&mut self, text: &'a [u8]) -> Result<(), Unwritten<'a>> {
        if self.is_torn {
            self.inner
                .write_all(b"\n")
                .map_err(|error| Unwritten { lines: text, error })?;
            self.is_torn = false;
        }
        let mut written = 0;
        while written < text.len() {
            let error = match self.inner.write(&text[written..]) {
                Ok(0) => io::ErrorKind::WriteZero.into(),
                Ok(length) => {
                    written += length;
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => error,
            };
            let complete = text[..written].iter().rposition(|byte| *byte == b'\n');
            let complete = complete.map_or(0, |end| end + 1);
            self.is_torn = complete < written;
            return Err(Unwritten {
                lines: &text[complete..],
                error,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts a limited number of bytes, like a disk that becomes full.
    struct Disk {
        content: Vec<u8>,
        free: usize,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.free == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let length = bytes.len().min(self.free);
            self.content.extend_from_slice(&bytes[..length]);
            self.free -= length;
            Ok(length)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn an_incomplete_line_is_returned_and_ends_before_the_next_one() {
        let mut file = LineFile::new(Disk {
            content: Vec::new(),
            free: 6,
        });
        let unwritten = file
            .write(b"one\ntwo\nsix\n")
            .expect_err("the disk is full");
        assert_eq!(unwritten.lines, b"two\nsix\n");
        let unwritten = file.write(b"ten\n").expect_err("the disk is still full");
        assert_eq!(unwritten.lines, b"ten\n");
        file.inner.free = 100;
        file.write(b"end\n").expect("there is space again");
        assert_eq!(file.inner.content, b"one\ntw\nend\n");
    }
}
