//! `du`: lists what fills a snapshot, or the database of a stopped member. The file is not changed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use ferrite_cli::console;
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::progress::{Progress, Unit};
use ferrite_cli::usage::{self, Report};
use ferrite_mvcc::schema::Bucket;
use ferrite_proto::etcdserverpb::ResponseHeader;
use ferrite_proto::ferritepb::UsageResponse;
use ferrite_proto::usage::{Size, UsageTally};
use ferrite_salvage::{file, verify};
use prost::Message as _;

use crate::defrag;
use crate::error::{BAD_ARGS, Error, Failure};
use crate::printer::OutputFormat;

/// Prints the usage of a database file, or of the one in a data directory.
///
/// # Errors
/// The arguments are invalid, or the file is missing, in use or damaged.
pub fn run(
    words: &[Vec<u8>],
    values: &ParsedFlags,
    form: OutputFormat,
    timeout: Duration,
) -> Result<(), Failure> {
    let invalid = |message: String| Failure::new(BAD_ARGS, message);
    let (path, prefix) = match words {
        [path] => (path, &[][..]),
        [path, prefix] => (path, &prefix[..]),
        _ => {
            return Err(invalid(
                "du requires a file or a data directory, and at most one prefix".into(),
            ));
        }
    };
    let request = usage::request(values, prefix).map_err(invalid)?;
    let tally = UsageTally::new(&request).map_err(|error| invalid(error.to_string()))?;
    let path = Path::new(OsStr::from_bytes(path));
    let response = &match path.is_dir() {
        true => count(&defrag::database_of(path), tally, timeout)?,
        false => count(path, tally, timeout)?,
    };
    let report = Report {
        response,
        has_history: true,
    };
    console::out(&match form {
        OutputFormat::Simple => report.simple().into_bytes(),
        OutputFormat::Table => report.table(None).into_bytes(),
        OutputFormat::Json => report.json().into_bytes(),
        OutputFormat::Fields => report.fields().into_bytes(),
        OutputFormat::Protobuf => response.encode_to_vec(),
    });
    Ok(())
}

/// The file is ordered by revision, so the sizes of all keys are collected before they are grouped.
fn count(path: &Path, mut tally: UsageTally, timeout: Duration) -> Result<UsageResponse, Error> {
    file::must_exist(path)?;
    let db = file::open_read_only(path, timeout)?;
    let damage = Error::database(path);
    let tx = db.begin_read().map_err(&damage)?;
    let bucket = tx.bucket(Bucket::Key.name().as_bytes()).map_err(&damage)?;
    let bucket =
        bucket.ok_or_else(|| Error::Content("the database has no bucket \"key\"".into()))?;
    let mut progress = Progress::new("reading revisions", Unit::Count, None);
    let mut sizes = BTreeMap::<Box<[u8]>, Size>::new();
    let mut revision = 0;
    let visit = |key: &[u8], value: &[u8]| -> Result<(), Error> {
        let (at, pair) = verify::revision(key, value).map_err(|why| verify::bad_revision(&why))?;
        revision = at.revision.main;
        progress.add(1);
        if pair.key.starts_with(tally.prefix()) {
            let size = sizes.entry(pair.key.into()).or_default();
            size.add_version(value.len() as u64, at.tombstone);
        }
        Ok(())
    };
    bucket.try_scan(None, visit).map_err(&damage)??;
    for (key, size) in sizes {
        tally.add(&key, size);
    }
    let header = ResponseHeader {
        revision,
        ..ResponseHeader::default()
    };
    Ok(UsageResponse {
        header: Some(header),
        ..tally.finish()
    })
}
