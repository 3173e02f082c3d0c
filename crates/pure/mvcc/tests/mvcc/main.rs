//! The tests of `ferrite-mvcc` through its public interface. They are one program, because each program takes time to link.

mod common;
mod compaction;
mod concurrent;
mod golden_hashkv;
mod held_versions;
mod kv_rows;
mod model;
mod span_hash;
mod speed;
mod value_order;
