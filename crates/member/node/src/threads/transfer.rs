//! Copies the database to a member or a client, within the budget of background work.

use std::io::{self, Read, Write};
use std::time::Instant;

use ferrite_datadir::progress::Progress;

use crate::stage::pacer::{Pacer, Work};

/// A writer that pauses before each write, for the time that its caller took to produce the bytes.
pub struct PacedWriter<W> {
    writer: W,
    pacer: Pacer,
    /// The end of the last write. Time in which the receiver is slow does not count as work.
    resumed: Instant,
}

impl<W> PacedWriter<W> {
    pub(crate) fn new(writer: W, pacer: Pacer) -> Self {
        PacedWriter {
            writer,
            pacer,
            resumed: Instant::now(),
        }
    }
}

impl<W: Write> Write for PacedWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        std::thread::sleep((self.pacer).charge(Work::Transfer, self.resumed, Instant::now()));
        let written = self.writer.write(bytes);
        self.resumed = Instant::now();
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

/// A reader that pauses after each read, for the time that the read took, and publishes its progress.
pub(crate) struct PacedReader<R> {
    pub(crate) reader: R,
    pub(crate) pacer: Pacer,
    pub(crate) progress: Progress,
}

impl<R: Read> Read for PacedReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let started = Instant::now();
        let bytes = self.reader.read(buf)?;
        self.progress.add(bytes);
        std::thread::sleep(self.pacer.charge(Work::Transfer, started, Instant::now()));
        Ok(bytes)
    }
}
