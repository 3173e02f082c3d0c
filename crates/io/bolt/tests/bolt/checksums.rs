//! Pages with checksums: every flipped bit in a page in use is reported, by a read, by a copy and by the stamp.

use std::num::NonZeroU32;
use std::ops::ControlFlow;
use std::sync::Arc;

use ferrite_bolt::{Checksums, Condition, CopyCheck, Db, Error, MemFile, Opening, Options};

const PAGE: usize = 4096;

fn open(bytes: Vec<u8>, known: Option<Checksums>) -> Result<Db, Error> {
    let opening = Opening::on(Arc::new(MemFile::with_content(bytes)), Options::default())?;
    Db::with_checksums(opening, known)
}

/// Returns a file with branches, overflow pages and free pages, and the checksums that its commits have recorded.
fn database() -> (Vec<u8>, Checksums) {
    let file = Arc::new(MemFile::new());
    let opening = Opening::on(file.clone(), Options::default()).expect("a file");
    let db = Db::with_checksums(opening, None).expect("a database");
    let mut recorded = db
        .begin_read()
        .expect("a view")
        .checksums()
        .expect("checksums")
        .clone();
    for round in 0..3 {
        let mut tx = db.begin_write().expect("a transaction");
        for n in (0..40_u8).step_by(round + 1) {
            let mut bucket = tx.create_bucket_if_missing(b"bucket").expect("a bucket");
            bucket
                .put(&[n], &vec![n; usize::from(n) * 300])
                .expect("a put");
            if n % 16 == 6 {
                tx.write_pages().expect("a write");
            }
        }
        let record = |changes: &[(u64, u32)]| {
            changes
                .iter()
                .for_each(|&(page, checksum)| recorded.set(page, checksum))
        };
        tx.commit_recording(record).expect("a commit");
    }
    (file.content(), recorded)
}

fn scan(db: &Db) -> Result<(), Error> {
    let bucket = db.begin_read()?.bucket(b"bucket")?.expect("the bucket");
    bucket.scan(&[], None, &mut |_, _| ControlFlow::Continue(()))
}

#[test]
fn a_flipped_bit_is_reported_exactly_if_its_page_is_in_use() {
    let (sound, checksums) = database();
    let used: Vec<u64> = checksums.iter().map(|(page, _)| page).collect();
    assert!(used.len() + 2 < sound.len() / PAGE, "some pages are free");
    for page in 2..sound.len() / PAGE {
        let mut bytes = sound.clone();
        bytes[page * PAGE + page * 131 % PAGE] ^= 1 << (page % 8);
        let is_used = used.contains(&(page as u64));
        let mut check = CopyCheck::new(
            checksums.clone(),
            NonZeroU32::new(PAGE as u32).expect("a size"),
        );
        assert_eq!(
            bytes.chunks(1000).any(|chunk| check.push(chunk).is_err()),
            is_used,
            "page {page}"
        );
        assert_eq!(open(bytes.clone(), None).is_err(), is_used, "page {page}");
        let db = open(bytes, Some(checksums.clone())).expect("no page is read");
        assert_eq!(scan(&db).is_err(), is_used, "page {page}");
        assert_eq!(
            db.damage().first().map(|damage| damage.page),
            is_used.then_some(page as u64)
        );
        let copied = db.begin_read().expect("a view").write_to(&mut Vec::new());
        assert_eq!(copied.is_err(), is_used, "page {page}");
    }
}

#[test]
fn a_flipped_bit_in_the_stamp_hides_no_damage() {
    let (mut damaged, checksums) = database();
    let (page, _) = checksums.iter().next().expect("a page");
    damaged[page as usize * PAGE + PAGE - 1] ^= 1;
    for byte in 80..96 {
        let mut bytes = damaged.clone();
        (bytes[byte], bytes[PAGE + byte]) = (bytes[byte] ^ 4, bytes[PAGE + byte] ^ 4);
        assert!(open(bytes, None).is_err(), "byte {byte}");
    }
}

/// Gives each damaged leaf a substitute whose wrong values have this condition. Returns their keys, if there is such a leaf.
fn substitute(db: &Db, wrong: Condition) -> Option<Vec<u8>> {
    let bucket = db.begin_read().expect("a view").bucket(b"bucket").ok()??;
    let pages: Vec<u64> = db.damage().iter().map(|damage| damage.page).collect();
    let place = bucket.leaves_at(&pages).expect("branches").pop()?;
    let (from, to) = &place.keys;
    let keys: Vec<u8> =
        (from.first().copied().unwrap_or(0)..to.as_ref().map_or(40, |to| to[0])).collect();
    let layout: Vec<_> = keys
        .iter()
        .map(|n| (vec![*n].into(), usize::from(*n) * 300))
        .collect();
    let mut lost = Vec::new();
    let span = bucket.substitute(&place, &layout, |position, value| {
        let is_sound = value.bytes.iter().all(|byte| *byte == keys[position]);
        value.condition = if is_sound { Condition::Sound } else { wrong };
        lost.extend((!is_sound).then_some(keys[position]));
    });
    span.expect("a readable file").map(|_| lost)
}

fn put_again(db: &Db, keys: impl IntoIterator<Item = u8>) -> Result<(), Error> {
    let mut tx = db.begin_write()?;
    for n in keys {
        tx.put(b"bucket", &[n], &vec![n; usize::from(n) * 300])?;
        if n % 4 == 0 {
            tx.write_pages()?;
        }
    }
    tx.commit()?;
    db.recheck_damage()
}

#[test]
fn a_zeroed_sector_costs_only_its_values_and_stays_damage_until_they_are_put_again() {
    let (sound, checksums) = database();
    let (mut refused, mut held) = (0, 0);
    for (page, _) in checksums.iter() {
        let mut bytes = sound.clone();
        bytes[page as usize * PAGE..][..512].fill(0);
        let db = open(bytes, Some(checksums.clone())).expect("no page is read");
        assert!(scan(&db).is_err(), "page {page}");
        let Some(lost) = substitute(&db, Condition::Unreadable) else {
            refused += 1;
            continue;
        };
        let others = || (0..40).filter(|n| !lost.contains(n));
        held += usize::from(put_again(&db, others()).is_err());
        substitute(&db, Condition::Lost);
        put_again(&db, others()).expect("a commit");
        let bucket = db
            .begin_read()
            .and_then(|tx| tx.bucket(b"bucket"))
            .expect("a view")
            .expect("the bucket");
        assert_eq!(
            Vec::from_iter((0..40).filter(|n| bucket.get(&[*n]).is_err())),
            lost
        );
        assert!(
            db.damaged_pages() > 0 && db.verify_stamp().is_err(),
            "page {page}"
        );

        put_again(&db, lost).expect("a commit");
        db.verify_stamp().expect("a sound file");
        assert_eq!(
            (db.damaged_pages(), db.check().expect("a check")),
            (0, Vec::new())
        );
    }
    // Neither the list of buckets nor the branch is taken for a leaf.
    assert_eq!(refused, 2);
    assert!(held > 0, "no commit has waited for an unreadable value");
}

#[test]
fn known_checksums_give_the_free_pages() {
    let (bytes, checksums) = database();
    let db = open(bytes, Some(checksums)).expect("a database");
    assert!(db.free_pages() > 0);
    assert_eq!(db.check().expect("a check"), []);
}

#[test]
fn a_copy_keeps_the_stamp_and_a_commit_without_checksums_removes_it() {
    let (bytes, checksums) = database();
    let mut copy = Vec::new();
    let mut reader = open(bytes, None)
        .and_then(|db| db.begin_read())
        .expect("a view")
        .reader();
    std::io::Read::read_to_end(&mut reader, &mut copy).expect("a copy");
    let db =
        Db::open_on(Arc::new(MemFile::with_content(copy)), Options::default()).expect("a database");
    assert_eq!(
        db.begin_read().expect("a view").stamp(),
        Some(checksums.stamp())
    );
    db.verify_stamp().expect("the copy is sound");
    let mut tx = db.begin_write().expect("a transaction");
    tx.put(b"bucket", b"new", b"value").expect("a put");
    tx.commit().expect("a commit");
    assert_eq!(db.begin_read().expect("a view").stamp(), None);
}
