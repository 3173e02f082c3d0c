//! The record of a user in the database.
//!
//! etcd stores the options of `UserAdd` with the fields that it ignores, and prost refuses some of those. The names of
//! roles need not be UTF-8.

use prost::bytes::Bytes;
use prost::{DecodeError, Message};

use crate::authpb::{User, UserAddOptions};
use crate::raw_text::{escape, unescape};

/// How options with `no_password` begin. etcd encodes the fields that it knows first.
const NO_PASSWORD: [u8; 2] = [0x08, 1];

/// A [`User`] whose options and roles are encoded.
#[derive(Message)]
struct Record {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    password: Bytes,
    #[prost(bytes = "vec", repeated, tag = "3")]
    roles: Vec<Vec<u8>>,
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
        let mut roles = Vec::from_iter(record.roles.iter().map(|it| escape(it).into_owned()));
        // Searches need sorted roles, and an escaped name sorts differently than its bytes.
        roles.sort();
        Ok(User {
            name: record.name,
            password: record.password,
            roles,
            options: record.options.map(|options| UserAddOptions {
                no_password: options.starts_with(&NO_PASSWORD),
            }),
        })
    }

    /// Encodes a record of the bucket `authUsers`.
    #[must_use]
    pub fn encode_stored(&self) -> Vec<u8> {
        let mut roles = Vec::from_iter(self.roles.iter().map(|it| unescape(it).into_owned()));
        roles.sort();
        let record = Record {
            name: self.name.clone(),
            password: self.password.clone(),
            roles,
            options: self.options.map(|it| it.encode_to_vec().into()),
        };
        record.encode_to_vec()
    }
}
