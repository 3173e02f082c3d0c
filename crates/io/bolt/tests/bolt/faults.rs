//! Lets every operation fail or tear, and simulates power failures with unsynced writes. The file must open again,
//! be consistent, and contain the last commit or the one before it.

use ferrite_bolt::{Db, Error, Fault, MemFile, Options};
use ferrite_fixtures::Rng;
use std::sync::Arc;

use crate::common::{Model, clean, content};

/// Commits until an operation fails. `states` gets the content after each successful commit, and that of the failed
/// one.
fn workload(db: &Db, states: &mut Vec<Model>) -> Result<(), Error> {
    let mut rng = Rng(7);
    let mut model = Model::default();
    for round in 0..14u64 {
        let mut tx = db.begin_write()?;
        let nested = model.buckets.entry(b"key".to_vec()).or_default();
        for change in 0..40 {
            if change == 20 && round % 3 == 0 {
                tx.write_pages()?;
            }
            let mut bucket = tx.create_bucket_if_missing(b"key")?;
            let k = rng.below(200).to_be_bytes().to_vec();
            if rng.below(3) == 0 || round > 9 {
                bucket.delete(&k)?;
                nested.keys.remove(&k);
            } else {
                let longest = if rng.below(20) == 0 { 9000 } else { 200 };
                let v = vec![round as u8; rng.below(longest) as usize];
                bucket.put(&k, &v)?;
                nested.keys.insert(k, v);
            }
        }
        states.push(model.clone());
        tx.commit()?;
    }
    Ok(())
}

fn options(store_freelist: bool) -> Options {
    Options {
        store_freelist,
        ..Options::default()
    }
}

/// Checks that the file has one of the last two states. The last one belongs to the commit in progress.
fn survives(file: Arc<MemFile>, options: &Options, states: &[Model], what: &str) {
    let db = Db::open_on(file, options.clone()).unwrap_or_else(|e| panic!("{what}: {e}"));
    clean(&db);
    let got = content(&db);
    let before = match states.len() {
        0 | 1 => Model::default(),
        n => states[n - 2].clone(),
    };
    let last = states.last().cloned().unwrap_or_default();
    assert!(got == last || got == before, "{what}: neither of the two");
    // The database accepts new commits.
    let mut tx = db.begin_write().unwrap();
    tx.create_bucket_if_missing(b"after")
        .unwrap()
        .put(b"k", &[1; 5000])
        .unwrap();
    tx.commit().unwrap();
    clean(&db);
}

/// Returns the number of I/O operations of the workload without a fault.
fn count_operations(options: &Options) -> u64 {
    let file = Arc::new(MemFile::new());
    let db = Db::open_on(file.clone(), options.clone()).unwrap();
    workload(&db, &mut Vec::new()).unwrap();
    drop(db);
    file.operations()
}

#[test]
fn a_failed_or_torn_io_operation_leaves_a_consistent_file() {
    for store_freelist in [false, true] {
        let options = options(store_freelist);
        let operations = count_operations(&options);
        assert!(operations > 60, "{operations}");
        for fault in [Fault::Fail, Fault::Tear] {
            for n in 0..operations {
                let file = Arc::new(MemFile::new());
                file.fail_at(n, fault);
                let mut states = Vec::new();
                if let Ok(db) = Db::open_on(file.clone(), options.clone()) {
                    // A failure to truncate the file is not reported, so the workload may complete or fail later.
                    if let Err(first) = workload(&db, &mut states) {
                        let again = db.begin_read().expect_err("closed by the error");
                        assert_eq!(again.to_string(), first.to_string());
                        let again = db.begin_write().expect_err("closed by the error");
                        assert_eq!(again.to_string(), first.to_string());
                    }
                }
                let what = format!("{fault:?} at {n}");
                let left = MemFile::with_content(file.content());
                survives(
                    Arc::new(left),
                    &options,
                    &states,
                    &format!("{what}, killed"),
                );
                for seed in 0..6 {
                    let left = Arc::new(file.after_power_cut(seed));
                    survives(
                        left,
                        &options,
                        &states,
                        &format!("{what}, power cut {seed}"),
                    );
                }
            }
        }
    }
}

#[test]
fn a_kill_between_meta_and_sync_and_then_a_power_cut_lose_nothing() {
    // The process was killed before the last sync: the new meta page is visible but not durable. The next process
    // must not reuse pages of the previous commit before it is.
    let options = options(false);
    let operations = count_operations(&options);
    for n in 0..operations {
        let file = Arc::new(MemFile::new());
        file.fail_at(n, Fault::Fail);
        if let Ok(db) = Db::open_on(file.clone(), options.clone()) {
            let _ = workload(&db, &mut Vec::new());
        }
        file.heal();
        let Ok(db) = Db::open_on(file.clone(), options.clone()) else {
            panic!("opens after a kill at {n}");
        };
        let base = content(&db);
        let next = file.operations();
        let extra = n % 3;
        file.fail_at(next + extra, Fault::Tear);
        if let Ok(mut tx) = db.begin_write() {
            for i in 0..60u64 {
                let mut bucket = tx.create_bucket_if_missing(b"key").unwrap();
                bucket.put(&i.to_be_bytes(), &[9; 400]).unwrap();
            }
            let _ = tx.commit();
        }
        for seed in 0..4 {
            let left = Arc::new(file.after_power_cut(seed));
            let db = Db::open_on(left, options.clone()).unwrap();
            clean(&db);
            let got = content(&db);
            let nines = got
                .buckets
                .get(b"key".as_slice())
                .is_some_and(|b| b.keys.get(0u64.to_be_bytes().as_slice()) == Some(&vec![9; 400]));
            assert!(
                got == base || nines,
                "kill at {n}, fault {extra}, cut {seed}"
            );
        }
    }
}
