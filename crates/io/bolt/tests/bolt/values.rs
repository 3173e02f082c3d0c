//! Many values at once: from the cache, by the outlines of their leaves, and from a damaged file.

use std::sync::Arc;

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
