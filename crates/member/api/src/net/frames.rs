//! Finds the frames of HTTP/2 in a stream of bytes, for the layers below the HTTP/2 library.

/// The connection preface of HTTP/2.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Length of a frame's header in bytes.
pub const HEADER_BYTES: usize = 9;
/// The type of a DATA frame.
pub const DATA: u8 = 0;
/// The type of a HEADERS frame.
pub const HEADERS: u8 = 1;

/// The header of a frame.
#[derive(Debug, Clone, Copy)]
pub struct FrameHeader {
    /// Length of the payload in bytes.
    pub length: usize,
    /// The type.
    pub kind: u8,
    /// The flags, whose meaning depends on the type.
    pub flags: u8,
    /// The stream; 0 for the connection.
    pub stream: u32,
}

impl FrameHeader {
    /// Parses a header. Any bytes are one.
    pub fn parse([a, b, c, kind, flags, stream @ ..]: [u8; HEADER_BYTES]) -> Self {
        FrameHeader {
            length: u32::from_be_bytes([0, a, b, c]) as usize,
            kind,
            flags,
            stream: u32::from_be_bytes(stream) & (u32::MAX >> 1),
        }
    }
}

/// Follows the frame boundaries in one direction of a connection.
#[derive(Debug, Default)]
pub struct FrameTracker {
    /// Number of bytes left in the current payload.
    skip: usize,
    header: [u8; HEADER_BYTES],
    have: usize,
}

impl FrameTracker {
    /// Follows what a client sends, which begins with the preface.
    pub fn of_client() -> Self {
        FrameTracker {
            skip: PREFACE.len(),
            ..FrameTracker::default()
        }
    }

    /// Calls `each` for every header that ends in `bytes`.
    pub fn walk(&mut self, mut bytes: &[u8], mut each: impl FnMut(FrameHeader)) {
        while !bytes.is_empty() {
            let now = self.skip.min(bytes.len());
            self.skip -= now;
            bytes = bytes.get(now..).unwrap_or_default();
            let wanted = (HEADER_BYTES - self.have).min(bytes.len());
            let (more, rest) = bytes.split_at(wanted);
            if let Some(room) = self.header.get_mut(self.have..self.have + wanted) {
                room.copy_from_slice(more);
            }
            self.have += wanted;
            bytes = rest;
            if self.have == HEADER_BYTES {
                let header = FrameHeader::parse(self.header);
                (self.skip, self.have) = (header.length, 0);
                each(header);
            }
        }
    }

    /// Number of bytes until the end of the current payload, or else of the current or next header.
    pub fn rest_of_part(&self) -> usize {
        match self.skip {
            0 => HEADER_BYTES - self.have,
            skip => skip,
        }
    }

    /// Whether the next byte begins a frame.
    pub fn is_between_frames(&self) -> bool {
        self.skip == 0 && self.have == 0
    }
}
