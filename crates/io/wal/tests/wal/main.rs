//! The tests of `ferrite-wal` through its public interface. They are one program, because each program takes time to link.

mod captured;
mod common;
mod crash;
mod flipped_bits;
mod log;
mod oracle;
mod purge;
mod random_bytes;
mod snap_dir;
mod snapshot_records;
