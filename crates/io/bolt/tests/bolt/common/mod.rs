//! Shared by the tests: a model of nested buckets that databases are compared with.

use ferrite_bolt::{Bucket, Db, Error, MemFile, Options, ReadTx};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Model {
    pub keys: BTreeMap<Vec<u8>, Vec<u8>>,
    pub buckets: BTreeMap<Vec<u8>, Model>,
    pub sequence: u64,
}

pub fn open(file: &Arc<MemFile>, options: Options) -> Db {
    Db::open_on(file.clone(), options).expect("opens")
}

pub fn clean(db: &Db) {
    let problems = db.check().expect("checks");
    assert!(problems.is_empty(), "{problems:?}");
}

pub fn read_bucket(bucket: &Bucket) -> Result<Model, Error> {
    let mut model = Model {
        sequence: bucket.sequence(),
        ..Model::default()
    };
    bucket.scan(b"", None, &mut |k, v| {
        model.keys.insert(k.to_vec(), v.to_vec());
        ControlFlow::Continue(())
    })?;
    for name in bucket.buckets()? {
        let nested = bucket.bucket(&name)?.expect("listed");
        model.buckets.insert(name, read_bucket(&nested)?);
    }
    Ok(model)
}

pub fn read_all(tx: &ReadTx) -> Result<Model, Error> {
    let mut model = Model::default();
    for name in tx.buckets()? {
        let bucket = tx.bucket(&name)?.expect("listed");
        model.buckets.insert(name, read_bucket(&bucket)?);
    }
    Ok(model)
}

pub fn content(db: &Db) -> Model {
    read_all(&db.begin_read().expect("reads")).expect("reads")
}
