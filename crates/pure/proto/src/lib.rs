//! Messages of etcd's wire and disk formats.
//!
//! The schema in `proto/` has etcd's field names and numbers. `ferrite-codegen` generates the code in `src/gen` from it.
//! Fields of type [`bytes::Bytes`] are slices of the decoded buffer: copy a key or value before you store it for long,
//! because it keeps the whole buffer in memory.
//!
//! Rust names are in snake case (`peer_urls`). The schema has the names in etcd's JSON (`peerURLs`) as `json_name`.
#![allow(missing_docs, clippy::all)] // generated code carries no comments of its own

mod alarm;
mod entry;
mod load;
pub mod loggable;
mod numbers;
mod stored_user;
pub mod typed_fields;
pub mod usage;
mod witness;

pub use numbers::{LogIndex, MemberId, Revision, Term};
pub use witness::{WITNESS_SUFFIX, is_witness};

/// Users, roles and permissions.
pub mod authpb {
    include!("gen/authpb.rs");
}

/// The client API, and the requests in the raft log.
pub mod etcdserverpb {
    include!("gen/etcdserverpb.rs");
    #[cfg(feature = "grpc")]
    include!("gen/etcdserverpb.grpc.rs");
}

/// Ferrite's own services: what fills the database, who loads a member, and the orders that change a cluster's size.
pub mod ferritepb {
    include!("gen/ferritepb.rs");
    #[cfg(feature = "grpc")]
    include!("gen/ferritepb.grpc.rs");
}

/// gRPC health checking.
pub mod grpc_health_v1 {
    include!("gen/grpc_health_v1.rs");
    #[cfg(feature = "grpc")]
    include!("gen/grpc_health_v1.grpc.rs");
}

/// Leases in the database, and requests about them between members.
pub mod leasepb {
    include!("gen/leasepb.rs");
}

/// Replicated requests that change the cluster.
pub mod membershippb {
    include!("gen/membershippb.rs");
}

/// Key-value pairs and events.
pub mod mvccpb {
    include!("gen/mvccpb.rs");
}

/// Raft messages, log entries and state.
pub mod raftpb {
    include!("gen/raftpb.rs");
}

/// The envelope of a `.snap` file.
pub mod snappb {
    include!("gen/snappb.rs");
}

/// The election service.
pub mod v3electionpb {
    include!("gen/v3electionpb.rs");
    #[cfg(feature = "grpc")]
    include!("gen/v3electionpb.grpc.rs");
}

/// The lock service.
pub mod v3lockpb {
    include!("gen/v3lockpb.rs");
    #[cfg(feature = "grpc")]
    include!("gen/v3lockpb.grpc.rs");
}

/// Records of the write-ahead log.
pub mod walpb {
    include!("gen/walpb.rs");
}
