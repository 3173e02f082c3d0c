//! A file with only the users, the roles and the auth switch of a snapshot. These change without a revision, and only a
//! snapshot has the passwords. A cluster whose users change often would otherwise fill the store with copies of its keys.

use std::fs::File;
use std::io::{Read, Seek, Write};

use aws_lc_rs::digest::{SHA256, digest};
use ferrite_bolt::{Db, Options};
use ferrite_mvcc::schema::Bucket;

use crate::database;
use crate::error::Error;
use crate::temporary::{self, WorkDir};

const BUCKETS: [Bucket; 3] = [Bucket::Auth, Bucket::AuthUsers, Bucket::AuthRoles];

/// Copies the users of a snapshot into a temporary file, which has the form of a snapshot too.
pub fn extract(snapshot: &File, work: &WorkDir) -> Result<File, Error> {
    let mut file = work.file()?;
    let options = Options {
        no_sync: true,
        ..Options::default()
    };
    replace(&Db::open_file(&file, options)?, snapshot)?;
    let mut content = Vec::new();
    file.rewind()
        .and_then(|()| file.read_to_end(&mut content))
        .and_then(|_| file.write_all(digest(&SHA256, &content).as_ref()))
        .map_err(Error::io("write to", work.path()))?;
    Ok(file)
}

/// Replaces the users of a database by those of a database file.
pub fn replace(target: &Db, source: &File) -> Result<(), Error> {
    let source = temporary::open_database(source)?;
    let source = source.begin_read()?;
    let mut tx = target.begin_write()?;
    for bucket in BUCKETS {
        let name = bucket.name().as_bytes();
        tx.create_bucket_if_missing(name)?;
        tx.delete_bucket(name)?;
        let mut pairs = tx.create_bucket_if_missing(name)?;
        database::scan(&source, bucket, |key, value| Ok(pairs.put(key, value)?))?;
    }
    tx.commit()?;
    Ok(())
}
