//! Many values at once: from the cache, by the outlines of their leaves, and from a damaged file.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ferrite_bolt::{Bucket, Db, Error, MemFile, Opening, Options, PageFile, Wanted};

const KEYS: u64 = 3_000;

fn key(n: u64) -> Vec<u8> {
    format!("{n:017}").into_bytes()
}

fn value(n: u64, round: u8) -> Vec<u8> {
    format!("<{n}.{round}>")
        .repeat(40 + n as usize % 200)
        .into_bytes()
}

/// Writes the keys with even numbers.
fn write(db: &Db, round: u8) -> Bucket {
    let mut tx = db.begin_write().unwrap();
    let mut bucket = tx.create_bucket_if_missing(b"key").unwrap();
    bucket.set_fill_percent(1.0);
    for n in (0..KEYS).step_by(2) {
        bucket.put(&key(n), &value(n, round)).unwrap();
    }
    tx.commit().unwrap();
    db.begin_read().unwrap().bucket(b"key").unwrap().unwrap()
}

fn open(file: &Arc<MemFile>, cache_bytes: usize) -> Db {
    let options = Options {
        cache_bytes,
        ..Options::default()
    };
    Db::with_checksums(Opening::on(file.clone(), options).unwrap(), None).unwrap()
}

/// Reads and checks the values of these keys. Returns the position of a missing one.
fn read(bucket: &Bucket, keys: &[u64], round: u8) -> Result<Option<usize>, Error> {
    let mut expected = Vec::new();
    let wanted = keys.iter().map(|&n| {
        let start = expected.len();
        expected.extend(value(n, round));
        Wanted {
            key: key(n),
            checksum: crc_fast::crc32_iscsi(&expected[start..]),
            place: start..expected.len(),
        }
    });
    let wanted = Vec::from_iter(wanted);
    let mut out = vec![0; expected.len()];
    let missing = bucket.read_values(&wanted, &mut out)?;
    assert!(missing.is_some() || out == expected);
    Ok(missing)
}

#[test]
fn values_are_the_same_with_any_cache_and_after_their_pages_are_reused() {
    for cache_bytes in [0, 256 << 10, 32 << 20] {
        let db = open(&Arc::new(MemFile::new()), cache_bytes);
        for round in 0..4 {
            let bucket = write(&db, round);
            for step in [50, 50, 2, 26, 998] {
                let keys = Vec::from_iter((0..KEYS).step_by(step));
                assert_eq!(read(&bucket, &keys, round).unwrap(), None);
            }
            assert_eq!(read(&bucket, &[0, 500, 501, 900], round).unwrap(), Some(2));
            assert_eq!(read(&bucket, &[KEYS], round).unwrap(), Some(0));
        }
    }
}

#[test]
fn a_leaf_with_an_outline_gives_its_sound_values_and_reports_a_damaged_one() {
    let file = Arc::new(MemFile::new());
    // No leaf fits into this cache, but its outline does.
    let bucket = write(&open(&file, 256 << 10), 0);
    assert_eq!(read(&bucket, &[1_000], 0).unwrap(), None);
    let (content, stored) = (file.content(), value(1_000, 0));
    let place = content.windows(stored.len()).position(|it| it == stored);
    let place = place.unwrap() as u64;
    // The key lies directly before its value.
    file.write_at(b"?", place - 1).unwrap();
    assert_eq!(read(&bucket, &[1_000], 0).unwrap(), None);
    file.write_at(b"?", place + 1).unwrap();
    assert!(read(&bucket, &[1_000], 0).unwrap_err().is_damage());
}

/// A file that counts its reads.
#[derive(Default)]
struct Counted {
    file: MemFile,
    reads: AtomicU64,
}

impl PageFile for Counted {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.file.read_at(buf, offset)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(buf, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}

#[test]
fn neighbouring_leaves_are_read_together_and_each_is_verified() {
    let file = Arc::new(Counted::default());
    let options = Options {
        cache_bytes: 0,
        ..Options::default()
    };
    let db = Db::with_checksums(Opening::on(file.clone(), options).unwrap(), None).unwrap();
    let (bucket, keys) = (write(&db, 0), Vec::from_iter((0..KEYS).step_by(2)));
    let pages = file.len().unwrap() / 4096;
    let scan = || bucket.try_scan(None, |_, _| Ok::<_, ()>(()));
    let walks: [&dyn Fn() -> bool; 3] = [
        &|| read(&bucket, &keys, 0).is_ok(),
        &|| scan().is_ok(),
        &|| db.check().unwrap().is_empty(),
    ];
    for walk in walks {
        file.reads.store(0, Ordering::Relaxed);
        assert!(walk());
        let reads = file.reads.load(Ordering::Relaxed);
        assert!(reads < pages / 8, "{reads} reads for {pages} pages");
    }
    // Some of these values are in overflow pages.
    let content = file.file.content();
    for n in (1_000..1_040).step_by(2) {
        let stored = value(n, 0);
        let place = content.windows(stored.len()).position(|it| it == stored);
        let place = place.unwrap() as u64;
        file.write_at(b"?", place).unwrap();
        assert!(walks.iter().all(|walk| !walk()), "{n}");
        file.write_at(&stored[..1], place).unwrap();
    }
}
