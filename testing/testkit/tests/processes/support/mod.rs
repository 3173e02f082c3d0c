//! Helpers that tests of several topics share.

pub mod exclusive;
pub mod killed_member;
pub mod wire;

use ferrite_bolt::{Db, Options};

/// Opens a database that no member has open.
pub fn open_read_only(file: &std::path::Path) -> Db {
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    Db::open(file, options).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}
pub mod machine;
