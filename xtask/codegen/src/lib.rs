//! Generates the Rust code in `crates/pure/proto/src/gen` from `crates/pure/proto/proto/*.proto`.
//!
//! The generated code is committed, so that a build needs neither `protoc` nor this crate. A test checks that the
//! two match. Messages and service stubs are in separate files, because the pure crates only use the messages.

mod tables;
mod typed_fields;
mod wire_types;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use prost_types::FileDescriptorSet;

/// Packages of the schema, in the order of their modules.
pub const PACKAGES: &[&str] = &[
    "authpb",
    "etcdserverpb",
    "ferritepb",
    "grpc.health.v1",
    "leasepb",
    "membershippb",
    "mvccpb",
    "raftpb",
    "snappb",
    "v3electionpb",
    "v3lockpb",
    "walpb",
];

/// Services that the JSON gateway provides.
const OFFERED: &[&str] = &[
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Lease",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Auth",
    "v3lockpb.Lock",
    "v3electionpb.Election",
];

/// The file with the JSON gateway's tables.
pub fn tables_file() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/pure/gateway/src/gen/tables.rs")
}

/// The file with the wire types of the fields in an entry.
pub fn wire_types_file() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/pure/apply/src/gen/wire_types.rs")
}

/// The directory of the `proto` crate.
pub fn proto_crate() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/pure/proto")
}

fn compile() -> Result<FileDescriptorSet, Box<dyn std::error::Error>> {
    let dir = proto_crate().join("proto");
    let mut files: Vec<PathBuf> = std::fs::read_dir(&dir)?
        .map(|entry| entry.map(|e| e.path()))
        .collect::<Result<_, _>>()?;
    files.retain(|path| path.extension().is_some_and(|ext| ext == "proto"));
    files.sort();
    Ok(protox::compile(&files, [&dir])?)
}

/// Generates the JSON gateway's tables of methods and their messages.
///
/// # Errors
/// A `.proto` file cannot be compiled or read, or has a type that the gateway does not support.
pub fn generate_tables() -> Result<String, Box<dyn std::error::Error>> {
    tables::generate(&compile()?, OFFERED)
}

/// Generates the table with the wire types of the fields in an entry.
///
/// # Errors
/// A `.proto` file cannot be compiled or read, or has a type that the table does not support.
pub fn generate_wire_types() -> Result<String, Box<dyn std::error::Error>> {
    wire_types::generate(&compile()?)
}

/// Generates all files. Returns their contents by path below `src/gen`.
///
/// # Errors
/// A `.proto` file cannot be compiled, or a file cannot be read or written.
pub fn generate(scratch: &Path) -> Result<BTreeMap<String, String>, Box<dyn std::error::Error>> {
    let descriptors = compile()?;

    let messages = scratch.join("messages");
    std::fs::create_dir_all(&messages)?;
    prost_build::Config::new()
        .bytes(["."])
        .out_dir(&messages)
        .compile_fds(descriptors.clone())?;

    let services = scratch.join("services");
    std::fs::create_dir_all(&services)?;
    let mut builder = tonic_prost_build::configure()
        .build_transport(false)
        .out_dir(&services);
    for package in PACKAGES {
        builder = builder.extern_path(
            format!(".{package}"),
            format!("crate::{}", package.replace('.', "_")),
        );
    }
    builder.compile_fds(descriptors)?;

    let mut out = BTreeMap::new();
    for (from, suffix) in [(&messages, ""), (&services, ".grpc")] {
        for entry in std::fs::read_dir(from)? {
            let path = entry?.path();
            let stem = path
                .file_stem()
                .and_then(|s| s.to_str())
                .ok_or("a file name that is not text")?;
            let text = std::fs::read_to_string(&path)?;
            if text
                .lines()
                .all(|line| line.starts_with("//") || line.trim().is_empty())
            {
                continue;
            }
            out.insert(
                format!("{}{suffix}.rs", stem.replace('.', "_")),
                typed_fields::rewrite(stem, &text),
            );
        }
    }
    Ok(out)
}
