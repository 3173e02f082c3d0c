//! Constants and fixed-size records of the file format: page header, meta record, element sizes, checksum.
//!
//! This module defines the byte offsets and does no I/O. See `docs/reference/formats/database.md`.

/// Size of a page header: id u64, flags u16, count u16, overflow u32.
pub(crate) const PAGE_HEADER: usize = 16;
/// Size of an entry in the element table of a leaf or branch page.
pub(crate) const ELEMENT: usize = 16;
/// Size of the header in a bucket's value: root u64, sequence u64. An inline page may follow.
pub(crate) const BUCKET_HEADER: usize = 16;
/// Size of a meta record, including its checksum.
pub(crate) const META: usize = 64;
/// Size of the stamp that may follow a meta record: digest u64, checksum u64.
pub(crate) const STAMP: usize = 16;

pub(crate) const FLAG_BRANCH: u16 = 0x01;
pub(crate) const FLAG_LEAF: u16 = 0x02;
pub(crate) const FLAG_META: u16 = 0x04;
pub(crate) const FLAG_FREELIST: u16 = 0x10;

/// Flag of a leaf element whose value is a bucket.
pub(crate) const ELEMENT_BUCKET: u32 = 0x01;

/// Value of a meta record's `freelist` field if the free list is not stored.
pub(crate) const NO_FREELIST: u64 = u64::MAX;
pub(crate) const MAGIC: u32 = 0xED0C_DAED;
pub(crate) const VERSION: u32 = 2;

/// Longest key or bucket name, in bytes.
pub const MAX_KEY_BYTES: usize = 32_768;
/// Longest value, in bytes.
pub const MAX_VALUE_BYTES: usize = (1 << 31) - 2;

pub(crate) const PAGE_SIZE_MIN: usize = 1024;
pub(crate) const PAGE_SIZE_MAX: usize = 65_536;
pub(crate) const PAGE_SIZE_DEFAULT: usize = 4096;

/// Maximum depth of a tree. No valid file reaches it, so a deeper tree contains a cycle.
pub(crate) const DEPTH_MAX: usize = 64;

const _: () = assert!(META == 4 * 4 + 6 * 8);

pub(crate) fn u16_at(buf: &[u8], at: usize) -> u16 {
    let mut b = [0; 2];
    b.copy_from_slice(&buf[at..at + 2]);
    u16::from_le_bytes(b)
}

pub(crate) fn u32_at(buf: &[u8], at: usize) -> u32 {
    let mut b = [0; 4];
    b.copy_from_slice(&buf[at..at + 4]);
    u32::from_le_bytes(b)
}

pub(crate) fn u64_at(buf: &[u8], at: usize) -> u64 {
    let mut b = [0; 8];
    b.copy_from_slice(&buf[at..at + 8]);
    u64::from_le_bytes(b)
}

/// The unchecked header of a page: its first 16 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PageHeader {
    pub id: u64,
    pub flags: u16,
    pub count: u16,
    pub overflow: u32,
}

impl PageHeader {
    /// Reads the header. `buf` must have at least [`PAGE_HEADER`] bytes.
    pub fn read(buf: &[u8]) -> PageHeader {
        PageHeader {
            id: u64_at(buf, 0),
            flags: u16_at(buf, 8),
            count: u16_at(buf, 10),
            overflow: u32_at(buf, 12),
        }
    }

    pub fn write(self, buf: &mut [u8]) {
        buf[0..8].copy_from_slice(&self.id.to_le_bytes());
        buf[8..10].copy_from_slice(&self.flags.to_le_bytes());
        buf[10..12].copy_from_slice(&self.count.to_le_bytes());
        buf[12..16].copy_from_slice(&self.overflow.to_le_bytes());
    }
}

/// A meta record. The file has two; the valid one with the higher transaction ID is current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Meta {
    pub page_size: u32,
    /// Root page of the root bucket.
    pub root: u64,
    /// Sequence counter of the root bucket.
    pub sequence: u64,
    /// First page of the stored free list, or [`NO_FREELIST`].
    pub freelist: u64,
    /// High water mark: one more than the highest allocated page number.
    pub high_water: u64,
    pub txid: u64,
    /// The digest of the checksums of this commit's pages, if its writer has kept them.
    pub stamp: Option<u64>,
}

impl Meta {
    /// Reads a meta record, which follows the page header. The error says why it is invalid.
    pub fn read(buf: &[u8]) -> Result<Meta, String> {
        if buf.len() < META {
            return Err(format!("{} bytes are too few", buf.len()));
        }
        let magic = u32_at(buf, 0);
        if magic != MAGIC {
            return Err(format!("magic number {magic:#010x}, wanted {MAGIC:#010x}"));
        }
        let version = u32_at(buf, 4);
        if version != VERSION {
            return Err(format!("format version {version}, wanted {VERSION}"));
        }
        let stored = u64_at(buf, 56);
        let computed = fnv1a64(&buf[..56]);
        if stored != computed {
            return Err(format!(
                "checksum {stored:#018x}, computed {computed:#018x}"
            ));
        }
        let mut meta = Meta {
            page_size: u32_at(buf, 8),
            root: u64_at(buf, 16),
            sequence: u64_at(buf, 24),
            freelist: u64_at(buf, 32),
            high_water: u64_at(buf, 40),
            txid: u64_at(buf, 48),
            stamp: None,
        };
        meta.stamp = buf[META..]
            .first_chunk()
            .and_then(|stored| meta.decode_stamp(*stored));
        Ok(meta)
    }

    /// Decodes a stamp, and corrects one flipped bit in it. Without its stamp, a commit would pass for etcd's, and its damaged
    /// pages would be taken as they are.
    fn decode_stamp(&self, stored: [u8; STAMP]) -> Option<u64> {
        let stored = std::num::NonZeroU128::new(u128::from_le_bytes(stored))?.get();
        let candidates =
            std::iter::once(stored).chain((0..u128::BITS).map(|bit| stored ^ (1 << bit)));
        candidates.map(u128::to_le_bytes).find_map(|bytes| {
            let stamp = u64_at(&bytes, 0);
            (self.encode_stamp(stamp) == bytes).then_some(stamp)
        })
    }

    /// Encodes a stamp with a checksum that ties it to this commit's tree.
    fn encode_stamp(&self, stamp: u64) -> Vec<u8> {
        let covered = [stamp, self.root, self.high_water].map(u64::to_le_bytes);
        [stamp, fnv1a64(covered.as_flattened())]
            .map(u64::to_le_bytes)
            .concat()
    }

    /// Encodes the whole meta page for slot 0 or 1, padded with zeros.
    pub fn page(&self, slot: u64) -> Vec<u8> {
        let mut page = vec![0; self.page_size as usize];
        PageHeader {
            id: slot,
            flags: FLAG_META,
            count: 0,
            overflow: 0,
        }
        .write(&mut page);
        let m = &mut page[PAGE_HEADER..PAGE_HEADER + META];
        m[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        m[4..8].copy_from_slice(&VERSION.to_le_bytes());
        m[8..12].copy_from_slice(&self.page_size.to_le_bytes());
        m[16..24].copy_from_slice(&self.root.to_le_bytes());
        m[24..32].copy_from_slice(&self.sequence.to_le_bytes());
        m[32..40].copy_from_slice(&self.freelist.to_le_bytes());
        m[40..48].copy_from_slice(&self.high_water.to_le_bytes());
        m[48..56].copy_from_slice(&self.txid.to_le_bytes());
        let sum = fnv1a64(&m[..56]);
        m[56..64].copy_from_slice(&sum.to_le_bytes());
        if let Some(stamp) = self.stamp {
            page[PAGE_HEADER + META..][..STAMP].copy_from_slice(&self.encode_stamp(stamp));
        }
        page
    }
}

pub(crate) fn page_size_ok(size: usize) -> bool {
    size.is_power_of_two() && (PAGE_SIZE_MIN..=PAGE_SIZE_MAX).contains(&size)
}

/// Computes the 64-bit FNV-1a hash.
pub(crate) fn fnv1a64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &b| {
        (hash ^ u64::from(b)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// Returns the four pages of an empty database: two meta pages, an empty free list and an empty root leaf.
pub(crate) fn initial_image(page_size: usize) -> Vec<u8> {
    let mut image = Vec::with_capacity(4 * page_size);
    for txid in 0..2 {
        let meta = Meta {
            page_size: page_size as u32,
            root: 3,
            sequence: 0,
            freelist: 2,
            high_water: 4,
            txid,
            stamp: None,
        };
        image.extend_from_slice(&meta.page(txid));
    }
    for (id, flags) in [(2, FLAG_FREELIST), (3, FLAG_LEAF)] {
        let at = image.len();
        image.resize(at + page_size, 0);
        PageHeader {
            id,
            flags,
            count: 0,
            overflow: 0,
        }
        .write(&mut image[at..]);
    }
    image
}
