//! Helpers that tests of several topics share.

pub mod exclusive;
pub mod killed_member;
pub mod wire;
