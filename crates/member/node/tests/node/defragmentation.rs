//! Defragmentation while the database is changed: no change is lost or undone, whatever part is already copied.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use ferrite_datadir::DatabaseOptions;
use ferrite_datadir::defrag::{self, Defrag};
use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::Engine;
use ferrite_mvcc::schema::Bucket;
use ferrite_mvcc::{Backend, Batch, FileView as _};
use ferrite_wal::fs::Fs as _;
use ferrite_wal::memfs::MemFs;

const OPTIONS: DatabaseOptions = DatabaseOptions {
    no_sync: false,
    cache_bytes: 8 << 20,
};
/// Number of keys. The copy takes several batches.
const KEYS: u32 = 35_000;

fn key(n: u32) -> Vec<u8> {
    format!("{n:017}").into_bytes()
}

fn batch(engine: &Engine, change: impl FnOnce(&Backend)) -> Arc<Batch> {
    let backend = Backend::new(engine.view().expect("a view"));
    change(&backend);
    backend.freeze().expect("changes")
}

type Contents = BTreeMap<(Bucket, Vec<u8>), Vec<u8>>;

fn contents(engine: &Engine) -> Contents {
    let view = engine.view().expect("a view");
    let mut contents = Contents::new();
    for bucket in Bucket::ALL {
        view.scan(bucket, &[], None, &mut |key, value| {
            contents.insert((bucket, key.to_vec()), value.to_vec());
            ControlFlow::Continue(())
        })
        .expect("a scan");
    }
    contents
}

fn filled(path: &Path) -> Engine {
    filled_on(&Disk::real(), path)
}

fn filled_on(disk: &Disk, path: &Path) -> Engine {
    let engine = disk
        .open_database(path, path.with_extension("index"), OPTIONS)
        .expect("a database");
    let first = batch(&engine, |backend| {
        for n in 0..KEYS {
            backend.put(Bucket::Key, &key(n), &[b'v'; 100]);
        }
        backend.put(Bucket::Alarm, b"a", b"");
        backend.put(Bucket::Meta, b"term", &7_u64.to_be_bytes());
    });
    engine.commit(&first).expect("a commit");
    engine
}

#[test]
fn writes_during_a_defragmentation_reach_both_files() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("db");
    let disk = Disk::real();
    let old = filled(&path);
    let mut rewrite = Defrag::begin(&disk, &path, &old, OPTIONS).expect("a copy");
    let mut slices = 0_u32;
    loop {
        // Change keys before and after the position of the copy, in every bucket.
        let between = batch(&old, |backend| {
            for step in 0..KEYS / 500 {
                let n = step * 500 + slices;
                backend.put(Bucket::Key, &key(n), format!("new{slices}").as_bytes());
                backend.delete(Bucket::Key, &key(n + 100));
            }
            backend.put(Bucket::Key, &key(KEYS + slices), b"appended");
            for bucket in Bucket::ALL {
                backend.put(bucket, b"every", &slices.to_be_bytes());
            }
            backend.delete(Bucket::Alarm, b"a");
        });
        old.commit(&between).expect("a commit");
        rewrite.apply_batch(&between).expect("a copy");
        slices += 1;
        if rewrite.copy(&old).expect("a copy") {
            break;
        }
    }
    // Copying the key bucket took several batches.
    assert!(slices > 12, "{slices}");
    let last = batch(&old, |backend| backend.delete(Bucket::Meta, b"term"));
    old.commit(&last).expect("a commit");
    rewrite.apply_batch(&last).expect("a copy");
    let reader = old.view().expect("a view");
    let before = contents(&old);
    let new = rewrite
        .finish(&disk, &path, &old, OPTIONS)
        .expect("a new file");
    assert!(contents(&new) == before);
    assert!(new.db().size() < old.db().size());
    drop(old);
    // An open reader keeps the old file.
    assert_eq!(
        reader.get(Bucket::Key, &key(KEYS)).expect("a value"),
        Some("appended".into())
    );
    drop(reader);
    // The new file accepts commits and is consistent.
    let more = batch(&new, |backend| backend.put(Bucket::Key, b"after", b"v"));
    new.commit(&more).expect("a commit");
    assert_eq!(new.db().check().expect("a check"), []);
    drop(new);
    let again = Engine::open(&path, OPTIONS).expect("a database");
    assert_eq!(contents(&again).len(), before.len() + 1);
    assert_eq!(
        std::fs::read_dir(folder.path()).expect("a folder").count(),
        1
    );
}

#[test]
fn a_copy_that_speeds_up_when_it_is_behind_overtakes_fast_writers() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("db");
    let old = filled(&path);
    let mut rewrite = Defrag::begin(&Disk::real(), &path, &old, OPTIONS).expect("a copy");
    let last_round = (0..10).find(|round| {
        // More than one batch copies.
        let appended = batch(&old, |backend| {
            for n in 0..80 {
                backend.put(Bucket::Key, &key(KEYS + round * 80 + n), &[b'v'; 64 << 10]);
            }
        });
        old.commit(&appended).expect("a commit");
        rewrite.apply_batch(&appended).expect("a copy");
        assert!(rewrite.is_behind());
        let mut is_done = false;
        while rewrite.is_behind() && !is_done {
            is_done = rewrite.copy(&old).expect("a copy");
        }
        is_done
    });
    assert!(last_round.is_some());
}

/// Fails if the directory is not synced after the rename, because the old file then returns.
#[test]
fn a_copy_and_later_commits_survive_a_power_loss() {
    for seed in 0..4 {
        let fs = Arc::new(MemFs::new(seed));
        fs.create_dir_all(Path::new("/snap")).expect("a directory");
        fs.sync_dir(Path::new("/")).expect("a sync");
        let (disk, path) = (Disk::with_fs(fs.clone(), 0), Path::new("/snap/db"));
        let old = filled_on(&disk, path);
        let mut rewrite = Defrag::begin(&disk, path, &old, OPTIONS).expect("a copy");
        while !rewrite.copy(&old).expect("a copy") {}
        let new = rewrite
            .finish(&disk, path, &old, OPTIONS)
            .expect("a new file");
        let more = batch(&new, |backend| backend.put(Bucket::Key, b"after", b"v"));
        new.commit(&more).expect("a commit");
        let before = contents(&new);
        fs.crash();
        let found = disk
            .open_database(path, path.with_extension("index"), OPTIONS)
            .expect("a database");
        assert!(contents(&found) == before, "seed {seed}");
    }
}

#[test]
fn an_abandoned_copy_is_deleted_and_one_left_by_a_crash_does_no_harm() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("db");
    let disk = Disk::real();
    let old = filled(&path);
    let begin = || Defrag::begin(&disk, &path, &old, OPTIONS).expect("a copy");
    let names = || std::fs::read_dir(folder.path()).expect("a folder").count();
    let before = contents(&old);
    begin().abandon(&disk);
    assert_eq!(names(), 1);
    // The state after a crash.
    drop(begin());
    assert_eq!(names(), 2);
    let new = defrag::run_to_end(&disk, &path, &old, OPTIONS).expect("a new file");
    assert_eq!(names(), 1);
    assert!(contents(&new) == before);
}

/// If the newer meta page is damaged, the older one applies. It must not describe an incomplete copy.
#[test]
fn both_meta_pages_of_a_new_file_describe_the_complete_copy() {
    const PAGE_BYTES: u64 = 4096;
    for header in 0..2 {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("db");
        let old = filled(&path);
        let before = contents(&old);
        let new = defrag::run_to_end(&Disk::real(), &path, &old, OPTIONS).expect("a new file");
        let page = u64::try_from(new.db().page_size()).unwrap_or(PAGE_BYTES);
        drop((old, new));
        let file = std::fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .expect("the file");
        let inside = header * page + 16 + 24;
        std::os::unix::fs::FileExt::write_all_at(&file, &[0xa5; 8], inside).expect("damage");
        let found = Engine::open(&path, OPTIONS).expect("the other header");
        assert!(contents(&found) == before, "without header {header}");
    }
}
