//! Decodes a user from the database.
//!
//! etcd stores the options of `UserAdd` with the fields that it ignores, and prost refuses some of those.

use prost::bytes::Bytes;
use prost::{DecodeError, Message};

use crate::authpb::{User, UserAddOptions};

/// How options with `no_password` begin. etcd encodes the fields that it knows first.
const NO_PASSWORD: [u8; 2] = [0x08, 1];

/// A [`User`] whose options are encoded.
#[derive(Message)]
struct Record {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    password: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    roles: Vec<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    options: Option<Bytes>,
}

impl User {
    /// Decodes a record of the bucket `authUsers` into buffers of its own.
    ///
    /// # Errors
    /// The record is damaged.
    pub fn decode_stored(record: &[u8]) -> Result<User, DecodeError> {
        let record = Record::decode(record)?;
        Ok(User {
            name: record.name,
            password: record.password,
            roles: record.roles,
            options: record.options.map(|options| UserAddOptions {
                no_password: options.starts_with(&NO_PASSWORD),
            }),
        })
    }
}
