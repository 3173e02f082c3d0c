//! Damage is reported or has no effect. It never causes a panic, an endless loop or endless reads.

use ferrite_bolt::{Db, Error, MemFile, Options};
use ferrite_fixtures::Rng;
use std::sync::Arc;

use crate::common::{self, open, read_all};

const PAGE: usize = 4096;

/// Returns a file with every kind of page: branches, leaves, overflow, nested and inline buckets, a stored free
/// list.
fn sample(store_freelist: bool) -> Vec<u8> {
    let file = Arc::new(MemFile::new());
    let options = Options {
        store_freelist,
        ..Options::default()
    };
    let db = open(&file, options);
    for round in 0..3u64 {
        let mut tx = db.begin_write().unwrap();
        let mut bucket = tx.create_bucket_if_missing(b"key").unwrap();
        for i in 0..150u64 {
            bucket
                .put(&(i * 3 + round).to_be_bytes(), &[round as u8; 90])
                .unwrap();
        }
        bucket.put(b"large", &[3; 9000]).unwrap();
        let mut nested = bucket.create_bucket_if_missing(b"nested").unwrap();
        for i in 0..30u64 {
            nested.put(&i.to_be_bytes(), &[4; 200]).unwrap();
        }
        let mut meta = tx.create_bucket_if_missing(b"meta").unwrap();
        meta.put(b"consistent_index", &round.to_be_bytes()).unwrap();
        tx.commit().unwrap();
    }
    file.content()
}

/// Calls every function of the engine on a file. The results do not matter, only that each call returns.
fn exercise(bytes: Vec<u8>) -> Result<(), Error> {
    let file = Arc::new(MemFile::with_content(bytes));
    let read_only = Options {
        read_only: true,
        cache_bytes: 1 << 20,
        ..Options::default()
    };
    let db = Db::open_on(file.clone(), read_only)?;
    db.check()?;
    let tx = db.begin_read()?;
    let read = read_all(&tx);
    for name in tx.buckets()? {
        if let Some(bucket) = tx.bucket(&name)? {
            let _ = bucket.stats();
            let _ = bucket.get(b"large");
            let _ = bucket.scan_reverse(b"", None, &mut |_, _| std::ops::ControlFlow::Continue(()));
        }
    }
    let db = Db::open_on(file, Options::default())?;
    let write = || -> Result<(), Error> {
        let mut tx = db.begin_write()?;
        let mut bucket = tx.create_bucket_if_missing(b"key")?;
        for i in 0..40u64 {
            bucket.put(&(i * 11).to_be_bytes(), &[9; 50])?;
            bucket.delete(&(i * 11 + 1).to_be_bytes())?;
        }
        tx.commit()?;
        let mut tx = db.begin_write()?;
        tx.delete_bucket(b"key")?;
        tx.commit()?;
        Ok(())
    };
    write()?;
    read.map(|_| ())
}

fn named(error: &Error) -> bool {
    matches!(
        error,
        Error::Damage { .. }
            | Error::NotADatabase { .. }
            | Error::Unwritable { .. }
            | Error::Incompatible { .. }
            | Error::BucketMissing { .. }
    )
}

#[test]
fn random_damage_is_reported_or_harmless() {
    for store_freelist in [false, true] {
        let good = sample(store_freelist);
        exercise(good.clone()).expect("sound to begin with");
        let mut rng = Rng(1);
        let mut found = 0;
        for _ in 0..4000 {
            let mut bytes = good.clone();
            for _ in 0..1 + rng.below(3) {
                let page = rng.below((good.len() / PAGE) as u64) as usize * PAGE;
                // Damage headers and element tables rather than values, because they determine the structure.
                let at = page + rng.below(400) as usize;
                match rng.below(4) {
                    0 => bytes[at] ^= 1 << rng.below(8),
                    1 => bytes[at] = rng.number() as u8,
                    2 => bytes[at] = 0xff,
                    _ => {
                        let from = rng.below((good.len() / PAGE) as u64) as usize * PAGE;
                        let n = 16 + rng.below(300) as usize;
                        let part = good[from..from + n].to_vec();
                        bytes[page..page + n].copy_from_slice(&part);
                    }
                }
            }
            if let Err(e) = exercise(bytes) {
                assert!(named(&e), "{e}");
                found += 1;
            }
        }
        assert!(found > 1000, "only {found} noticed");
    }
}

/// Flips three bits of every byte in both meta pages and in every page header.
#[test]
fn bit_flips_in_meta_pages_and_page_headers_are_reported_or_harmless() {
    let good = sample(false);
    let pages = good.len() / PAGE;
    for page in 0..pages {
        let bytes_checked = if page < 2 { 80 } else { 16 };
        for at in 0..bytes_checked {
            for bit in [0, 3, 7] {
                let mut bytes = good.clone();
                bytes[page * PAGE + at] ^= 1 << bit;
                if let Err(e) = exercise(bytes) {
                    assert!(named(&e), "{e}");
                }
            }
        }
    }
}

#[test]
fn truncation_at_any_page_is_reported() {
    let good = sample(false);
    for pages in 0..good.len() / PAGE {
        for extra in [0, 1, 700] {
            let cut = pages * PAGE + extra;
            let file = Arc::new(MemFile::with_content(good[..cut].to_vec()));
            let read_only = Options {
                read_only: true,
                ..Options::default()
            };
            let error = Db::open_on(file, read_only).expect_err("cut");
            assert!(named(&error), "{error}");
        }
    }
}

fn put_u64(bytes: &mut [u8], at: usize, n: u64) {
    bytes[at..at + 8].copy_from_slice(&n.to_le_bytes());
}

fn root_page(bytes: &[u8]) -> usize {
    let newest = [0, PAGE]
        .into_iter()
        .max_by_key(|m| u64::from_le_bytes(bytes[m + 64..m + 72].try_into().unwrap()))
        .unwrap();
    u64::from_le_bytes(bytes[newest + 32..newest + 40].try_into().unwrap()) as usize
}

fn refusal(bytes: Vec<u8>) -> String {
    let file = Arc::new(MemFile::with_content(bytes));
    match Db::open_on(file, Options::default()) {
        Ok(_) => "opened".into(),
        Err(e) => e.to_string(),
    }
}

#[test]
fn a_corruption_error_names_the_page_and_the_reason() {
    let good = sample(false);
    let root = root_page(&good);
    let at = root * PAGE;

    let mut bytes = good.clone();
    put_u64(&mut bytes, at, 99);
    assert_eq!(
        refusal(bytes),
        format!("database damaged at page {root}: its header says page 99")
    );

    let mut bytes = good.clone();
    bytes[at + 8] = 4;
    assert_eq!(
        refusal(bytes),
        format!("database damaged at page {root}: type 0x0004, wanted a branch or leaf page")
    );

    let mut bytes = good.clone();
    bytes[at + 12..at + 16].copy_from_slice(&5000u32.to_le_bytes());
    assert!(refusal(bytes).contains("its overflow ends at page"));

    // Make the bucket's root refer to the root bucket, which is a cycle.
    let mut bytes = good.clone();
    let value = at + 16 + 4;
    let pos = u32::from_le_bytes(bytes[value..value + 4].try_into().unwrap()) as usize;
    let ksize = u32::from_le_bytes(bytes[value + 4..value + 8].try_into().unwrap()) as usize;
    put_u64(&mut bytes, at + 16 + pos + ksize, root as u64);
    assert_eq!(
        refusal(bytes),
        format!("database damaged at page {root}: referred to twice")
    );

    let mut bytes = good.clone();
    bytes[16] ^= 1;
    bytes[PAGE + 72] ^= 1;
    let text = refusal(bytes);
    assert!(
        text.contains("meta page 0: magic number") && text.contains("meta page 1: "),
        "{text}"
    );

    assert!(refusal(b"these are not the bytes of a database".to_vec()).contains("not a usable"));
}

/// Returns a file with 1500 nested buckets. Their roots are one level of the tree, which two threads read if the file has
/// a path. Each root is a branch page, and each leaf has overflow pages.
fn wide_sample() -> Vec<u8> {
    let file = Arc::new(MemFile::new());
    let db = open(&file, Options::default());
    let mut tx = db.begin_write().unwrap();
    let mut bucket = tx.create_bucket_if_missing(b"key").unwrap();
    for name in 0..1500u64 {
        let mut nested = bucket
            .create_bucket_if_missing(&name.to_be_bytes())
            .unwrap();
        for key in 0..5u8 {
            nested.put(&[key], &[7; 2100]).unwrap();
        }
    }
    tx.commit().unwrap();
    file.content()
}

/// Returns the roots of the nested buckets of [`wide_sample`]: the branch pages whose first key has one byte.
fn nested_roots(bytes: &[u8]) -> Vec<usize> {
    let is_root = |page: &[u8]| page[8..10] == [1, 0] && page[20..24] == [1, 0, 0, 0];
    let pages = bytes.chunks(PAGE).enumerate();
    pages
        .filter(|(_, page)| is_root(page))
        .map(|(id, _)| id)
        .collect()
}

fn open_with_path(bytes: &[u8]) -> Result<Db, Error> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), bytes).unwrap();
    let options = Options {
        no_sync: true,
        ..Options::default()
    };
    Db::open(file.path(), options)
}

#[test]
fn two_threads_find_the_same_free_pages_and_the_same_damage_as_one() {
    let good = wide_sample();
    let by_one = open(
        &Arc::new(MemFile::with_content(good.clone())),
        Options::default(),
    );
    assert!(by_one.free_pages() > 0);
    let by_two = open_with_path(&good).unwrap();
    assert_eq!(by_two.free_pages(), by_one.free_pages());

    // The first and the last root of a nested bucket are in different halves of the level.
    let roots = nested_roots(&good);
    assert_eq!(roots.len(), 1500);
    let (first, last) = (roots[0], roots[1499]);
    let first_child = |page: usize| page * PAGE + 16 + 8;
    let mut shared_child = good.clone();
    shared_child.copy_within(
        first_child(first)..first_child(first) + 8,
        first_child(last),
    );
    let mut wrong_header = good.clone();
    put_u64(&mut wrong_header, last * PAGE, 1);
    for (bytes, reason) in [
        (shared_child, "referred to twice"),
        (wrong_header, "its header says page 1"),
    ] {
        let message = open_with_path(&bytes).unwrap_err().to_string();
        assert!(message.ends_with(reason), "{message}");
        assert_eq!(message, refusal(bytes));
    }
}

#[test]
fn one_damaged_meta_costs_one_commit_at_most() {
    let good = sample(false);
    for meta in [0, PAGE] {
        let mut bytes = good.clone();
        bytes[meta + 40] ^= 0x10;
        let file = Arc::new(MemFile::with_content(bytes));
        // The sample's last three commits write the same keys, so each of the last two contains them.
        let db = open(&file, Options::default());
        common::clean(&db);
        let tx = db.begin_read().unwrap();
        let bucket = tx.bucket(b"key").unwrap().unwrap();
        assert_eq!(bucket.get(b"large").unwrap().unwrap().len(), 9000);
    }
}
