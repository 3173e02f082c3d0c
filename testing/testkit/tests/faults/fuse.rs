//! The part of the kernel's FUSE protocol that a file system of one file needs. The layouts are those of `linux/fuse.h`, version 7.31.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};

/// The options of `mount` for a connection on its standard input. The root is a regular file.
pub const MOUNT_OPTIONS: &str = "fd=0,rootmode=100000,user_id=0,group_id=0";
/// The most data in one request: the kernel's default of 32 pages.
const WRITE_BYTES_MAX: u32 = 128 << 10;
const HEADER_BYTES: usize = 40;
const WRITE_HEADER_BYTES: usize = 40;

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const BIG_WRITES: u32 = 1 << 5;
/// The kernel caches nothing of the file.
const DIRECT_IO: u32 = 1;

/// An access to the contents of the file.
pub enum Access {
    Read { offset: u64, bytes: usize },
    Write { offset: u64, data: Vec<u8> },
    Flush,
}

/// An access that waits for its response.
pub struct Request {
    id: u64,
    pub access: Access,
}

/// A connection to the kernel. When this process ends, the kernel aborts it, and every access fails at once.
pub struct Connection {
    device: File,
    file_bytes: u64,
}

impl Connection {
    /// Opens a connection for a file of this size.
    pub fn open(file_bytes: u64) -> Self {
        let device = File::options().read(true).write(true).open("/dev/fuse");
        let device = device.expect("this test needs root and /dev/fuse");
        Self { device, file_bytes }
    }

    /// The descriptor for `mount`.
    pub fn descriptor(&self) -> File {
        self.device.try_clone().expect("a descriptor is copied")
    }

    /// Passes on each access until the file system is unmounted, and answers all other requests.
    pub fn serve(&self, mut handle: impl FnMut(Request)) {
        let mut buffer = vec![0; WRITE_BYTES_MAX as usize + 4096];
        loop {
            match (&self.device).read(&mut buffer) {
                Ok(bytes) => self.parse(&buffer[..bytes]).map_or((), &mut handle),
                // `NotFound` stands for a request that its caller has given up.
                Err(why) if matches!(why.kind(), ErrorKind::Interrupted | ErrorKind::NotFound) => {}
                Err(_) => return,
            }
        }
    }

    fn parse(&self, message: &[u8]) -> Option<Request> {
        let opcode = u32::from_ne_bytes(field(message, 4)?);
        let id = u64::from_ne_bytes(field(message, 8)?);
        let body = message.get(HEADER_BYTES..)?;
        let access = match opcode {
            READ => Access::Read {
                offset: u64::from_ne_bytes(field(body, 8)?),
                bytes: u32::from_ne_bytes(field(body, 16)?) as usize,
            },
            WRITE => Access::Write {
                offset: u64::from_ne_bytes(field(body, 8)?),
                data: body.get(WRITE_HEADER_BYTES..)?.to_vec(),
            },
            FSYNC => Access::Flush,
            _ => {
                self.answer_other(id, opcode);
                return None;
            }
        };
        Some(Request { id, access })
    }

    fn answer_other(&self, id: u64, opcode: u32) {
        match opcode {
            // `fuse_init_out`: the version, read-ahead, flags, limits of background requests, the largest write.
            INIT => self.send(
                id,
                0,
                &words(&[7, 31, 0, BIG_WRITES, 0, WRITE_BYTES_MAX], 64),
            ),
            // `fuse_attr_out`: seconds of validity, inode, size, blocks and times, then the mode and the links.
            GETATTR => {
                let wide = [86_400, 0, 1, self.file_bytes, 0, 0, 0, 0].map(u64::to_ne_bytes);
                let narrow = words(&[0, 0, 0, 0o100_600, 1], 40);
                self.send(id, 0, &[wide.concat(), narrow].concat());
            }
            // `fuse_open_out`: a handle of two words, and the flags.
            OPEN => self.send(id, 0, &words(&[0, 0, DIRECT_IO], 16)),
            FORGET | BATCH_FORGET | INTERRUPT => {}
            _ => self.send(id, libc::ENOSYS, &[]),
        }
    }

    /// Responds to an access. Only a read has data.
    pub fn respond(&self, request: &Request, result: std::io::Result<Vec<u8>>) {
        match (result, &request.access) {
            (Err(_), _) => self.send(request.id, libc::EIO, &[]),
            (Ok(_), Access::Write { data, .. }) => {
                self.send(request.id, 0, &words(&[data.len() as u32], 8));
            }
            (Ok(data), _) => self.send(request.id, 0, &data),
        }
    }

    fn send(&self, id: u64, error: i32, body: &[u8]) {
        let bytes = (16 + body.len() as u32).to_ne_bytes();
        let message = [&bytes[..], &(-error).to_ne_bytes(), &id.to_ne_bytes(), body].concat();
        // This fails only if the request or the connection has ended.
        let _ = (&self.device).write(&message);
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Encodes words, and pads them with zeros to this length.
fn words(values: &[u32], bytes: usize) -> Vec<u8> {
    let mut encoded: Vec<u8> = values.iter().flat_map(|it| it.to_ne_bytes()).collect();
    encoded.resize(bytes, 0);
    encoded
}
